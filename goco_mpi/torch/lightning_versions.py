"""The version of Lightning that `LightningStrategy` supports. It uses private names of Lightning's loops."""

SUPPORTED = "2.6"
"""As in the extra ``lightning`` of setup.cfg."""
ADVICE = f"Install it with pip install 'lightning=={SUPPORTED}.*'."


def version_notice(version: str) -> str | None:
    """Return a notice if a version of Lightning is not supported."""
    if version.startswith(f"{SUPPORTED}."):
        return None
    return f"LightningStrategy supports Lightning {SUPPORTED}, and may fail or train wrongly with {version}. {ADVICE}"
