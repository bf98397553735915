"""Read a small text file, such as an experiment or a matrix."""

from pathlib import Path


def read_text(path: Path) -> str:
    """Return the text of a file in UTF-8, with or without its byte order mark.

    Raises
    ------
    OSError
    UnicodeError
        With the first line that is not UTF-8, and the remedy.
    """
    try:
        return path.read_bytes().decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = len(error.object[: error.start + 1].splitlines())
        raise UnicodeError(f"line {line} is not UTF-8. Save the file as UTF-8") from None
