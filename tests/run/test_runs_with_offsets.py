"""Offsets on real ranks: in copies, late reading, checksums, resumed runs and replays."""

import numpy as np
import pytest
import unequal_nodes
from claim_tables import KEYS, claims, expected_counts
from resumption import common_directory

from goco_mpi import PoissonRegressor, load_model, train
from goco_mpi.cli.main import main
from goco_mpi.data import readers
from goco_mpi.errors import InputError

TABLE = claims()
POISSON = {"kind": "poisson", "l2": 0.0}


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("reading", ["on_root", "by_all", "late"])
def test_a_run_with_exposures_reaches_the_optimum(session, monkeypatch, reading):
    if reading != "on_root":
        monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    if reading == "late":
        unequal_nodes.pretend_slow_reader(monkeypatch, 1)
    with common_directory(session) as directory:
        path, run = directory / "t.csv", directory / "run"
        session.from_root(lambda: TABLE.to_csv(path, index=False))
        experiment = {"data": {"source": str(path), **KEYS, "standardize": True}, "model": POISSON}
        assert train(experiment, out=run).success
        np.testing.assert_allclose(load_model(run).predict(TABLE), expected_counts(TABLE), rtol=1e-6)
        session.from_root(lambda: TABLE.assign(years=TABLE.years + 1).to_csv(path, index=False))
        with pytest.raises(InputError, match="same data"):
            train(experiment, out=run, resume=True)


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
def test_gossip_with_exposures_resumes_and_replays(session):
    with common_directory(session) as directory:
        path, run = directory / "t.csv", directory / "run"
        session.from_root(lambda: TABLE.to_csv(path, index=False))
        experiment = {
            "data": {"source": str(path), **KEYS, "standardize": True},
            "model": POISSON,
            "method": {"preconditioned": False, "gradient_deadline_s": np.inf, "message_deadline_s": np.inf},
            "checkpoint": {"every": 5},
        }
        for rounds in (12, 24):
            train(experiment | {"rounds": rounds}, out=run, resume=True)
            assert session.from_root(lambda: main(["replay", str(run)])) == 0


@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("as_name", [False, True])
def test_parts_of_rows_bring_their_own_exposures(session, as_name):
    own = TABLE[session.rank - 1 :: session.size - 1] if session.rank else TABLE[:0]
    exposure = "years" if as_name else own.years if len(own) else None
    features = own[["region", "x", "bonus", *["years"] * as_name]]
    model = PoissonRegressor(alpha=0.0, distributed=True).fit(features, own.y, exposure=exposure, offset="bonus")
    np.testing.assert_allclose(model.predict(TABLE, exposure="years"), expected_counts(TABLE), rtol=1e-6)
    with pytest.raises(ValueError, match="rank 1 has numbers as offset"):
        model.fit(TABLE[["x"]], TABLE.y, offset=1.0 if session.rank == 1 else None)
