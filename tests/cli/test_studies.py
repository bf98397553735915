"""Experiments for studies of gossip: their files, notices and records."""

from pathlib import Path

import numpy as np
import pytest
from sklearn.datasets import dump_svmlight_file

from goco_mpi.cli.main import main
from goco_mpi.record.run_directory import read_run
from goco_mpi.report.scaling import read_study

SIMULATE = ["simulate", "e.toml", "--ranks", "7", "--out", "out"]


@pytest.fixture(autouse=True)
def rows(tmp_path, monkeypatch):
    """A year, an age, an income and ones; and their targets."""
    monkeypatch.chdir(tmp_path)
    normal = np.random.default_rng(0).normal(size=(280, 4))
    features, targets = normal[:, :3] * [5, 12, 20000] + [2010, 40, 50000], normal @ [1, 2, 3, 1]
    np.savetxt("t.csv", np.c_[features, targets], delimiter=",", header="a,b,c,target", comments="")
    dump_svmlight_file(features, targets, "t.svm")
    return np.c_[features, np.ones(280)], targets


def init(capsys, method, source="t.csv"):
    assert main(["init", source, "--method", method, "--set", "data.test_fraction=0"]) == 0
    Path("e.toml").write_text(capsys.readouterr().out)


def simulate(*settings, options=()):
    return main([*SIMULATE, *options, *(f"--set={setting}" for setting in settings)])


@pytest.mark.parametrize(("method", "source"), [("choco", "t.csv"), ("choco", "t.svm"), ("gradient_coding", "t.csv")])
def test_the_file_of_init_fits_badly_scaled_data(rows, capsys, method, source):
    init(capsys, method, source)
    assert simulate() == 0
    lowest = np.linalg.lstsq(*rows, rcond=None)[1][0] / 280 / 2
    assert read_run(Path("out")).history["loss"][-1] == pytest.approx(lowest, rel=0.01)


@pytest.mark.parametrize("rounds", [5, 200], ids=["higher loss", "overflow"])
def test_choco_on_raw_features_names_the_scaling(capsys, rounds):
    init(capsys, "choco")
    assert simulate("data.standardize=false", f"rounds={rounds}") != 0
    message = capsys.readouterr().err
    assert "data.standardize = true" in message
    assert "learning rate" not in message


@pytest.mark.parametrize("options", [[], ["--time"]], ids=["lockstep", "time"])
def test_a_simulation_names_ignored_keys_and_a_thin_torus(capsys, options):
    init(capsys, "dgd")
    assert simulate("rounds=2", "stop.target_loss=0", "topology.kind=torus", options=options) == 0
    text = "".join(capsys.readouterr())
    assert text.count("torus of 7 ranks is a ring") == 1
    assert text.count("ignores") == text.count("ignores stop.target_loss") == (not options)
    assert "rank_loss" not in read_run(Path("out")).history


def test_history_and_reports_have_the_median_rank(rows, capsys):
    init(capsys, "dgd")
    keys = "rounds=5", "topology.kind=ring", "data.partition=by_label", "record.rank_loss=true", "record.optimum=true"
    assert simulate(*keys, options=["--time"]) == 0
    median = np.median(np.mean((np.load("out/params.npy") @ rows[0].T - rows[1]) ** 2, axis=1) / 2)
    assert read_run(Path("out")).history["rank_loss"][-1] == pytest.approx(median)
    lowest = np.linalg.lstsq(*rows, rcond=None)[1][0] / 280 / 2
    text = f"loss {median:.6g}, with {100 * (median - lowest) / (rows[1].var() / 2 - lowest):.3g} %"
    assert text in capsys.readouterr().out
    assert main(["report", "out"]) == 0
    assert text in capsys.readouterr().out


@pytest.mark.medium
def test_a_sweep_in_simulated_time_freezes_ranks(capsys):
    init(capsys, "dgd")
    grid = 'rounds = [6]\ntopology.kind = ["torus"]\ninject.freezes = [[], [[1, 0]]]'
    Path("s.toml").write_text(f'mode = "time"\nranks = 3\nbase = "e.toml"\n[grid]\n{grid}')
    main(["sweep", "s.toml", "--jobs", "1"])
    assert capsys.readouterr().out.count("is a ring") == 1
    assert sorted(read_run(run).ranks[1]["gradients"] for run in Path("runs/s/runs").iterdir()) == [0, 6]


@pytest.mark.parametrize("method", ["dgd", "goco"])
def test_shards_in_order_give_the_steps_of_numpy(capsys, method):
    features = np.random.default_rng(0).normal(size=(70, 2))
    targets, ring = features @ [1, 2] + np.arange(70) // 10, sum(np.roll(np.eye(7), k, 0) for k in (-1, 0, 1)) / 3
    np.savez("d.npz", features=features, targets=targets)
    Path("e.toml").write_text(f"""
        rounds = 5
        data = {{ source = "d.npz", test_fraction = 0.0, partition = "in_order", shards = 7 }}
        model = {{ kind = "least_squares", l2 = 0.0 }}
        method = {{ kind = "{method}", learning_rate = 0.1 }}
        placement.replication = 1
        topology = {{ kind = "matrix", matrix = {ring.tolist()} }}
    """)
    assert simulate() == 0
    assert "placement.kind = 'in_order'" in "".join(capsys.readouterr())
    assert simulate("placement.kind=in_order", options=["--force"]) == 0
    assert "placement.kind" not in "".join(capsys.readouterr())
    x, own = np.zeros((7, 3)), np.c_[features, np.ones(70)].reshape(7, 10, 3)
    for _ in range(5):
        errors = np.einsum("irc,ic->ir", own, x) - targets.reshape(7, 10)
        x = ring @ (x - 0.1 * np.einsum("irc,ir->ic", own, errors) / 10)
    np.testing.assert_allclose(np.load("out/params.npy"), x)
    assert read_run(Path("out")).run["result"]["holders"] == [[rank] for rank in range(7)]


SCALED = """
grid.ranks = [2, 8]
[base]
rounds = 5
data = { source = "synthetic_regression", synthetic = { n_samples = 320, n_features = 3 } }
model.kind = "least_squares"
method.kind = "goco"
method.preconditioned = false
simulate.gradient_s = 1.0
"""


@pytest.mark.medium
@pytest.mark.variants(3)
@pytest.mark.parametrize(("scaling", "speed_up"), [("strong", 4.0), ("weak", 1.0), (None, 1.0)])
def test_a_sweep_scales_or_its_report_names_the_time(scaling, speed_up):
    Path("s.toml").write_text('mode = "time"\n' + (f'scaling = "{scaling}"' if scaling else "") + SCALED)
    assert main(["sweep", "s.toml", "--jobs", "1", "--out", "out"]) == 0
    study = read_study([Path("out")], 0.01)
    assert study.weak == (scaling == "weak")
    assert [point.speed_up for point in study.lines[0].points] == pytest.approx([1.0, speed_up], rel=0.02)
    assert ("simulate.gradient_s was not divided" in "".join(study.notes)) == (scaling is None)


@pytest.mark.parametrize(
    ("command", "text", "message"),
    [
        ("sweep", 'mode = "time"\nscaling = true' + SCALED, "scaling must be one of"),
        ("sweep", 'scaling = "weak"' + SCALED, "needs mode"),
        ("sweep", 'mode = "time"\nscaling = "strong"', "needs the numbers of ranks"),
        (
            "jobscript slurm --array --nodes 4 --scaling weak",
            'mode = "mpi"\nscaling = "weak"' + SCALED,
            "Remove scaling",
        ),
    ],
    ids=["value", "mode", "ranks", "twice"],
)
def test_a_wrong_scaling_is_refused(capsys, command, text, message):
    Path("s.toml").write_text(text)
    words = command.split()
    assert main([*words[:2], "s.toml", *words[2:]]) == 2
    assert message in capsys.readouterr().err


@pytest.mark.parametrize("rounds", [1, 40])
def test_the_report_names_a_set_up_that_outweighs_the_rounds(rounds):
    Path("e.toml").write_text(SCALED.partition("[base]")[2].replace("preconditioned = false", "preconditioned = true"))
    for n_ranks in "23":
        assert simulate(f"rounds={rounds}", options=["--time", "--ranks", n_ranks, "--out", f"out/{n_ranks}"]) == 0
    assert ("the set-up of the preconditioner" in "".join(read_study([Path("out")], 0.01).notes)) == (rounds == 1)
