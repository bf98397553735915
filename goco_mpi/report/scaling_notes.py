"""Say why the times of a scaling study may not show the gain of more ranks."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from goco_mpi.config.scaling import times_per_rank
from goco_mpi.record.data_identity import identity_in
from goco_mpi.record.run_directory import EQUAL_ROWS, RunRecord
from goco_mpi.report.curves import percent

MAX_NAMES = 10
PADDED = (
    "The times are padded: each gradient takes at least inject.work_s. They show how the methods wait, and are no "
    "measure of real computing."
)


class StudyRun(NamedTuple):
    """A run, with the label of its method and the time that counts in the study."""

    record: RunRecord
    method: str
    n_ranks: int
    is_simulated: bool
    time_s: float


def is_padded(run: RunRecord) -> bool:
    """Return whether a run has times, and ``inject.work_s`` has lengthened its gradients."""
    return run.run["result"].get("wall_s") is not None and bool(run.run["config"].get("inject", {}).get("work_s"))


def single_copies(runs: Sequence[StudyRun]) -> Iterator[str]:
    """Yield a sentence for each method that computes all its copies, and has fewer on one rank than on more."""
    copies: dict[str, dict[int, int]] = defaultdict(dict)
    for run in runs:
        keys = run.record.experiment
        if keys["method.kind"] not in EQUAL_ROWS:  # these methods only compute the copies of late ranks
            copies[run.method][run.n_ranks] = keys.get("placement.replication") or min(2, run.n_ranks)
    for method, own in copies.items():
        if 1 in own and (most := max(own.values())) > 1:
            yield (
                f"{method} has one replica of each shard on one rank, and {most} on more ranks, where it computes all "
                "of them. That can lower its efficiency. To compare equal work, begin the study with more ranks."
            )


def undivided_times(runs: Sequence[StudyRun]) -> Iterator[str]:
    """Yield a sentence for each given time of a gradient that stays the same while a rank's rows become fewer."""
    values, traces = defaultdict(set), defaultdict(set)
    for run in runs:
        keys = run.record.experiment
        if run.is_simulated and keys.get("simulate.trace"):
            traces[keys["simulate.trace"]].add(run.n_ranks)
        for key in filter(keys.get, times_per_rank(run.is_simulated and not keys.get("simulate.trace"))):
            values[key, run.method, run.n_ranks].add(keys[key])
    if any(len(sizes) > 1 and not Path(trace).is_dir() for trace, sizes in traces.items()):
        yield "The seconds in a file for simulate.trace are not divided. Give a run directory, or simulate.gradient_s."
    n_sizes = Counter((key, method, frozenset(own)) for (key, method, _), own in values.items())
    for key in sorted({key for (key, _, _), n in n_sizes.items() if n > 1}):
        yield (
            f"{key} was not divided by the number of ranks, so a gradient over fewer rows took as long. "
            'Set scaling = "strong" in the sweep file, and choose another --out.'
        )


def cut_batches(runs: Sequence[StudyRun]) -> Iterator[str]:
    """Yield a sentence if a weak study has shards with fewer rows than a batch, on average."""
    sizes = []
    for run in runs:
        keys, data = run.record.experiment, identity_in(run.record.run)
        if data and data.n_rows < (keys.get("method.batch_size") or 0) * (keys["data.shards"] or 0):
            sizes.append(run.n_ranks)
    if sizes:
        yield (
            f"From {min(sizes)} ranks on, the shards have fewer rows than method.batch_size. A rank then computes "
            "less, so that the efficiency is too high. Lower data.shards or the batch."
        )


def long_set_ups(runs: Sequence[StudyRun]) -> Iterator[str]:
    """Yield a sentence for each method whose set-up took longer than its rounds."""
    parts = defaultdict(list)
    for run in runs:
        set_up_s = run.record.run["result"].get("set_up_s", 0.0)
        if 0.0 < run.time_s < 2.0 * set_up_s:
            parts[run.method].append(min(set_up_s / run.time_s, 1.0))
    for method, own in parts.items():
        yield (
            f"{method}: the set-up of the preconditioner took up to {percent(max(own))} of the time. To compare the "
            "rounds, lower --gap or raise rounds."
        )


def shared_nodes(runs: Sequence[StudyRun]) -> Iterator[str]:
    """Yield a sentence that names the runs in which ranks shared a node."""
    most = {run.record.path: max(run.record.run["environment"].get("ranks_on_node", [1])) for run in runs}
    names = [f"{str(path)!r} (up to {n_ranks} on one)" for path, n_ranks in most.items() if n_ranks > 1]
    if names:
        more = f" and {len(names) - MAX_NAMES} more runs" * (len(names) > MAX_NAMES)
        yield f"Ranks shared a node in {', '.join(names[:MAX_NAMES])}{more}. So the study counts ranks, not nodes."


def unequal_threads(runs: Sequence[StudyRun]) -> Iterator[str]:
    """Yield a sentence if more ranks have only divided the same cores."""
    threads = {row["threads"] for run in runs for row in run.record.ranks[:1] if "threads" in row}
    if len(threads) > 1:
        yield (
            f"A rank had {min(threads):g} to {max(threads):g} threads, so the cores did not grow with the ranks. "
            "Set OMP_NUM_THREADS to one number for all runs."
        )
