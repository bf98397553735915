"""Train PyTorch modules on many nodes, in a loop of your own (docs/torch.md) or in an experiment (docs/own-model.md).

The only package that imports torch; nothing else of goco_mpi needs it.
"""

from goco_mpi.errors import InputError

try:
    import torch  # noqa: F401
except ImportError as error:
    raise InputError(
        f"goco_mpi.torch needs PyTorch: {error}. Install it with pip install torch; the build for CPUs "
        "alone is enough, and much smaller (docs/torch.md)."
    ) from None

from goco_mpi.torch.best_model import BestModel
from goco_mpi.torch.data_parallel import DataParallel
from goco_mpi.torch.module_models import Classifier, Regressor
from goco_mpi.torch.sampler import Sampler
from goco_mpi.torch.stored_module import load_run

__all__ = ["BestModel", "Classifier", "DataParallel", "Regressor", "Sampler", "load_run"]
