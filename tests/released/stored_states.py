"""Find the fields in the states of checkpoints, without restoring them."""

import io
import json
from collections.abc import Mapping
from typing import Any

import numpy as np


def fields_in(contents: Mapping[str, bytes]) -> set[str]:
    """Return ``Class.field`` for each field in these files, and also ``Class.field=`` if its value is not None."""
    fields: set[str] = set()

    def note(node: dict[str, Any]) -> dict[str, Any]:
        kind = node.get("class", "").partition(":")[2]
        for name, value in node.get("attributes", ()):
            fields.update([f"{kind}.{name}", *[f"{kind}.{name}="] * (value is not None)])
        return node

    for name, content in contents.items():
        if name.endswith("checkpoint.npz") or (".checkpoints/" in name and name.endswith(".npz")):
            with np.load(io.BytesIO(content)) as arrays:
                json.loads(arrays["state"].tobytes(), object_hook=note)
    return fields
