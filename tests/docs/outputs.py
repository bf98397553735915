"""Run the blocks of pages, and write what they print into the output blocks after them.

``python tests/docs/outputs.py docs/tutorial.md`` renews that page. To add an output to a page, write an empty block of
the language ``text`` with the title *output*. The commands run with up to 8 ranks.
"""

import os
import shutil
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

os.environ.update(GOCO_DOCS_LARGEST="8", GOCO_DOCS_ROUNDS="10000")  # read by the imports below

from markdown_blocks import ROOT
from test_blocks import Reader, follow


def write_outputs(page: str, launcher: str) -> None:
    """Renew the output blocks of a page."""
    with TemporaryDirectory() as directory:
        outputs = list(follow(page, Reader(Path(directory), launcher)))
    path = ROOT / page
    lines = path.read_text().splitlines(keepends=True)
    for block, printed in reversed(outputs):
        lines[block.line : block.line + len(block.text.splitlines())] = [printed]
    path.write_text("".join(lines))


if __name__ == "__main__":
    mpiexec = shutil.which("mpiexec")
    if mpiexec is None:
        sys.exit("There is no mpiexec: install the extra mpich, and activate its environment.")
    for name in sys.argv[1:]:
        write_outputs(name, mpiexec)
