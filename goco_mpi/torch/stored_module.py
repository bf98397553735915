"""Load the result of a run into a module. It executes nothing that the record names."""

import sys
from pathlib import Path

import torch

from goco_mpi.errors import InputError


def load_run(module: torch.nn.Module, directory: str | Path, *, allow_failed: bool = False) -> torch.nn.Module:
    """Give a module the result of a run or a simulation of a `Classifier` or `Regressor`.

    Parameters
    ----------
    module : torch.nn.Module
        With the layers of the trained one. It also gets its frozen parameters, and the statistics of BatchNorm.
    directory : str or Path
        The run directory.
    allow_failed : bool
        Whether to accept a run that was stopped from outside, has diverged, is biased or is far from converged.

    Returns
    -------
    torch.nn.Module
        The same module, in evaluation mode.

    Raises
    ------
    InputError
        If the directory has no module, or one with other layers, or if the run has failed. The given module then stays
        unchanged.
    """
    from goco_mpi.record.run_directory import read_model_state, read_run

    run = read_run(Path(directory))
    stored, own = read_model_state(run.path), module.state_dict()
    verdict = run.verdict
    if not allow_failed:
        verdict.check_model(run.path, "allow_failed=True")
    tensors = {name: one for name, one in own.items() if isinstance(one, torch.Tensor)}
    for name in {**stored, **tensors}:
        if name in stored and torch.nn.parameter.is_lazy(tensors.get(name)):
            continue
        shapes = [f"the shape {tuple(one[name].shape)}" if name in one else "no entry" for one in (stored, tensors)]
        if shapes[0] != shapes[1]:
            raise InputError(
                f"module must have the layers of the run {str(directory)!r}, which has {shapes[0]} for {name!r}. Got "
                f"{shapes[1]}. Build it with the model.arguments of that run."
            )
    module.load_state_dict({**own, **{name: torch.from_numpy(array) for name, array in stored.items()}})
    if doubt := run.unfinished or verdict.problem or run.run["result"].get("warning"):
        print(f"goco: {doubt}", file=sys.stderr, flush=True)
    return module.eval()
