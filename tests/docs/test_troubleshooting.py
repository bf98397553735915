"""The headings of the page on troubleshooting are messages of the package, so that users find what they see."""

import ast
import re
from functools import cache

import pytest
from markdown_blocks import ROOT

HEADINGS = re.findall(r"^### `(.*)`$", (ROOT / "docs/troubleshooting.md").read_text(), re.MULTILINE)


@cache
def messages() -> list[str]:
    """Return all texts of the package, with ``…`` in the place of values."""
    trees = [ast.parse(path.read_text()) for path in (ROOT / "goco_mpi").rglob("*.py")]
    found = []
    for node in (node for tree in trees for node in ast.walk(tree)):
        if isinstance(node, ast.JoinedStr):
            found.append("".join(str(part.value) if isinstance(part, ast.Constant) else "…" for part in node.values))
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            found.append(node.value)
    return list(dict.fromkeys(found))


@cache
def pattern(text: str) -> re.Pattern[str]:
    return re.compile(re.escape(text).replace("…", ".*"), re.DOTALL)


@cache
def sentences() -> list[str]:
    """Return the first sentences of all messages that have several words of their own."""
    first = [re.split(r"(?<=\.)\s", message)[0] for message in messages()]
    return [
        sentence
        for sentence in first
        if "…" in sentence and sentence.endswith(".") and len(re.findall(r"[a-z]+", sentence)) > 1
    ]


def test_the_page_has_messages() -> None:
    assert len(HEADINGS) > 5


@pytest.mark.medium
@pytest.mark.parametrize("heading", HEADINGS)
def test_a_heading_is_a_message(heading: str) -> None:
    is_in_message = any(map(pattern(heading.strip("…")).search, messages()))
    assert is_in_message or any(pattern(sentence).fullmatch(heading) for sentence in sentences())


@pytest.mark.medium
def test_another_heading_is_not_a_message() -> None:
    assert not any(pattern(sentence).fullmatch("The run directory … is full.") for sentence in sentences())
