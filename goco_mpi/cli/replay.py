"""The command ``goco replay``: recompute runs from their events and compare the parameters."""

import argparse

from goco_mpi.errors import RunError


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    from goco_mpi.record.atomic_files import without_companions
    from goco_mpi.record.run_directory import read_run
    from goco_mpi.simulate.replay_run import TOLERANCE, replay

    all_agree = True
    for path in without_companions(options.runs):
        found = replay(read_run(path), options.model)
        all_agree &= found.agrees
        worst = int(found.differences.argmax())
        print(
            f"{path}: {found.n_steps} steps of {len(found.differences)} ranks replayed; the largest difference is "
            f"{found.differences[worst]:.2g} (rank {worst}), {'within' if found.agrees else 'beyond'} "
            f"{found.tolerance:.2g}{', the possible effect of rounding' if found.tolerance > TOLERANCE else ''}"
        )
    if not all_agree:
        causes = "Its events or data were changed, or it was made by another version of goco."
        if options.model:
            causes += " A model in float32 also differs by rounding on another kind of processor, or another PyTorch."
        raise RunError(f"A run and its replay differ. {causes}")
    return 0
