"""An estimate of the peak memory of a rank in ``goco run``.

The constants are measured; ``tests/support/measured_memory.py`` compares the estimate with real runs.
"""

from typing import NamedTuple

from goco_mpi.compute import threads
from goco_mpi.config.layout import Layout
from goco_mpi.data.parsed_source import ParsedSource
from goco_mpi.data.row_size import RowSize, sampled_size
from goco_mpi.data.run_samples import RunSamples
from goco_mpi.data.source import Extent, Source
from goco_mpi.data.split import PARTITIONS_BY_TARGET
from goco_mpi.linear.solvers.hessian_plan import WORK_PER_PARAMETER, head_size
from goco_mpi.linear.solvers.step_history import StepHistory
from goco_mpi.pieces.slices import planned_slices

MIB = 2**20
PYTHON_BYTES, ARROW_BYTES, SCIPY_BYTES = 65 * MIB, 45 * MIB, 20 * MIB
"""A process with numpy and MPI, and the further libraries for tables and for sparse rows."""
WORD_BYTES = 200
"""A category of a table: as text in Python, in the stored encoding, and in its hash table."""
ROW_BYTES = 48
"""The vectors with a number per row."""
RARE_WORD_BYTES, MANY_VALUES = 4, 1 << 13
"""A cell's part of the words of its block while it is read, if its column has so many values."""
SPLIT_BYTES = 18
"""The arrays over all rows, per row, unless each rank only lists its own rows."""
WHOLE_VECTORS, SLICED_VECTORS, HESSIAN_COPIES = 18, 14, 4
"""The vectors of the exact solver beside its history, and the matrices of the size of its exact block."""
COVARIANCE_COPIES = 10
"""The matrices from which standard errors are computed."""


class PeakMemory(NamedTuple):
    """Bytes of the rank that needs the most: if no rank is slow, and if it computes all its copies."""

    calm: float
    standing_in: float


def peak_memory(source: Source, extent: Extent, samples: RunSamples, layout: Layout) -> PeakMemory:
    """Return the estimate for a source that one process has opened. Ranks are taken to have as many threads as it."""
    n_ranks = layout.n_workers
    row = _row_size(source, samples)._replace(n_features=extent.n_features, widths=extent.widths)
    n_all, n_train = extent.growth * source.n_samples, extent.growth * samples.split.n_train
    n_own, n_test = n_train / n_ranks, (n_all - n_train) / n_ranks
    n_held = n_train * int(layout.placement.load.max()) / layout.placement.n_shards
    defers_copies = layout.defers_replicas and source.quick_to_read and not (source.sparse or source.on_root)
    fixed = PYTHON_BYTES + SCIPY_BYTES * source.sparse
    if source.stored_encoding is not None and isinstance(source, ParsedSource):
        fixed += ARROW_BYTES + WORD_BYTES * extent.n_words

    tiled = row.tiled
    if samples.is_compact and source.layout and not layout.config.sets_zeros:
        tiled = row.position_bytes * row.n_ones * (n_ranks > 1)  # see TableTiles

    def training(n_read: float, n_computed: float) -> float:
        of_rows = (n_read + n_test) * (row.stored + ROW_BYTES) + n_computed * tiled
        return of_rows + _method(row, n_train, samples, layout)

    n_read = n_own if defers_copies else n_held
    loading = _loading(source, row, n_all, n_read + n_test, n_ranks)
    loading += SPLIT_BYTES * n_all * _lists_all(source, layout)
    calm = training(n_read, n_own if layout.defers_replicas else n_held)
    standing_in = training(n_held, n_held) + _reading(source) * (n_read < n_held)
    return PeakMemory(fixed + max(loading, calm), fixed + max(loading, standing_in))


def _row_size(source: Source, samples: RunSamples) -> RowSize:
    row = sampled_size(source)
    if samples.is_compact and source.layout is not None:
        return row._replace(n_values=len(source.layout.means), n_ones=len(source.layout.starts) - 1, form="compact")
    if samples.config.data.standardize:
        row = row._replace(n_values=row.n_values + row.n_ones, n_ones=0)
    return row._replace(n_values=row.n_values + samples.intercept)


def _lists_all(source: Source, layout: Layout) -> bool:
    """Return whether each rank has arrays over all rows while it finds its own."""
    return source.split is None and layout.config.data.partition_kind in (*PARTITIONS_BY_TARGET, "column")


def _loading(source: Source, row: RowSize, n_all: float, n_read: float, n_ranks: int) -> float:
    """Return the peak of a rank that reads so many of all rows."""
    n_parsed = n_all / (1 if source.on_root else n_ranks)
    final = (n_parsed + n_read * (n_ranks > 1) if source.on_root else n_read) * (row.stored + ROW_BYTES)
    if not isinstance(source, ParsedSource):
        return final
    parsed = row.stored
    if source.layout is not None:
        of_words = row.position_bytes * len(row.widths) + RARE_WORD_BYTES * sum(n > MANY_VALUES for n in row.widths)
        parsed = row.value_bytes * len(source.layout.means) + of_words
    return max(final, n_parsed * (parsed + ROW_BYTES) + _reading(source))


def _reading(source: Source) -> float:
    return source.content.reading_bytes(threads.count()) if isinstance(source, ParsedSource) else 0.0


def _method(row: RowSize, n_train: float, samples: RunSamples, layout: Layout) -> float:
    """Return the bytes of the vectors and matrices of the method. The exact solver also judges the result of gossip."""
    objective, n_ranks = samples.objective, layout.n_workers
    n_features = row.n_features + samples.intercept
    n_params, n_entries = n_features * objective.n_outputs, n_train * (row.n_values + row.n_ones)
    size = head_size(n_features, objective.n_outputs, n_entries + WORK_PER_PARAMETER * n_params)
    n_used, n_pairs = min(n_params, n_entries * objective.n_outputs), len(StepHistory.empty(n_params, n_entries).slopes)
    n_sliced = (SLICED_VECTORS + 2 * n_pairs) / planned_slices(n_ranks, n_params)
    n_whole = WHOLE_VECTORS + layout.n_message_vectors
    of_errors = COVARIANCE_COPIES * n_params**2 * bool(layout.config.model.standard_errors)
    return 8 * (n_params * n_whole + n_used * n_sliced + max(HESSIAN_COPIES * objective.n_outputs * size**2, of_errors))
