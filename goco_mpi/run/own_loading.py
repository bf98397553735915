"""Build a model of the user on all ranks, and check that it is the same on each of them and in a resumed run."""

import functools
import time

from goco_mpi.config.layout import Layout
from goco_mpi.data.own_model.model_size import ModelSize
from goco_mpi.data.own_model.own_problem import OwnProblem
from goco_mpi.data.own_model.sketches import difference
from goco_mpi.data.tasks import notify
from goco_mpi.errors import InputError
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.record.data_identity import DataIdentity
from goco_mpi.record.memory import free_earlier_runs, node_bytes, process_bytes
from goco_mpi.run.loading import Loading, spare_in_gossip


def build_model(
    session: Session, layout: Layout, before: DataIdentity | None
) -> tuple[OwnProblem, Layout, Loading, DataIdentity]:
    """Return this rank's model, its layout, the facts of its loading, and the identity of the first model. Collective.

    If the layout allows, the others begin without a slow or frozen rank, which then checks its model alone.
    ``before`` is the identity with which a resumed run began.

    Raises
    ------
    InputError
        If the model has a fault or is too large, or if it differs between ranks or from ``before``.
    """
    began_s, kind = time.perf_counter(), layout.config.model.kind

    @functools.cache
    def build() -> tuple[OwnProblem, Layout]:
        problem = OwnProblem(layout.config, slice(session.rank, None, session.size))
        adapted, available = problem.adapted(layout), min(process_bytes(), node_bytes() // session.ranks_on_node)
        ModelSize.of(adapted, len(problem.start)).check_memory(available)
        free_earlier_runs(problem.start.nbytes)
        return problem, adapted

    def compare(ranks: Ranks) -> DataIdentity:
        first, *_ = identities = ranks.gather_or_raise(lambda: build()[0].identity)
        for rank, identity in zip(ranks.on_time, identities, strict=True):
            if subject := difference(first, identity):
                raise ranks.agreed(_other_model(kind, subject, ranks.on_time[0], rank))
        if before is not None and (subject := difference(before, first)):
            raise ranks.agreed(
                InputError(
                    f"model.kind = {kind!r} must build the same model as when the run began, but {subject} differ. "
                    "Restore its data, or start a new run: in another --out, where --warm-start can take over the "
                    "parameters, or in the same one with --force instead of --resume."
                )
            )
        return first

    readers: Ranks = session
    if layout.takes_late_ranks:
        readers, found = session.without_late(compare, spare_in_gossip(layout))
        first = readers.from_root(lambda: found) if readers.late else found
    else:
        first = compare(session)
    assert first is not None
    problem, adapted = build()
    if subject := difference(first, problem.identity):  # only a late rank finds one
        raise _other_model(kind, subject, readers.on_time[0], session.rank)
    if readers.root and (notice := ModelSize.of(adapted, len(problem.start)).notice):
        notify(notice)
    loading = Loading(load_s=time.perf_counter() - began_s, readers=readers, sizes=problem.sizes)
    return problem, adapted, loading, before or first


def _other_model(kind: str, subject: str, first: int, rank: int) -> InputError:
    return InputError(
        f"model.kind = {kind!r} must build the same model on all ranks, but {subject} differ between ranks {first} and "
        f"{rank}. Draw all random numbers from one seed, such as the function's argument. Let "
        "each rank load all rows, from the same files."
    )
