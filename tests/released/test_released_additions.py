"""The dispersion, the node speeds and the claim that 0.5.0 has stored."""

import time
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pandas as pd
import pytest
from goco_command import goco
from released_files import unpack

from goco_mpi import InputError, load_model
from goco_mpi.record import claim


@pytest.fixture(autouse=True)
def among_the_files(tmp_path, monkeypatch):
    unpack(Path(__file__).with_name("files-additions-0.5.0.tar.xz"), tmp_path)
    monkeypatch.chdir(tmp_path)


def test_a_stored_fit_keeps_its_errors_and_dispersion():
    from statsmodels.formula.api import poisson

    table = pd.read_csv("counts.csv")
    expected = poisson("visits ~ x", table).fit(disp=False)
    errors = load_model("counts").coef_table()["standard_error"]
    np.testing.assert_allclose(sorted(errors), sorted(expected.bse), rtol=1e-6)
    means = expected.predict()
    dispersion = ((table.visits - means) ** 2 / means).sum() / expected.df_resid
    assert f"the counts have {dispersion:.1f}." in " ".join(goco("report", "counts").split())


def test_a_stored_fit_keeps_the_speeds_and_shares_of_its_nodes():
    (row,) = (line for line in goco("report", "counts").splitlines() if "node1" in line and "%" in line)
    assert "0.50" in row
    assert "16.7 %" in row


def test_a_stored_claim_holds_while_any_rank_renews_it(monkeypatch):
    def renew_as_last_rank(_):
        content = file.read_bytes()
        file.write_bytes(content[:-1] + (b"1" if content.endswith(b"0") else b"0"))

    file = Path("claimed.status/claim")
    monkeypatch.setattr(claim, "SILENCE_S", 3 * claim.POLL_S)
    with monkeypatch.context() as patch, pytest.raises(InputError, match="process 4242 on node0"):
        patch.setattr(claim, "time", SimpleNamespace(sleep=renew_as_last_rank, monotonic=time.monotonic))
        claim.Claim(Path("claimed"), "--out").take()
    with claim.Claim(Path("claimed"), "--out") as successor:
        assert successor.take()
        assert not successor.is_lost()
