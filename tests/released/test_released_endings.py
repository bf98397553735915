"""The files that 0.4.0 has left beside a frozen rank open and continue."""

import json
import subprocess
from pathlib import Path

import numpy as np
import pytest
from frozen_jobs import ERRORS, optimum
from goco_command import goco
from released_files import unpack

from goco_mpi import load_model, train
from goco_mpi.cluster.batch_script.supervise import SUPERVISE


@pytest.fixture
def jobs(tmp_path):
    unpack(Path(__file__).with_name("files-endings-0.4.0.tar.xz"), tmp_path)
    return tmp_path


def stored_result():
    return json.loads(Path("out/run.json").read_text())["result"]


@pytest.mark.parametrize("kind", ["lbfgs", "goco"])
def test_a_provisional_result_opens_with_its_warning(jobs, kind):
    out = jobs / f"provisional-{kind}" / "out"
    with pytest.warns(UserWarning, match="saved during a wait for rank 0 on node0"):
        model = load_model(out)
    np.testing.assert_array_equal(model.coef_, np.load(out / "params.npy"))
    np.testing.assert_allclose(model.coef_[0], optimum(), atol=ERRORS.get(kind, 1e-3))
    assert "node0" in goco("report", str(out))


def test_a_provisional_model_says_if_it_has_not_converged(jobs):
    file = jobs / "provisional-lbfgs" / "out" / "run.json"
    run = json.loads(file.read_text())
    for reason, is_unfinished in (("tolerance", False), ("signal", True), ("rounds", True)):
        file.write_text(json.dumps(run | {"result": run["result"] | {"stopped_by": reason}}))
        with pytest.warns(UserWarning, match="was not evaluated|is unfinished") as caught:
            load_model(file.parent, allow_failed=reason == "signal")
        assert "was not evaluated" in str(caught[-1].message)
        assert sum("--resume" in str(one.message) for one in caught) == int(is_unfinished)


def test_a_result_without_a_rank_names_its_host(jobs):
    out = jobs / "finished" / "out"
    np.testing.assert_allclose(load_model(out).coef_[0], optimum(), atol=1e-3)
    assert "without rank 0 on node0" in " ".join(goco("report", str(out)).split())


@pytest.mark.parametrize(("job", "expected"), [("finished", "0 node0\n"), ("unfinished", "1 node1\n")])
def test_a_job_script_reads_the_exit_code_and_the_host(jobs, job, expected):
    script = f"{SUPERVISE}\nout=new; supervise sh -c 'cp out.ended new.ended; exit 137'; echo $? $absent"
    assert subprocess.check_output(["sh", "-c", script], cwd=jobs / job, text=True, timeout=60) == expected


@pytest.mark.mpi(min_size=3)
@pytest.mark.ranks(3)  # 3 ranks wrote the checkpoints
class TestOnThreeRanks:
    @pytest.fixture(autouse=True)
    def among_the_files_of_rank_0(self, jobs, job, monkeypatch):
        from mpi4py import MPI

        monkeypatch.chdir(MPI.COMM_WORLD.bcast(jobs) / job)

    @pytest.mark.parametrize("job", ["finished", "provisional-lbfgs"])
    def test_a_converged_result_is_not_run_again(self):
        before = stored_result()
        result = train("experiment.toml", out="out", resume=True)
        np.testing.assert_allclose(result.x, optimum(), atol=1e-3)
        assert stored_result() == before
        assert not Path("out.ended").exists()

    @pytest.mark.parametrize(("job", "error"), [("unfinished", 1e-3), ("provisional-goco", ERRORS["goco"])])
    def test_a_checkpoint_that_lacks_a_rank_resumes(self, error):
        result = train("experiment.toml", out="out", resume=True)
        np.testing.assert_allclose(result.x, optimum(), atol=error)
        assert min(stored_result()["resumed_from"]["rounds"]) > 0
        assert "provisional" not in stored_result()
        assert not Path("out.ended").exists()
