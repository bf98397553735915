"""Train PyTorch modules on many nodes, in a loop of your own (docs/torch.md) or in an experiment (docs/own-model.md).

The only package that imports torch; nothing else of goco_mpi needs it. The names are imported on first use, as those of
loops import PyTorch's compiler.
"""

import importlib
from typing import TYPE_CHECKING, Any

from goco_mpi.errors import InputError

try:
    import torch  # noqa: F401
except ImportError as error:
    raise InputError(
        f"goco_mpi.torch needs PyTorch: {error}. Install it with pip install torch; the build for CPUs "
        "alone is enough, and much smaller (docs/torch.md)."
    ) from None

if TYPE_CHECKING:
    from goco_mpi.torch.best_model import BestModel
    from goco_mpi.torch.data_parallel import DataParallel
    from goco_mpi.torch.module_models import Classifier, Regressor
    from goco_mpi.torch.sampler import Sampler
    from goco_mpi.torch.stored_module import load_run

_MODULES = {
    "BestModel": "best_model",
    "Classifier": "module_models",
    "DataParallel": "data_parallel",
    "Regressor": "module_models",
    "Sampler": "sampler",
    "load_run": "stored_module",
}

__all__ = ["BestModel", "Classifier", "DataParallel", "Regressor", "Sampler", "load_run"]


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(f"{__name__}.{_MODULES[name]}"), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
