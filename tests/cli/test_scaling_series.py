"""The numbers of nodes on which ``goco jobscript --scaling`` runs an experiment."""

import re
from pathlib import Path

import pytest

from goco_mpi.cli.main import main

BASE = 'data.source = "synthetic_regression"\nmodel.kind = "least_squares"\n'
GOCO = 'method.kind = "goco"\n'
SLOW = 'inject = {kind = "slow", ranks = [3], work_s = 0.1}\n'
CODE = 'method.kind = "gradient_coding"\nplacement = {kind = "fractional_repetition", replication = 3}\n'
# Keys of the experiment, options, and the ranks of the runs.
SERIES = {
    "two copies": (GOCO + "placement.replication = 2\n", "slurm --nodes 8", [2, 4, 8]),
    "three copies": ("placement.replication = 3\n", "lsf --nodes 10", [4, 8, 10]),
    "no power of two": ("placement.replication = 3\n", "pbs --nodes 4", [3, 4]),
    "a slow rank": (SLOW, "kubernetes --container a:1 --nodes 8", [4, 8]),
    "several ranks per node": (SLOW, "slurm --nodes 4 --ranks-per-node 2", [4, 8]),
    "a graph": (GOCO + 'topology = {kind = "random_regular", degree = 4}\n', "slurm --nodes 16", [8, 16]),
    "a gradient code": (CODE, "slurm --nodes 12", [3, 6, 12]),
}


@pytest.fixture(autouse=True)
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def jobscript(keys: str, options: str, is_array: bool) -> int:
    Path("a.toml").write_text(BASE + keys)
    Path("many.toml").write_text('mode = "mpi"\nbase = "a.toml"\n[grid]\nseed = [0, 1]\n')
    scheduler, *words = options.split()
    return main(["jobscript", scheduler, *(["many.toml", "--array"] if is_array else ["a.toml"]), *words])


@pytest.mark.parametrize("scaling", ["strong", "weak"])
@pytest.mark.parametrize("name", SERIES)
def test_series_has_the_sizes_that_fit(name: str, scaling: str, capsys: pytest.CaptureFixture[str]) -> None:
    keys, options, sizes = SERIES[name]
    for is_array in (False,) if "kubernetes" in options else (False, True):
        assert jobscript(keys, f"{options} --scaling {scaling}", is_array) == 0
        script, said = capsys.readouterr()
        script = re.sub(r'guard "\$@".*', "", script)  # it gets the directories, too
        assert [int(size) for size in re.findall(r'(?:runs/a|"\$member")/(\d+)', script)] == sizes
        assert said.count("--scaling runs on") == 1


def test_an_array_has_the_sizes_that_fit_all_runs(capsys: pytest.CaptureFixture[str]) -> None:
    Path("b.toml").write_text(f'mode = "mpi"\n[base]\n{BASE}[grid]\nplacement.replication = [1, 2]\n')
    assert main(["jobscript", "slurm", "b.toml", "--array", "--nodes", "4", "--scaling", "strong"]) == 0
    script, said = capsys.readouterr()
    assert re.findall(r"train (\d+) ", script) == ["2", "4"]
    assert "runs on 2 and 4 nodes, and leaves out 1 node. On 1 node: Run 1 (placement.replication=2)" in said


@pytest.mark.parametrize("is_array", [False, True])
def test_a_series_of_one_size_is_refused(is_array: bool, capsys: pytest.CaptureFixture[str]) -> None:
    assert jobscript(SLOW, "slurm --nodes 4 --scaling strong", is_array) == 2
    script, said = capsys.readouterr()
    assert script == ""
    assert re.fullmatch(r"goco: --scaling needs .* inject.ranks .* raise --nodes.\n", said)


@pytest.mark.parametrize(("scaling", "nodes", "n_idle"), [("weak", 8, 0), ("weak", 16, 0), ("strong", 8, 4)])
def test_idle_ranks_are_those_of_the_largest_run(scaling, nodes, n_idle, capsys):
    assert jobscript(GOCO + "data.shards = 2\n", f"slurm --nodes {nodes} --scaling {scaling}", is_array=False) == 0
    assert re.findall(r"(\d+) of \d+ ranks have no data", capsys.readouterr().err) == [str(n_idle)] * bool(n_idle)
