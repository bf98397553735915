"""A large model that has converged in short rounds needs no checkpoint before its evaluation."""

import pytest
from experiment_tables import plain

from goco_mpi import train
from goco_mpi.record.checkpoint_files import CheckpointFiles
from goco_mpi.run import finish

pytestmark = pytest.mark.mpi(min_size=1)


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("many_params", "short_s", "rounds", "is_written"),
    [(10, 1e9, 200, False), (100, 1e9, 200, True), (10, 0.0, 200, True), (10, 1e9, 2, True)],
    ids=["large and short", "small", "long", "unfinished"],
)
def test_only_a_costly_spare_is_left_out(session, tmp_path, monkeypatch, many_params, short_s, rounds, is_written):
    written, write = [], CheckpointFiles.write
    monkeypatch.setattr(CheckpointFiles, "write", lambda *arguments: written.append(1) or write(*arguments))
    monkeypatch.setattr(finish, "MANY_PARAMS", many_params)
    monkeypatch.setattr(finish, "SHORT_S", short_s)
    tables = {"data": {"source": "breast_cancer"}, "model": {"kind": "logistic"}, "rounds": rounds}
    train(plain(tables), out=session.broadcast(tmp_path / "run"))
    assert bool(written) == is_written
