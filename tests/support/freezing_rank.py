"""A program in which ranks freeze: freezing_rank.py ENTRY RANKS MOMENT [N_CALLS [PAUSE_S]].

Each of the ranks, such as 0,2, stops itself at one of MOMENTS, or so many calls of the package's functions after it.
It wakes up after the pause, or never. The model goes into the directory ``out``, or else into ``model.npy``.
With the variables of ``host_faults.py``, the host of the rank gets that fault instead. With that of
``unequal_nodes.py``, the nodes have these speeds. With SHORT_TIMEOUTS, the defaults are seconds.
"""

import os
import signal
import subprocess
import sys
from pathlib import Path

import goco_mpi

STEPS = "StandbySum._end_round", "GradientWork.start", "TurnWork.start", "PartialMeans.average_with_note"
MOMENTS = {
    "before loading": (("_load_rows",), 1),
    "timing": (("_times_of_all",), 1),
    "loading": (("load_rows",), 1),
    "parsing": (("open_source",), 1),
    "loaded": (("AnsweringRanks.to_late",), 1),
    "opening": (("OutputDirectory.open",), 1),
    "first fit": (("note_files",), 1),
    "second fit": (("fit_input",), 2),
    "early": (STEPS, 3),
    "late": (STEPS, 8),
    "errors": (("covariance_of",), 1),
    "end": (("Members.meet", "Members.together", "PartialMeans.finish"), 1),
    "evaluation": (("history",), 1),
    "writing": (("_write_csv",), 1),
    "clean-up": (("CheckpointWriter.clean_up",), 1),
    "exit": (("finalize_or_abort",), 1),
    "never": ((), 1),
}
"""The functions whose calls count, and the number of the call."""
N_STEPS = 40
PACKAGE = str(Path(goco_mpi.__file__).parent)


def freeze():
    os.kill(os.getpid(), signal.SIGSTOP)


def freeze_at(moment, n_calls, pause_s, fault=freeze):
    names, n_left = MOMENTS[moment]

    def count(frame, event, argument):
        nonlocal n_left, n_calls
        if event != "call" or not frame.f_code.co_filename.startswith(PACKAGE):
            return
        n_left -= frame.f_code.co_qualname in names
        n_calls -= n_left <= 0
        is_last = moment != "never" and frame.f_code.co_name == "finalize_or_abort"
        is_last |= names is STEPS and n_left > 0 and frame.f_code.co_qualname == "Rounds._finish"  # it skipped steps
        is_last |= moment == "parsing" and frame.f_code.co_qualname == "ParsedSource.close"
        if n_calls < 0 or is_last:
            sys.setprofile(None)
            Path(f"frozen-{os.getpid()}").write_text(frame.f_code.co_qualname)
            if pause_s:
                quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
                subprocess.Popen(["sh", "-c", f"sleep {pause_s}; kill -CONT {os.getpid()}"], **quiet)
            fault()

    sys.setprofile(count)


def rows():
    import numpy as np

    table = np.loadtxt("rows.csv", delimiter=",", skiprows=1)
    return table[:, :-1], table[:, -1]


class Logistic:
    """The loss of scikit-learn's default model, without an intercept, divided by the number of rows."""

    def __init__(self):
        self.x, self.y = rows()

    def loss(self, params, shard):
        import numpy as np

        outputs = self.x[shard::8] @ params
        return np.mean(np.logaddexp(0, outputs) - self.y[shard::8] * outputs) + params @ params / (2 * len(self.y))

    def gradient(self, params, shard, out=None):
        import numpy as np

        x, y = self.x[shard::8], self.y[shard::8]
        return x.T @ (1 / (1 + np.exp(-x @ params)) - y) / len(y) + params / len(self.y)


def save(params):
    import numpy as np

    np.save(name := f"model-{os.getpid()}.npy", params)
    Path(name).replace("model.npy")


def by_sums():
    model = Logistic()
    params = 0 * model.x[0]
    with goco_mpi.standby_sum(lambda shard, at: model.gradient(at, shard) / 8, range(8)) as total:
        for _ in range(N_STEPS):
            params = params - 4 * total(params)
    save(params)


def by_means():
    model = Logistic()
    params = 0 * model.x[0]
    with goco_mpi.partial_mean(params, out="loop") as means:
        while means.step < N_STEPS:
            if means.average(gradient := sum(model.gradient(params, shard) for shard in range(8)) / 8):
                params -= gradient * 2
    save(params)


def by_torch(**options):
    import torch

    from goco_mpi.torch import DataParallel

    x, y = map(torch.tensor, rows())
    module = torch.nn.Linear(x.shape[1], 1, bias=False).double()
    optimizer = torch.optim.SGD(module.parameters(), lr=2.0, weight_decay=1 / len(y))
    parallel = DataParallel(module, optimizer, out="loop", **options)
    while parallel.step < N_STEPS:
        optimizer.zero_grad()
        torch.nn.functional.binary_cross_entropy_with_logits(module(x)[:, 0], y).backward()
        optimizer.step()
    parallel.finish()
    if parallel.is_leader:
        save(module.weight.detach().numpy()[0])


def by_two_fits():
    for out in ("first", "out"):
        goco_mpi.LogisticRegression(fit_intercept=False, out=out).fit("rows.csv", "y")


def by_command():
    global main
    from goco_mpi.cli.main import main

    sys.argv[1:] = ["run", "experiment.toml", "--out", "out", "--resume"]
    sys.exit(main())


ENTRIES = {
    "command": by_command,
    "train": lambda: goco_mpi.train("experiment.toml", out="out"),
    "minimize": lambda: save(goco_mpi.minimize(model := Logistic(), 0 * model.x[0], shards=range(8)).x),
    "fit": lambda: save(goco_mpi.LogisticRegression(fit_intercept=False).fit(*rows()).coef_[0]),
    "fit_file": lambda: goco_mpi.LogisticRegression(fit_intercept=False, out="out").fit("rows.csv", "y"),
    "fit_goco": lambda: goco_mpi.LogisticRegression(fit_intercept=False, out="out", solver="goco").fit(*rows()),
    "fit_path": lambda: goco_mpi.LogisticRegressionCV(
        Cs=[1e-6, 1], fit_intercept=False, out="out", scoring="neg_log_loss"
    ).fit(*rows()),
    "two_fits": by_two_fits,
    "sums": by_sums,
    "means": by_means,
    "torch": by_torch,
    "torch_goco": lambda: by_torch(method="goco"),
}

if __name__ == "__main__":
    entry, ranks, moment, n_calls, pause_s = [*sys.argv[1:], "0", "0"][:5]
    if "fit" in entry:
        assert goco_mpi.LogisticRegressionCV  # its imports would be slow while calls are counted
    if entry.startswith("torch"):
        import torch._dynamo  # noqa: F401  (the same for the imports of an optimizer)
    if moment == "parsing":
        from goco_mpi.data import readers

        readers.SMALL_BYTES = 0
    rank, fault = os.environ.get("PMI_RANK") or os.environ["PMIX_RANK"], freeze
    if "SHORT_TIMEOUTS" in os.environ:
        import short_timeouts  # noqa: F401
    if "NODES" in os.environ:
        import unequal_nodes

        unequal_nodes.pretend_by_variable(int(rank))
    if "FAULT" in os.environ:
        import host_faults

        if entry == "command":
            os.environ["MPI4PY_RC_THREAD_LEVEL"] = "serialized"  # as it would ask for itself
        fault = host_faults.prepare(int(rank), int(ranks))
    if rank in ranks.split(","):
        freeze_at(moment, int(n_calls), float(pause_s), fault)
    ENTRIES[entry]()
