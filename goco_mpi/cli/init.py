"""The command ``goco init``: print an experiment file for some data."""

from __future__ import annotations

import argparse
import json
import sys

MODELS = {
    "least_squares": "linear regression",
    "logistic": "classification with two labels",
    "softmax": "classification with several labels",
}
SHOWN_LABELS = 5


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    from goco_mpi.data.first_look import look_at

    found = look_at(options.data, options.target)
    for name in found.identifiers:
        print(
            f"goco: column {name!r} is used as a feature. If it only identifies the rows, remove it from the file.",
            file=sys.stderr,
        )
    shown = ", ".join(found.classes[:SHOWN_LABELS]) + (", ..." if len(found.classes) > SHOWN_LABELS else "")
    print(f"# {found.n_samples} samples, {found.n_features} features" + (f", labels {shown}" if shown else ""))
    print("# Check it:  goco check EXPERIMENT.toml --ranks 8")
    print("# Train:     mpiexec -n 8 goco run EXPERIMENT.toml")
    print("\n[data]")
    print(f"source = {json.dumps(options.data, ensure_ascii=False)}")
    if found.target is not None:
        print(f"target = {json.dumps(found.target, ensure_ascii=False)}  # to predict, from the other columns")
    reason = "the features have very different sizes" if found.scales_differ else "the features have similar sizes"
    print(f"standardize = {str(found.scales_differ).lower()}  # {reason}")
    if not found.has_test:
        print("test_fraction = 0.2  # kept for the score that is printed at the end")
    print("\n[model]")
    print(f'kind = "{found.model}"  # {MODELS[found.model]}')
    print("# l2 = 0.001  # strength of the regularisation; default: as in scikit-learn")
    print("\n[checkpoint]")
    print("every = 10  # rounds; after a failure continue with goco run --resume")
    return 0
