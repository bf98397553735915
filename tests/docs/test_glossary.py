"""The modules that the glossary names exist."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def test_glossary_names_existing_files() -> None:
    paths = re.findall(r"\| `([\w/.]+)` \|$", (ROOT / "docs" / "glossary.md").read_text(), re.MULTILINE)
    assert paths
    assert [path for path in paths if not (ROOT / "goco_mpi" / path).exists()] == []
