"""The functions of ``_text.c``. Without them, scikit-learn parses svmlight text and hashes words."""

from __future__ import annotations

import contextlib
import importlib
from typing import Any

compiled: Any = None
with contextlib.suppress(ImportError):  # there was no C compiler at installation
    compiled = importlib.import_module("goco_mpi.data._text")
