"""The line that a job prints if it runs without the compiled kernels."""

import functools

from goco_mpi.compute import kernel_check, kernels
from goco_mpi.data import compiled_text, tasks


def description() -> str:
    """Return which kernels are missing in this process, why, and what to do; an empty text if none are."""
    for name, part, effect in (
        (kernels.NAME, "kernels", "training is several times slower"),
        (compiled_text.NAME, "kernels for text", "svmlight and CSV files are read more slowly"),
    ):
        if reason := kernel_check.reasons.get(name):
            return f"The compiled {part} are missing, so {effect}: {reason}. See docs/installing.md."
    return ""


@functools.cache
def announce(text: str) -> None:
    """Print a `description`, unless it is empty or this process has printed it before."""
    if text:
        tasks.notify(text)
