"""The versions of Lightning that `LightningStrategy` supports. It uses private names of Lightning's loops."""

import re

OLDEST, NEWEST = (2, 4), (2, 6)
"""As in the extra ``lightning`` of setup.cfg."""
RANGE = "{}.{} to {}.{}".format(*OLDEST, *NEWEST)
ADVICE = f"Install it with pip install 'lightning>={OLDEST[0]}.{OLDEST[1]},<{NEWEST[0]}.{NEWEST[1] + 1}'."


def version_notice(version: str) -> str | None:
    """Return a notice if a version of Lightning is not supported."""
    if OLDEST <= tuple(map(int, re.findall(r"\d+", version)[:2])) <= NEWEST:
        return None
    return f"LightningStrategy supports Lightning {RANGE}, and may fail or train wrongly with {version}. {ADVICE}"
