"""The warning about a trained model, in the words of its data."""

import re

from goco_mpi.linear.preparation import Preparation

_NUMBERED = re.compile(r"\b(features?) (\d+|\[[\d, ]+\])")
_UNBOUNDED = re.compile(r"The coefficient of|An intercept grows")
_CLASSES = re.compile(r"(?<=rows of the )(class(?:es)?) \[([\d, ]+)\]")
_ADVICE_OF_FIT = re.compile(r" (Use|Remove some, or use) a stronger L2 penalty[^.]*\.")


def explained(warning: str | None, prepared: Preparation | None) -> str | None:
    """Return the warning of the preparation and that of a solver, with names in the place of feature and class numbers.

    Examples
    --------
    >>> import numpy as np
    >>> explained("features [0, 2] depend on each other", Preparation(feature_names=np.array(["a", "b", "c"])))
    "features 'a', 'c' depend on each other"
    """
    if prepared is None:
        return warning
    if prepared.warning is not None and (warning is None or _UNBOUNDED.match(warning)):  # both have one cause
        has_number = warning and prepared.feature_names is None and _NUMBERED.search(warning)
        return warning if has_number else str(prepared.warning)
    if warning is None:
        return None
    if _NUMBERED.search(warning) and (names := _feature_names(prepared)):

        def named(found: re.Match[str]) -> str:
            return f"{found[1]} " + ", ".join(repr(names[int(one)]) for one in re.findall(r"\d+", found[2]))

        warning = _NUMBERED.sub(named, warning)
    if (labels := prepared.labels) is not None:

        def labelled(found: re.Match[str]) -> str:
            own = labels[[int(one) for one in found[2].split(",")]].tolist()
            return f"{found[1]} " + ", ".join(repr(label).removesuffix(".0") for label in own)

        warning = _CLASSES.sub(labelled, warning, count=1)
    warning = warning if prepared.warning is None else f"{warning} {prepared.warning}"
    # Held-out rows are better evidence than the doubts of a single fit.
    return _ADVICE_OF_FIT.sub("", warning) if "Try weaker penalties" in warning else warning


def _feature_names(prepared: Preparation) -> list[str]:
    """Return the names of the features and of the intercept; none if the features have no names."""
    if prepared.encoding is not None:
        from goco_mpi.data.tables.encoding import Encoding

        return [*Encoding.from_array(prepared.encoding).feature_names(), "intercept"]
    return [] if prepared.feature_names is None else [*prepared.feature_names.tolist(), "intercept"]
