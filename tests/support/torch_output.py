"""The output of programs that use PyTorch."""

import re

# The lines of several ranks can mix, and the last one of a report has no line break.
LEAKS = re.compile(r"(nanobind: | - leaked | - \.\.\. skipped remainder).*\n|See \S+?/refleaks\.html\n?")


def without_leak_reports(stderr):
    """Remove the report that Triton, a part of PyTorch's build for GPUs, can print at the exit of any program."""
    return LEAKS.sub("", stderr)
