"""Write keys and values as TOML. The standard library only reads it."""

from __future__ import annotations

import json


def inline(value: object) -> str:
    """Return a value, or a quoted key, as TOML in one line.

    Examples
    --------
    >>> print(inline({"user.id": [1, True]}))
    {"user.id" = [1, true]}
    """
    if isinstance(value, dict):
        return "{" + ", ".join(f"{inline(key)} = {inline(item)}" for key, item in value.items()) + "}"
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")  # JSON allows this control character
