"""Train linear models and networks on MPI clusters without waiting for the slowest node.

The public names are imported on first use. Importing the package imports neither MPI nor numpy.
"""

import importlib
import os
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from goco_mpi.api import minimize, train
    from goco_mpi.config.reading import parse_config, read_config
    from goco_mpi.config.schema import RunConfig
    from goco_mpi.errors import GocoError, InputError, RunError
    from goco_mpi.estimators.generalized_linear import GammaRegressor, PoissonRegressor, TweedieRegressor
    from goco_mpi.estimators.linear_regression import ElasticNet, Lasso, LinearRegression, Ridge
    from goco_mpi.estimators.logistic_regression import LogisticRegression
    from goco_mpi.estimators.logistic_regression_cv import LogisticRegressionCV
    from goco_mpi.estimators.principal_components import PCA
    from goco_mpi.estimators.regression_cv import (
        ElasticNetCV,
        GammaRegressorCV,
        LassoCV,
        PoissonRegressorCV,
        RidgeCV,
        TweedieRegressorCV,
    )
    from goco_mpi.estimators.standard_scaler import StandardScaler
    from goco_mpi.estimators.trained_model import load_model
    from goco_mpi.record.result import Result
    from goco_mpi.simulate.whole_run import simulate
    from goco_mpi.sums import partial_mean, standby_sum

__version__ = "0.6.0"

# For mpi/process/binding.py
_CORES_AT_IMPORT = frozenset(os.sched_getaffinity(0) if hasattr(os, "sched_getaffinity") else ())

_MODULES = {
    "train": "api",
    "minimize": "api",
    "simulate": "simulate.whole_run",
    "partial_mean": "sums",
    "standby_sum": "sums",
    "Result": "record.result",
    "LogisticRegression": "estimators.logistic_regression",
    "LinearRegression": "estimators.linear_regression",
    "Ridge": "estimators.linear_regression",
    "Lasso": "estimators.linear_regression",
    "ElasticNet": "estimators.linear_regression",
    "PoissonRegressor": "estimators.generalized_linear",
    "GammaRegressor": "estimators.generalized_linear",
    "TweedieRegressor": "estimators.generalized_linear",
    "LogisticRegressionCV": "estimators.logistic_regression_cv",
    "ElasticNetCV": "estimators.regression_cv",
    "GammaRegressorCV": "estimators.regression_cv",
    "LassoCV": "estimators.regression_cv",
    "PoissonRegressorCV": "estimators.regression_cv",
    "RidgeCV": "estimators.regression_cv",
    "TweedieRegressorCV": "estimators.regression_cv",
    "StandardScaler": "estimators.standard_scaler",
    "PCA": "estimators.principal_components",
    "load_model": "estimators.trained_model",
    "read_config": "config.reading",
    "parse_config": "config.reading",
    "RunConfig": "config.schema",
    "GocoError": "errors",
    "InputError": "errors",
    "RunError": "errors",
}

__all__ = [
    "PCA",
    "ElasticNet",
    "ElasticNetCV",
    "GammaRegressor",
    "GammaRegressorCV",
    "GocoError",
    "InputError",
    "Lasso",
    "LassoCV",
    "LinearRegression",
    "LogisticRegression",
    "LogisticRegressionCV",
    "PoissonRegressor",
    "PoissonRegressorCV",
    "Result",
    "Ridge",
    "RidgeCV",
    "RunConfig",
    "RunError",
    "StandardScaler",
    "TweedieRegressor",
    "TweedieRegressorCV",
    "__version__",
    "load_model",
    "minimize",
    "parse_config",
    "partial_mean",
    "read_config",
    "simulate",
    "standby_sum",
    "train",
]


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(f"{__name__}.{_MODULES[name]}"), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


_RANK_VARIABLES = (
    *("PMI_RANK", "PMI_ID", "PMIX_RANK", "OMPI_COMM_WORLD_RANK", "MV2_COMM_WORLD_RANK", "PALS_RANKID", "SLURM_STEP_ID"),
)
if any(name in os.environ for name in _RANK_VARIABLES):  # an error on this rank must end the others from now on
    importlib.import_module(f"{__name__}.mpi.membership.pings").start_answering()
    importlib.import_module(f"{__name__}.mpi.membership.exit_hooks").watch()
