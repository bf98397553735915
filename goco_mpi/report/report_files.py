"""The kinds of files that ``goco report`` writes, and the marks by which it knows its own."""

import re
from typing import BinaryIO

from goco_mpi.record.output_file import FileKind

CREATOR = "goco report"
"""The program that the metadata of a figure name."""
_HEAD_BYTES = 4096
_MAX_FIGURE_BYTES = 1 << 26
_MARK_OF_FIGURES = re.compile(
    rb"\A\x89PNG.{,200}tEXtSoftware\0%(name)b|\A<\?xml.{,2000}<dc:title>%(name)b</dc:title>"
    rb"|\A%%PDF.*/Creator \(%(name)b\)" % {b"name": CREATOR.encode()},
    re.DOTALL,
)
_SALTED_TICK = b'<path id="m44e54fbcdf"'
"""The only mark in an SVG file up to release 0.6.0: matplotlib derives that name from goco's ``svg.hashsalt``."""


def _is_page(file: BinaryIO) -> bool:
    return b'<meta name="generator" content="goco ' in file.read(_HEAD_BYTES)


def _is_timeline(file: BinaryIO) -> bool:
    beginning = b'{"traceEvents":[{"ph":"M","name":"process_name","pid":0,"args":{"name":"goco run '
    return file.read(len(beginning)) == beginning


def _is_figure(file: BinaryIO) -> bool:
    content = file.read(_MAX_FIGURE_BYTES)
    return bool(_MARK_OF_FIGURES.match(content)) or (content.startswith(b"<?xml") and _SALTED_TICK in content)


PAGE = FileKind("page", "--html", _is_page)
TIMELINE = FileKind("timeline", "--timeline", _is_timeline)
FIGURE = FileKind("figure", "--figure", _is_figure)
