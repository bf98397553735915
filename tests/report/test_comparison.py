"""Costs of variants to a target, and their figure, with histories made by hand."""

import csv
import math
import shutil
import sys
from pathlib import Path

import numpy as np
import pytest

from goco_mpi.cli.main import main
from goco_mpi.errors import InputError
from goco_mpi.record.run_directory import HISTORY
from goco_mpi.report import figures, run_table
from goco_mpi.report.comparison import Variant, best, measure_variants, median_cost, read_variants
from goco_mpi.report.curves import MIN_ERROR, cost_to, curves
from goco_mpi.simulate.sweeps.sweep_file import read_sweep
from goco_mpi.simulate.sweeps.sweep_runner import run_sweep

NAN, INF = math.nan, math.inf


def history(gaps: list[float], bytes_each: float = 100.0, **columns: list[float]) -> dict[str, np.ndarray]:
    """Return a simulated run's history, a row every ten rounds."""
    rounds = np.arange(len(gaps)) * 10.0
    found = {name: np.full(len(gaps), NAN) for name in HISTORY}
    found |= {"round": rounds, "loss": np.array(gaps) * 2.0 + 1.0, "suboptimality": np.array(gaps)}
    found |= {"bytes_sent": rounds * bytes_each, "shard_gradients": rounds * 12.0, "passes": rounds * 3.0}
    return found | {name: np.array(values) for name, values in columns.items()}


FAST, SLOW = [1.0, 0.1, 0.01, 0.001], [1.0, 0.5, 0.1, 0.05]


@pytest.mark.parametrize(
    ("target", "rounds", "sent"), [(1.0, 0, 0), (0.1, 10, 1000), (0.099, 20, 2000), (0.001, 30, 3000), (1e-4, INF, INF)]
)
def test_cost_is_taken_when_target_is_first_reached(target: float, rounds: float, sent: float) -> None:
    assert cost_to(history(FAST), "round", target) == rounds
    assert cost_to(history(FAST), "bytes_sent", target) == sent
    assert math.isnan(cost_to(history(FAST), "wall_s", target))  # simulated without time


def test_later_increase_does_not_change_cost_to_target() -> None:
    assert cost_to(history([1.0, 0.01, 0.5, 0.005]), "round", 0.01) == 10.0


def test_relative_loss_is_used_if_optimum_is_unknown() -> None:
    unknown = history(FAST, suboptimality=[NAN] * 4)
    variants = [Variant("a", histories=[history(FAST)]), Variant("b", histories=[unknown])]
    assert cost_to(unknown, "round", 0.9) == INF
    assert measure_variants(variants[:1]) == "suboptimality"
    assert measure_variants(variants) == "loss"
    # The losses are 3, 1.2, 1.02 and 1.002.
    assert cost_to(unknown, "round", 0.4, "loss") == 10.0
    assert cost_to(unknown, "round", 0.3, "loss") == INF


def test_failed_runs_count_as_infinite_in_the_median() -> None:
    fast, slow, never = history(FAST), history(SLOW), history([1.0, 0.9, 0.9, 0.9])
    assert median_cost(Variant("", histories=[fast, slow, never]), "round", 0.1) == (20.0, 2)
    assert median_cost(Variant("", histories=[fast, never, never]), "round", 0.1) == (INF, 1)
    assert median_cost(Variant("", histories=[fast, slow], n_failed=1), "round", 0.1) == (20.0, 2)
    assert median_cost(Variant("", histories=[fast], n_failed=2), "round", 0.1) == (INF, 1)
    assert median_cost(Variant("", histories=[fast, slow], n_missing=3), "round", 0.1) == (10.0, 2)  # the lower middle
    assert median_cost(Variant("", n_failed=2), "round", 0.1) == (INF, 0)


def test_best_value_is_chosen_separately_for_each_variant() -> None:
    def variant(name: str, scale: str, gaps: list[float], n_failed: int = 0) -> Variant:
        return Variant(
            name, {"method.learning_rate_scale": scale, "other": "x"}, [history(gaps)] * (3 - n_failed), n_failed
        )

    chosen = best(
        [
            variant("a", "1", SLOW),
            variant("a", "2", FAST),
            variant("a", "4", FAST, n_failed=2),
            variant("b", "1", FAST),
            variant("b", "2", SLOW),
            variant("c", "1", [1.0, 0.9]),
            variant("c", "2", [1.0, 0.8]),
            variant("c", "4", [1.0, 0.7], n_failed=3),
        ],
        "method.learning_rate_scale",
        0.1,
    )
    assert [(v.name, v.settings["method.learning_rate_scale"]) for v in chosen] == [("a", "2"), ("b", "1"), ("c", "2")]
    with pytest.raises(InputError, match=r"--best .*'seed'.*: method.learning_rate_scale, other"):
        best(chosen, "seed", 0.1)


def test_cost_table_has_one_row_per_target_and_variant(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "150")
    variants = [
        Variant("quick", {"d": "3"}, [history(FAST, 1e6)] * 3),
        Variant("real", histories=[history(SLOW, wall_s=[0.0, 1.0, 2.0, 4.0])], n_failed=1, n_missing=2),
    ]
    run_table.print_costs(variants, [0.1, 0.01])
    text = capsys.readouterr().out
    rows = [[cell.strip() for cell in line.split("│")[1:-1]] for line in text.splitlines() if "│" in line]
    assert rows == [
        ["10 %", "quick, d=3", "10", "-", "10", "30", "3 of 3"],
        ["", "real", "20", "2.00", "0.002", "60", "1 of 2"],
        ["1 %", "quick, d=3", "20", "-", "20", "60", "3 of 3"],
        ["", "real", "never", "never", "never", "never", "0 of 2"],
    ]
    assert "1 runs failed" in text
    assert "2 runs are not done yet" in text


def test_best_value_is_chosen_separately_for_each_target(capsys: pytest.CaptureFixture[str]) -> None:
    # The long step is the first to come near and does not come any nearer.
    long, short = [1.0, 0.1, 0.1, 0.1], [1.0, 0.5, 0.1, 0.01]
    variants = [Variant("a", {"step": name}, [history(gaps)]) for name, gaps in (("long", long), ("short", short))]
    run_table.print_costs(variants, [0.1, 0.01], best_of="step")
    text = capsys.readouterr().out
    rows = [[cell.strip() for cell in line.split("│")[1:4]] for line in text.splitlines() if "│" in line]
    assert rows == [["10 %", "a, step=long", "10"], ["1 %", "a, step=short", "30"]]


SWEEP = """\
ranks = 4
[base]
rounds = 40
data = {source = "synthetic", shards = 8, synthetic = {n_samples = 100, n_features = 4}}
model = {kind = "least_squares", l2 = 0.1}
record = {every = 5, optimum = true}
[[variant]]
name = "coded"
placement.replication = 2
[[variant]]
name = "refused"
placement.replication = 5
[grid]
method.learning_rate_scale = [0.2, 1.0]
seed = [0, 1, 2]
"""


@pytest.fixture(scope="module")
def sweep(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("sweep")
    (directory / "sweep.toml").write_text(SWEEP)
    assert run_sweep(read_sweep(directory / "sweep.toml"), directory / "out", 1, []) == 6
    return directory / "out"


@pytest.mark.medium
def test_sweep_is_grouped_by_variant(sweep: Path) -> None:
    variants = read_variants([sweep])
    assert [variant.label for variant in variants] == [
        f"{name}, method.learning_rate_scale={scale}" for name in ("coded", "refused") for scale in ("0.2", "1.0")
    ]
    assert [(len(v.histories), v.n_failed, v.n_missing) for v in variants] == [(3, 0, 0)] * 2 + [(0, 3, 0)] * 2
    assert variants[0].histories[0]["round"].tolist() == list(range(0, 41, 5))
    assert variants[0].histories[0]["suboptimality"][-1] > variants[1].histories[0]["suboptimality"][-1]


def test_runs_with_different_seeds_are_one_variant(sweep: Path) -> None:
    with (sweep / "results.csv").open(newline="") as file:
        names = list(dict.fromkeys(row["run"] for row in csv.DictReader(file) if row["status"] == "done"))
    variants = read_variants([sweep / "runs" / name for name in names])
    assert [(v.label, len(v.histories)) for v in variants] == [(names[0], 3), (names[3], 3)]


@pytest.mark.medium
def test_report_compares_variants_of_a_sweep(sweep: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    pytest.importorskip("matplotlib")
    picture = tmp_path / "new" / "sweep.svg"
    command = [
        "report",
        str(sweep),
        "--targets",
        "1e-3",
        "--best",
        "method.learning_rate_scale",
        "--figure",
        str(picture),
    ]
    assert main([*command, "--title", "Coded and refused"]) == 0
    printed = capsys.readouterr().out
    assert "coded, method.learning_rate_scale=1.0" in printed
    assert "method.learning_rate_scale=0.2" not in printed.replace("refused, method.learning_rate_scale=0.2", "")
    first = picture.read_bytes()
    assert b"<svg" in first
    assert main([*command, "--title", "Coded and refused"]) == 0
    assert picture.read_bytes() == first  # so that it can be kept under version control


@pytest.mark.parametrize(
    ("options", "word"),
    [
        (["--targets", "low"], "'low'"),
        (["--targets", "nan"], "above 0"),
        (["--targets", "1e-2,-1"], "above 0"),
        (["--targets", ""], "''"),
        (["--gap", "nan"], "--gap must be above 0 and below 1"),
        (["--best", "method.learning_rate_scale", "--gap", "0"], "--gap must be above 0 and below 1"),
        (["--figure", "loss.svg", "--floor", "-1"], "--floor"),
        (["--best", "seed"], "method.learning_rate_scale"),
        (["--figure", "loss.gif"], ".svg"),
        (["--timeline", "trace.json"], "need run directories"),
    ],
)
def test_invalid_option_prints_one_line(
    sweep: Path, capsys: pytest.CaptureFixture[str], options: list[str], word: str
) -> None:
    assert main(["report", str(sweep), *options]) == 2
    said = capsys.readouterr().err
    assert said.count("\n") == 1
    assert word in said


@pytest.mark.parametrize("option", ["--title", "--floor"])
def test_figure_options_need_a_figure(sweep: Path, capsys: pytest.CaptureFixture[str], option: str) -> None:
    assert main(["report", str(next((sweep / "runs").iterdir())), option, "0.1"]) == 2
    assert "Add --figure" in capsys.readouterr().err


@pytest.mark.parametrize("damage", ["", "round,loss\n1,2\n", "member,variant"])
def test_damaged_sweep_table_is_refused(tmp_path: Path, damage: str) -> None:
    (tmp_path / "results.csv").write_text(damage)
    with pytest.raises(InputError, match="damaged"):
        read_variants([tmp_path])


def test_unfinished_sweep_has_to_be_resumed_first(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "runs").mkdir()
    assert main(["report", str(tmp_path)]) == 2
    assert "goco sweep again" in capsys.readouterr().err


def test_curves_end_with_the_shortest_run() -> None:
    points, values = curves([history(FAST), history(SLOW[:3])], "round", "suboptimality")
    assert points.tolist() == [0.0, 10.0, 20.0]
    np.testing.assert_allclose(values, [FAST[:3], SLOW[:3]], rtol=1e-12)


def test_curves_are_positive_for_a_logarithmic_axis() -> None:
    at_optimum = history([1.0, 0.0, -1e-17], consensus_distance=[0.0, 1.0, 0.5])
    assert curves([at_optimum], "round", "suboptimality")[1].tolist() == [[1.0, MIN_ERROR, MIN_ERROR]]
    np.testing.assert_array_equal(curves([at_optimum], "round", "consensus_distance")[1], [[NAN, 1.0, 0.5]])


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("suffix", [".svg", ".png", ".pdf"])
def test_figure_has_a_panel_for_each_recorded_cost(tmp_path: Path, suffix: str) -> None:
    pytest.importorskip("matplotlib")
    real = Variant("real", histories=[history(SLOW, wall_s=[0.0, 1.0, 2.0, 4.0])])
    simulated = Variant("simulated", histories=[history(FAST), history(SLOW)])
    old = Variant("old", histories=[history(FAST, bytes_sent=[NAN] * 4)])
    for place, variants in enumerate(([real], [real, simulated], [old], [simulated, Variant("none", n_failed=2)])):
        path = tmp_path / f"{place}{suffix}"
        figures.save_progress(variants, path)
        assert path.stat().st_size > 5_000
    svg = tmp_path / "0.svg"
    figures.save_progress([real], svg)
    assert svg.read_text().count('id="axes_') == 4
    figures.save_progress([simulated], svg)
    assert svg.read_text().count('id="axes_') == 3


@pytest.mark.medium
@pytest.mark.parametrize("length", [5, 40, 80])
def test_legend_of_long_names_fits_into_the_figure(length):
    from matplotlib.figure import Figure

    from goco_mpi.report.figures import add_legend

    figure = Figure(figsize=(9, 4), layout="constrained")
    axes = figure.subplots()
    for name in "abcdeg":
        axes.plot([0, 1], label=name * length)
    add_legend(figure, axes)
    (legend,) = figure.legends
    assert len(legend.get_texts()) == 6
    assert legend.get_window_extent().width <= figure.bbox.width


def test_impossible_figure_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("matplotlib")
    with pytest.raises(InputError, match="at least one run that succeeded"):
        figures.save_progress([Variant("", n_failed=1)], tmp_path / "a.svg")
    (tmp_path / "file").touch()
    with pytest.raises(InputError, match="cannot be written"):
        figures.save_progress([Variant("", histories=[history(FAST)])], tmp_path / "file" / "a.svg")
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    with pytest.raises(InputError, match="pip install matplotlib"):
        figures.save_progress([Variant("", histories=[history(FAST)])], tmp_path / "a.svg")


STUDY = """\
ranks = 4
variant = [
  { name = "goco", method.kind = "goco", method.preconditioned = false },
  { name = "few shards", method.kind = "goco", method.preconditioned = false, data.shards = 4 },
  { name = "exact", method.kind = "goco_exact" },
  { name = "allreduce", method.kind = "allreduce" },
]
[base]
rounds = 2
data = {source = "synthetic_classification", test_fraction = 0, synthetic = {n_samples = 320, n_features = 4}}
model.kind = "logistic"
inject.kind = "slow"
record.every = 1
[grid]
inject.ranks = [[], [0]]
"""


@pytest.fixture(scope="module")
def study(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("study")
    (directory / "study.toml").write_text(STUDY)
    run_sweep(read_sweep(directory / "study.toml"), directory / "out", 1, [])
    return directory / "out"


def test_passes_do_not_depend_on_the_size_of_shards(study: Path, tmp_path: Path) -> None:
    calm = read_variants([study])[::2]
    assert [variant.histories[0]["shard_gradients"][1] for variant in calm] == [8, 2, 1, 4]
    assert [variant.histories[0]["passes"][1] for variant in calm] == [2, 2, 1, 1]
    shutil.copy(study / "results.csv", tmp_path)
    assert math.isnan(median_cost(read_variants([tmp_path])[0], "passes", 1.0)[0])


def test_passes_count_only_the_rows_of_a_batch(tmp_path: Path) -> None:
    (tmp_path / "batches.toml").write_text(
        'rounds = 4\nmethod = {kind = "goco", preconditioned = false, batch_size = 5}\nmodel.kind = "logistic"\n'
        'data = {source = "synthetic_classification", test_fraction = 0, synthetic = {n_samples = 320, n_features = 4}}'
    )
    assert (
        main(["simulate", str(tmp_path / "batches.toml"), "--ranks", "4", "--time", "--out", str(tmp_path / "r")]) < 2
    )
    (variant,) = read_variants([tmp_path / "r"])
    assert variant.histories[0]["passes"][-1] == 4 * 2 * 5 / 20


def test_figure_has_one_colour_per_method(study: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("matplotlib")
    lines = []
    monkeypatch.setattr(figures, "save", lambda figure, path: lines.extend(figure.axes[0].lines))
    figures.save_progress(read_variants([study]), tmp_path / "study.svg")
    assert [line.get_label() for line in lines[:2]] == ["goco, no slow rank", "goco, rank 0 slow"]
    assert [line.get_color() for line in lines] == [color for color in figures.COLORS[:4] for _ in range(2)]
    assert [line.get_linestyle() for line in lines] == ["-", "--"] * 4


@pytest.mark.parametrize(("n_methods", "n_conditions"), [(1, 7), (8, 2), (3, 6)])
def test_all_lines_of_a_large_study_differ(n_methods: int, n_conditions: int) -> None:
    lines = [(str(method), "slow" * (number > 0)) for method in range(n_methods) for number in range(n_conditions)]
    assert len({str(style) for style in figures.study_styles(lines)}) == len(lines)


def test_best_value_does_not_separate_the_colours() -> None:
    variants = [Variant(step, {"step": step}, [history(FAST)], method={"kind": "goco", "step": step}) for step in "12"]
    assert [variant.method for variant in best(variants, "step", 0.1)] == [{"kind": "goco"}] * 2
