"""The command ``goco check``: check an experiment without MPI, and print what a run would do."""

import argparse
import math
from typing import TYPE_CHECKING, NamedTuple

from goco_mpi.config.size_limits import check_ranks
from goco_mpi.core.placement import Placement
from goco_mpi.core.survivors import loss_probability, tolerated_failures
from goco_mpi.data.tasks import notify
from goco_mpi.errors import InputError
from goco_mpi.linear.useful_nodes import GAIN_OF_LARGE_NODE, useful_cores, useful_nodes
from goco_mpi.mpi.process import launcher
from goco_mpi.pieces.ranks import Ranks

if TYPE_CHECKING:
    from goco_mpi.config.layout import Layout
    from goco_mpi.config.schema import RunConfig
    from goco_mpi.data.peak_memory import PeakMemory
    from goco_mpi.data.run_samples import RunSamples
    from goco_mpi.data.source import Extent, Source

MIB = 2**20
MIN_GROWTH = 1.1
"""Ratio from which the memory without slow ranks is worth naming."""
FAILURE_RATE = 0.01
"""Fraction of the ranks that fail, for the chance of losing data."""


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    from goco_mpi.config.default_copies import default_copies
    from goco_mpi.config.families import family_of
    from goco_mpi.config.layout import lay_out
    from goco_mpi.config.notices import notices
    from goco_mpi.config.reading import default_method_of, read_config
    from goco_mpi.data.decisions import decided

    check_ranks("--ranks", options.ranks)
    launcher.limit_threads(launcher.inspect())
    given = read_config(options.experiment, options.set)
    lay_out(given, options.ranks)  # a wrong graph should not wait for the data
    given = decided(given)
    layout = lay_out(given, options.ranks)
    facts = _of_own_model(layout) if given.model.is_own else _of_built_in_model(layout, options.all_rows)
    config, chosen = facts.config, default_method_of(options.experiment, options.set)
    copies = int(layout.placement.replication.max())
    is_chosen = family_of(given.method.kind).chooses_copies(given, options.ranks)
    reason = f", as {default_copies(given, options.ranks)[1]}" if is_chosen else ""
    lines = {
        **facts.of_model,
        "method": config.method.kind + ("" if chosen is None else f", as {chosen[1]}"),
        "shards": f"{config.data.n_shards}, each on {copies} rank{'s' * (copies > 1)}{reason}",
        "failures": _failures(layout.placement),
        **facts.of_needs,
    }
    if options.ranks == 1:
        del lines["failures"]
    for name, value in lines.items():
        print(f"{name:>8}  {value}")
    for notice in filter(None, [*notices(config, options.ranks), facts.notice]):
        print(f"{'notice':>8}  {notice}")
    print(f"{options.experiment} is ready for {options.ranks} rank{'s' * (options.ranks > 1)}.")
    return 0


class _Facts(NamedTuple):
    """The experiment as its data have completed it, and lines about its model and its needs, by their names."""

    config: RunConfig
    of_model: dict[str, str]
    of_needs: dict[str, str]
    notice: str | None


def _of_own_model(layout: Layout) -> _Facts:
    """Build the model, and call each of its methods."""
    from goco_mpi.data.own_model.model_size import MB, ModelSize
    from goco_mpi.data.own_model.own_problem import OwnProblem

    config, problem = layout.config, OwnProblem(layout.config)
    problem.model.try_all_rows()
    size = ModelSize.of(problem.adapted(layout), len(problem.start))
    n_test_rows = problem.model.score(problem.start, slice(None))[1]
    of_model = {
        "split": f"{problem.n_rows} samples for training, {n_test_rows:.0f} for the test",
        "model": f"{config.model.kind}, {size.n_params} parameters",
    }
    of_needs = {
        "messages": f"a rank sends about {float(f'{size.bytes_per_round / MB:.2g}'):g} MB per round",
        "memory": f"a rank needs about {_mib(size.memory)} beside the data and the model's own arrays",
    }
    return _Facts(config, of_model, of_needs, size.notice)


def _of_built_in_model(layout: Layout, all_rows: bool) -> _Facts:
    """Read the data."""
    from goco_mpi.data import missing_kernels
    from goco_mpi.data.row_numbers import count

    n_ranks = layout.n_workers
    samples, source, extent, peak, n_streams = _examined(layout, not all_rows)
    config, split, growth, n_features = samples.config, samples.split, extent.growth, extent.n_features
    n_marked = 0 if split.marked is None else count(split.marked)

    def about(number: float) -> str:
        return f"about {float(f'{number:.2g}'):.0f}" if growth > 1.0 else f"{number:.0f}"

    layout.check_size(samples.objective.n_params)
    l2 = samples.objective.settings.l2 if samples.objective.settings else 0.0
    if config.model.l2 is None:
        l2 /= growth
    l1 = f", l1 = {config.model.l1:.3g}" if config.model.l1 else ""
    bound = "at least " if growth > 1.0 else ""
    labels = "" if samples.labels is None else f", {bound}{len(samples.labels.values)} labels"
    memory = f"a rank needs about {_mib(peak.standing_in)} at its peak"
    if peak.standing_in > MIN_GROWTH * peak.calm:
        memory += f", or {_mib(peak.calm)} if no rank is slow"
    lines = {
        "data": f"{about(growth * source.n_samples)} samples, {about(n_features)} features{labels}",
        "split": f"{about(growth * (split.n_train - n_marked))} samples for training, "
        f"{about(growth * (split.n_test + n_marked))} for the test" + "; then all for the saved model" * config.refits,
        "model": f"{config.model.kind}, l2 = {l2:.3g}{l1}" + ", positive" * config.model.positive,
    }
    needs = {"memory": memory + "; rank 0 reads all data" * (source.on_root and n_ranks > 1)}
    if (path := config.path).penalty is not None:
        where = f"{path.folds} folds" if path.folds > 1 else f"{100 * path.held_out:g} % of the training samples"
        where += f" by {config.data.held_out_by}" * bool(config.data.held_out_by)
        lines["model"] = f"{config.model.kind}, {path.penalty} chosen on {where}, in {path.n_fits} fits"
    elif config.searches:
        where = "held-out training samples" + f" by {config.data.held_out_by}" * bool(config.data.held_out_by)
        lines["model"] = f"{config.model.kind}, l2 chosen on {where}, in a short search from strong to weak"
    if config.method.kind == "lbfgs":
        n_outputs = len(samples.labels.values) if samples.labels and config.model.kind == "softmax" else 1
        n_entries = growth * split.n_train * (source.n_stored / source.n_samples if source.sparse else n_features)
        needs["nodes"] = _nodes(n_entries, n_features, n_outputs, source.sparse)
        needs["cores"] = _cores(n_entries, n_features * n_outputs, source.sparse, n_streams, n_ranks)
    if growth > 1.0:
        needs["sample"] = f"these are estimates from {source.n_samples} rows; to check every row, add --all-rows"
    return _Facts(config, lines, needs, missing_kernels.description())


def _examined(layout: Layout, sample: bool) -> tuple[RunSamples, Source, Extent, PeakMemory, float]:
    """Read the data. Return their samples, closed source and size, the peak of a rank, and the number of streams."""
    from goco_mpi.data.files.listing import unpacked_bytes
    from goco_mpi.data.peak_memory import peak_memory
    from goco_mpi.data.readers import locate, open_data
    from goco_mpi.data.readers.formats import PARSED
    from goco_mpi.data.run_samples import divide

    location = locate(layout.config.data)
    is_large = location.kind in PARSED and location.by_all
    streams = [file.size for file in location.files if unpacked_bytes([file]) > file.size]
    n_streams = sum(file.size for file in location.files) / max(streams) if streams else math.inf
    try:
        with open_data(layout.config, streaming=True, location=location, sample=sample and is_large) as source:
            samples, extent = divide(layout.config, source, Ranks()), source.extent()
            return samples, source, extent, peak_memory(source, extent, samples, layout), n_streams
    except InputError as error:
        if not (sample and is_large):
            raise
        notify(f"all rows are checked, as a sample of them has this fault: {error}")  # it may only lack a rare label
    return _examined(layout, sample=False)


def _mib(n_bytes: float) -> str:
    return f"{float(f'{n_bytes / MIB:.2g}'):.0f} MiB"


def _nodes(n_entries: float, n_features: int, n_outputs: int, is_sparse: bool) -> str:
    """Return how many nodes make the run faster."""
    small, large = (
        useful_nodes(n_entries, n_features, n_outputs, is_sparse, speed) for speed in (1.0, GAIN_OF_LARGE_NODE)
    )
    if small == 1:
        return "these data can use 1; more nodes add memory, but little speed"
    return f"these data can use about {large} with 16 cores or more, or {small} with one core; more add little speed"


def _cores(n_entries: float, n_params: int, is_sparse: bool, n_streams: float, n_ranks: int) -> str:
    """Return how many cores make a rank faster, and how to use more."""
    n_cores, needs_ranks = useful_cores(n_entries / n_ranks, n_params, is_sparse, n_streams / n_ranks)
    text = f"a rank can use about {n_cores}"
    if needs_ranks:
        return f"{text}; on nodes with {2 * n_cores} or more, start several ranks with goco jobscript --ranks-per-node"
    if useful_cores(n_entries / n_ranks, n_params, is_sparse)[0] >= 2 * n_cores:
        return f"{text}; for more, divide the compressed text into more files"
    return f"{text}; more add little speed"


def _failures(placement: Placement) -> str:
    """Return how many ranks may fail, and how likely a loss of data is if more do."""
    n_safe = tolerated_failures(placement)
    safe = f"replicas cover any {n_safe} rank{'s' * (n_safe > 1)}" if n_safe else "some shards have no second replica"
    chance = loss_probability(placement, FAILURE_RATE)
    risk = f"if each fails with {100 * FAILURE_RATE:g} % probability, the run loses a shard with {100 * chance:.2g} %"
    return f"{safe}; {risk}"
