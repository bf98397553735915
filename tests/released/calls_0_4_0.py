"""Calls whose results version 0.4.0 has recorded: those of 0.3.0, and fits with bins, pairs and standard errors."""

from typing import Any

import calls_0_3_0
import numpy as np
from calls_0_2_0 import OF_FILE, OFFSETS, Fit


class FitWithErrors(Fit):
    def described(self, model: Any) -> dict[str, Any]:
        return super().described(model) | {"errors": np.asarray(model.coef_table()["standard_error"]).tolist()}


DERIVED = {"bins": {"age": 3, "income": [45.0, 55.0]}, "pairs": [["town", "member"]]}
FURTHER = {
    "derived": Fit("Ridge", "table", "spent", DERIVED, source=OF_FILE),
    "robust": FitWithErrors(
        "PoissonRegressor", "with offsets", "visits", DERIVED | {"alpha": 0.0, "standard_errors": "robust"}, OFFSETS
    ),
    "classical": FitWithErrors("LinearRegression", "array", "spent", {"standard_errors": "classical"}),
}
FITS = calls_0_3_0.FITS | FURTHER
DIRECTORIES = calls_0_3_0.DIRECTORIES | {"robust": FURTHER["robust"]}
