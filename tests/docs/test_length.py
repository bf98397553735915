"""Pages that users read from top to bottom stay short."""

from __future__ import annotations

import re

from markdown_blocks import PAGES, ROOT
from markdown_it import MarkdownIt

MAX_WORDS = 900
MAY_BE_LONGER = ("docs/adr/", "docs/reference/", "docs/performance.md", "docs/results.md", "docs/plan-accuracy.md")


def n_words(page: str) -> int:
    """Return the number of words outside of code blocks."""
    text = " ".join(token.content for token in MarkdownIt().parse((ROOT / page).read_text()) if token.type == "inline")
    return sum(re.search(r"\w", word) is not None for word in text.split())


def test_only_reference_and_evidence_pages_are_long() -> None:
    lengths = {page: n_words(page) for page in PAGES if not page.startswith(MAY_BE_LONGER)}
    assert lengths["README.md"] > 100
    assert {page: length for page, length in lengths.items() if length > MAX_WORDS} == {}
