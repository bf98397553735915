"""The output of programs that use PyTorch."""

import re

LEAKS = re.compile(r"nanobind: leaked .*?refleaks\.html\n?", re.DOTALL)


def without_leak_reports(stderr):
    """Remove the report that Triton, a part of PyTorch's build for GPUs, can print at the exit of any program."""
    return LEAKS.sub("", stderr)
