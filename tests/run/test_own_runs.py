"""Jobs of ``goco run`` with a model of the user: resumed, replayed, with faults, and beside a frozen rank."""

import json
import re

import numpy as np
import own_models
import pytest
from own_models import goco, place, settings

from goco_mpi.record.run_directory import read_result_params, read_run

FREEZE = "os.kill(os.getpid(), signal.SIGSTOP)"
DROPOUT = "model.arguments.dropout=0.2"


@pytest.fixture
def run(tmp_path, mpiexec):
    def on_ranks(*words, n_ranks=3, code=own_models.WITH_RESULT, **variables):
        launcher = [*mpiexec, "-n", str(n_ranks)]
        return goco(tmp_path, "run", "e.toml", "--out", "out", *words, launcher=launcher, code=code, **variables)

    return on_ranks


@pytest.mark.parametrize("kind", ["goco", "allreduce", "sgc", "push_pull"])
def test_run_with_dropout_resumes_and_replays(tmp_path, run, kind):
    own_models.write(tmp_path)
    momentum = ["method.momentum=0.5"] if kind in ("goco", "allreduce") else []
    keys = settings(f"method.kind={kind}", DROPOUT, "checkpoint.every=10", "method.warmup_rounds=40", *momentum)
    run(*keys, "--set=rounds=30")
    printed = run(*keys, "--resume")
    assert "continues from round" in printed
    accuracy = own_models.accuracy(read_result_params(tmp_path / "out"))
    assert f"accuracy {100 * accuracy:.1f} % on the test data" in printed
    assert "--model net.py:build" in goco(tmp_path, "replay", "out", code=2)
    assert "within" in goco(tmp_path, "replay", "out", "--model", "net.py:build")
    params = tmp_path / "out" / "params.npy"
    np.save(params, np.load(params) * (1.0 + 1e-7))
    assert "another kind of processor" in goco(tmp_path, "replay", "out", "--model", "net.py:build", code=1)


@pytest.mark.medium
def test_waiting_run_equals_its_simulation(tmp_path, run):
    own_models.write(tmp_path)
    keys = settings(DROPOUT, "method.late_gradients=wait")
    run(*keys, code=0)
    goco(tmp_path, "simulate", "e.toml", "--ranks", 3, "--out", "simulated", *keys)
    real, simulated = (read_run(tmp_path / name).history for name in ("out", "simulated"))
    for name in ("loss", "test_score"):
        np.testing.assert_allclose(real[name], simulated[name], rtol=1e-10)


@pytest.mark.medium
@pytest.mark.parametrize("rounds", [60, 90])
def test_edited_code_or_data_do_not_resume_or_replay(tmp_path, run, rounds):
    own_models.write(tmp_path)
    run("--set=checkpoint.every=10")
    resume = "--resume", *settings("checkpoint.every=10", f"rounds={rounds}")
    before = (tmp_path / "out/run.json").read_text()
    np.save(tmp_path / "rows.npy", own_models.table() * [1, 1, 1.1, 1, 1])
    assert run(*resume, code=2).count("its data differ") == 1
    assert "builds another model" in goco(tmp_path, "replay", "out", "--model", "net.py:build", code=1)
    own_models.write(tmp_path, "model.dropout = 0.1")
    assert "Its file, or a file that it imports, has changed" in run(*resume, code=2)
    assert "has changed" in goco(tmp_path, "replay", "out", "--model", "net.py:build", code=2)
    assert (tmp_path / "out/run.json").read_text() == before
    own_models.write(tmp_path)
    (tmp_path / "net.py").rename(tmp_path / "moved.py")
    run(*resume, "--set=model.kind=moved.py:build")
    assert read_run(tmp_path / "out").history["round"][-1] == rounds


@pytest.mark.medium
@pytest.mark.parametrize("kind", ["goco", "allreduce"])
@pytest.mark.parametrize(
    ("statement", "subject"),
    [
        ("model.x0[1] = RANK == 2", "its first parameters"),
        ("model.targets = np.roll(model.targets, RANK == 2)", "its targets"),
        ("model.features[:, 2] *= 1 + 0.1 * (RANK == 2); model.compared_arrays = []", "its losses on the same rows"),
        ("model.features[9, 0] += RANK == 2", "its data"),
        ("model.test[9, 0] += RANK == 2; model.compared_arrays = [model.test]", "its data"),
        ("model.targets = model.targets[: 400 - (RANK == 2)]", "its numbers of rows (400 and 399)"),
    ],
)
def test_model_that_differs_on_one_rank_is_refused_once(tmp_path, run, kind, statement, subject):
    own_models.write(tmp_path, statement)
    printed = run(f"--set=method.kind={kind}", code=(1, 2))
    assert printed.count(f"but {subject} differ between ranks 0 and 2") == 1
    assert not (tmp_path / "out").exists()


@pytest.mark.medium
def test_ranks_may_round_their_model_differently(tmp_path, run):
    own_models.write(tmp_path, "model.x0 += 0.1 + 1e-8 * RANK; model.features *= 1 + 1e-7 * RANK")
    assert "record in out" in run()


@pytest.mark.medium
@pytest.mark.parametrize("kind", ["goco", "allreduce"])
@pytest.mark.parametrize(
    ("where", "statement"),
    [("in_build", "1 / (RANK != 1)"), ("in_gradient", "1 / (RANK != 1 or self.n_calls < 5)")],
)
def test_exception_on_one_rank_ends_the_job_with_its_line(tmp_path, run, kind, where, statement):
    lines = own_models.write(tmp_path, **{where: statement})
    printed = run(*settings(f"method.kind={kind}", "rounds=100000"), code=(1, 2))
    assert printed.count(f"ZeroDivisionError: division by zero. See {place(lines, statement)}") == 1


@pytest.mark.medium
@pytest.mark.parametrize(
    ("rank", "where", "condition"),
    [(0, "in_build", "True"), (2, "in_build", "True"), (1, "in_gradient", "self.n_calls == 20")],
)
def test_run_ends_with_its_model_beside_a_frozen_rank(tmp_path, run, rank, where, condition):
    own_models.write(tmp_path, **{where: f"if RANK == {rank} and {condition}: {FREEZE}"})
    keys = "rounds=400", "method.decay_at=[200, 300]", "method.decay_factor=0.2", "inject={kind='delays', work_s=0.002}"
    printed = run(*settings(*keys), n_ranks=4, GOCO_SHUTDOWN_S="3")
    params, result = read_result_params(tmp_path / "out"), json.loads((tmp_path / "out/run.json").read_text())["result"]
    assert [one["rank"] for one in result["absent_ranks"]] == [rank], printed
    assert np.abs(params - own_models.optimum()).max() < 0.15
    assert result["test_score"] == pytest.approx(own_models.accuracy(params))  # of all test rows


@pytest.mark.medium
def test_readers_of_a_run_execute_nothing_that_it_names(tmp_path, run):
    own_models.write(tmp_path, replaced=("RANK =", "open('executed', 'w').close()\nRANK ="))
    run(*settings("record.timeline=true", "method.late_gradients=wait"), code=0)
    (tmp_path / "executed").unlink()
    report = goco(tmp_path, "report", "out") + goco(tmp_path, "report", "out", "--html", "page.html")
    report += (tmp_path / "page.html").read_text()
    assert "net.py:build" in report
    for of_built_in_models in ("digits", "goco predict", "record.optimum", "lbfgs", "preconditioned", "model.l2"):
        assert of_built_in_models not in re.sub(r"<tr>.*</tr>", "", report)
    assert "data.source" not in report
    goco(tmp_path, "report", "out", "--round", 3)
    assert "goco_mpi.torch.load_run" in goco(tmp_path, "predict", "out", "rows.npy", code=2)
    goco(tmp_path, "plan", "out", code=2)
    goco(tmp_path, "watch", "out")
    assert not (tmp_path / "executed").exists()


@pytest.mark.medium
def test_warm_start_of_another_size_is_refused_without_advice_on_tables(tmp_path, run):
    own_models.write(tmp_path)
    goco(tmp_path, "simulate", "e.toml", "--ranks", 3, "--out", "small")
    own_models.write(
        tmp_path,
        "model.x0 = np.zeros(5); model.features = model.test = np.ones((400, 5)); model.score = None",
        replaced=("(len(rows), 4)", "(len(rows), 5)"),
    )
    printed = run("--warm-start", "small", code=2)
    assert "as many parameters as the experiment has: 5. Got 4" in printed
    assert "table" not in printed
