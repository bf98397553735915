"""The examples run as they tell their readers to, under mpiexec."""

import csv
import math
import re
import socket
import subprocess
import sys
import warnings
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from real_models import features, glm
from sklearn.cluster import KMeans
from sklearn.datasets import load_digits
from sklearn.exceptions import ConvergenceWarning

from goco_mpi.record.run_directory import HISTORY
from goco_mpi.simulate.sweeps.sweep_file import read_sweep

EXAMPLES = Path(__file__).parents[2] / "examples"


def run(mpiexec: list[str], n_ranks: int, name: str, *arguments: str) -> str:
    command = [*mpiexec, "-n", str(n_ranks), sys.executable, "-m", "mpi4py", str(EXAMPLES / name), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    assert done.stderr == ""
    return done.stdout


@pytest.mark.medium
@pytest.mark.slow
@pytest.mark.parametrize("n_ranks", [1, 4])
def test_an_experiment_from_python_ends_by_its_callback(mpiexec: list[str], n_ranks: int) -> None:
    printed = run(mpiexec, n_ranks, "train_from_python.py")
    assert "callback raised StopIteration" in printed
    accuracy = re.search(r"accuracy ([0-9.]+) %", printed)
    assert accuracy is not None
    assert float(accuracy[1]) > 90.0


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("n_ranks", [1, 4])
def test_an_own_objective_finds_the_truth_beneath_gross_errors(mpiexec: list[str], n_ranks: int) -> None:
    printed = run(mpiexec, n_ranks, "own_objective.py")
    assert "gradient fell to stop.gradient_norm" in printed
    found = re.search(r"x = \[(.*?)\]", printed)
    assert found is not None
    # Twelve shards of 190 good samples with noise 0.1, and the errors' bounded pull.
    assert [float(x) for x in found[1].split()] == pytest.approx([1.0, -2.0, 3.0], abs=0.05)


@pytest.mark.medium
def test_kmeans_with_a_sleeping_rank_agrees_with_scikit_learn(mpiexec: list[str]) -> None:
    printed = run(mpiexec, 4, "kmeans.py")
    assert "same centres on all ranks: True" in printed
    samples = load_digits().data
    # The inertia that is printed belongs to the centres before the last round.
    expected = KMeans(10, init=samples[:10], n_init=1, max_iter=14, tol=0.0, algorithm="lloyd")
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ConvergenceWarning)
        expected.fit(samples)
    found = re.search(r"inertia ([0-9.]+)", printed)
    assert found is not None
    assert float(found[1]) == pytest.approx(expected.inertia_, rel=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["paper", "regimes"])
def test_no_member_of_a_sweep_is_refused(name: str) -> None:
    sweep = read_sweep(EXAMPLES / name / "sweep.toml")
    assert len(sweep.members) > 100
    assert {member.config_error for member in sweep.members} == {""}


@pytest.mark.medium
def test_the_study_of_graphs_prints_its_table_and_draws(tmp_path: Path) -> None:
    (tmp_path / "rdatasets.py").write_text(
        "from sklearn.datasets import load_breast_cancer\n"
        "def data(*name):\n"
        "    return load_breast_cancer(as_frame=True).frame.rename(columns={'target': 'Status'}).assign(rownames=0)\n"
    )
    sweep = (EXAMPLES / "graphs" / "sweep.toml").read_text()
    for full, small in (("ranks = 16", "ranks = 4"), ("rounds = 120", "rounds = 3"), ("[0, 1, 2]", "[0]")):
        sweep = sweep.replace(full, small)
    (tmp_path / "sweep.toml").write_text(sweep)
    (tmp_path / "study.py").write_text((EXAMPLES / "graphs" / "study.py").read_text())
    done = subprocess.run([sys.executable, "study.py"], cwd=tmp_path, capture_output=True, text=True, timeout=280)
    assert done.returncode == 0, done.stderr
    assert len(re.findall(r"^ *never .* (?:un)?coded, topology", done.stdout, re.MULTILINE)) == 24
    assert (tmp_path / "runs" / "graphs" / "graphs.png").stat().st_size > 0


@pytest.mark.medium
def test_the_map_says_where_coding_pays(tmp_path: Path) -> None:
    # Rounds that one, two and four copies need at their best step.
    needed = {
        ("goco", "0.0", "0.0"): {1: 20, 2: 10, 4: 6},
        ("goco", "0.0", "1.0"): {2: 10},
        ("goco", "0.3", "0.0"): {},
        ("push-pull", "0.0", "0.0"): {1: 16, 2: 12, 4: 12},
        ("push-pull", "0.0", "1.0"): {1: 20},
        ("push-pull", "0.3", "0.0"): {},
    }
    rows = []
    for (method, late, apart), best in needed.items():
        for d in (1, 2, 4):
            for scale, factor in (("1.0", 2), ("2.0", 1)):
                rounds = best.get(d)
                for round_ in range(0, 50, 2):
                    there = rounds is not None and round_ >= rounds * factor
                    row = dict.fromkeys(HISTORY, "1") | {"round": round_, "suboptimality": 0.01 if there else 1.0}
                    row |= {
                        "inject.probability": late,
                        "data.synthetic.heterogeneity": apart,
                        "placement.replication": d,
                    }
                    row |= {"method.learning_rate_scale": scale, "variant": method, "ranks": 20, "seed": 0, "run": ""}
                    row |= {"status": "done", "reason": "", "member": f"{method} {late} {apart} {d} {scale}"}
                    rows.append(row)
    with (tmp_path / "results.csv").open("w", newline="") as file:
        writer = csv.DictWriter(file, list(rows[0]))
        writer.writeheader()
        writer.writerows(rows)
    picture = tmp_path / "map.svg"
    command = [sys.executable, str(EXAMPLES / "regimes" / "map.py"), str(tmp_path), "--figure", str(picture)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stderr) == (0, "")
    cells = r"[0-9.]+ \(d=\d\)|only d=\d|neither"
    alone, diverse, never, better, more, _ = (
        re.findall(cells, line) for line in done.stdout.splitlines() if line.startswith("  heterogeneity")
    )
    # Without overhead 20 x 5, 10 x 10 and 6 x 20 shards; with 30: 20 x 35, 10 x 40, 6 x 50.
    assert alone == ["1.0 (d=2)", "1.1 (d=2)", "1.2 (d=2)", "1.7 (d=4)", "2.3 (d=4)", "2.9 (d=4)"]
    assert diverse == ["only d=2"] * 6
    assert never == ["neither"] * 6
    # The rival's one copy needs 16 rounds, or 20: 16 x 5 to 10 x 10, 16 x 35 to 6 x 50.
    assert better == ["0.8 (d=2)", "0.9 (d=2)", "1.0 (d=2)", "1.3 (d=4)", "1.9 (d=4)", "2.3 (d=4)"]
    assert more == ["1.0 (d=2)", "1.1 (d=2)", "1.2 (d=2)", "1.5 (d=2)", "1.8 (d=2)", "1.9 (d=2)"]
    assert "<svg" in picture.read_text()


@pytest.mark.medium
def test_an_observer_writes_the_loss_to_a_socket(mpiexec: list[str]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        run(mpiexec, 3, "loss_to_socket.py", "127.0.0.1", str(server.getsockname()[1]))
        connection, _ = server.accept()
        with connection, connection.makefile() as lines:
            rounds, losses = zip(*(line.split() for line in lines), strict=True)
    assert [int(round_) for round_ in rounds] == sorted(int(round_) for round_ in rounds)
    assert float(losses[-1]) < 0.5 * math.log(2.0)  # the loss at the start is log 2


@pytest.mark.medium
def test_the_claims_get_the_rates_and_intervals_of_statsmodels(mpiexec: list[str], tmp_path: Path) -> None:
    rng, levels = np.random.default_rng(0), {"District": ["1", "2"], "Group": ["<1l", ">2l"], "Age": [">35", "young"]}
    x, holders = pd.DataFrame({name: rng.choice(own, 60) for name, own in levels.items()}), rng.integers(9, 400, 60)
    claims = rng.poisson(0.1 * holders * (1 + (x.District == "2")))
    x.assign(Holders=holders, Claims=claims).to_csv(tmp_path / "t.csv")
    printed = " ".join(run(mpiexec, 2, "claims.py", str(tmp_path / "t.csv")).split())
    right = glm("poisson", features(x), claims, "classical", offset=np.log(holders)).T
    rate, factor = (
        np.exp(right[name].to_numpy() @ [[1, 1, 1], [0, -1.96, 1.96]]) for name in ("intercept", "District=2")
    )
    assert "categories: {:.3f} ({:.3f} to {:.3f})".format(*rate) in printed
    assert "District=2 x {:.2f} ({:.2f} to {:.2f})".format(*factor) in printed
