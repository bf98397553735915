"""``goco report --html``: the page about real, simulated and damaged runs."""

import json
import re
import shutil
import sys
from collections import Counter
from collections.abc import Callable
from html.parser import HTMLParser
from pathlib import Path

import pytest

from goco_mpi.cli.experiment_commands import print_result
from goco_mpi.cli.main import main
from goco_mpi.report import rank_figures, run_report, sections
from goco_mpi.report.figures import inline_svg

pytest.importorskip("matplotlib", reason="pages need the extra [report]")
pytest.importorskip("jinja2", reason="pages need the extra [report]")

N_RANKS = 2
EXPERIMENT = """\
rounds = 30
[data]
source = "synthetic"
shards = 4
[data.synthetic]
n_samples = 200
n_features = 4
[model]
kind = "least_squares"
[method]
kind = "goco"
preconditioned = false
[placement]
replication = 1
[record]
every = 2
optimum = true
timeline = true
"""
VOID = {"meta", "link", "br", "hr", "img", "input"}
SECTIONS = ("result", "limits", "progress", "ranks", "ages", "layout", "experiment", "environment")


class Page(HTMLParser):
    """The elements and the text of a page. Fails if the elements are not nested correctly."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self.tags: list[tuple[str, dict[str, str | None]]] = []
        self.open: list[str] = []
        self.text = ""
        self.feed(text)
        assert self.open == []

    def handle_starttag(self, tag: str, attributes: list[tuple[str, str | None]]) -> None:
        self.tags.append((tag, dict(attributes)))
        if tag not in VOID:
            self.open.append(tag)

    def handle_startendtag(self, tag: str, attributes: list[tuple[str, str | None]]) -> None:
        self.tags.append((tag, dict(attributes)))

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag

    def handle_data(self, data: str) -> None:
        if "style" not in self.open:
            self.text += data

    def said(self) -> str:
        """Return the text, in single spaces."""
        return " ".join(self.text.split())

    def figures(self) -> list[str]:
        """Return the description of each figure for screen readers."""
        return [str(attributes.get("aria-label")) for tag, attributes in self.tags if attributes.get("role") == "img"]


@pytest.fixture(scope="module")
def recorded(run_experiment: Callable[..., Path]) -> Path:
    """A run of two ranks."""
    return run_experiment("two_ranks", "method.late_gradients=wait")  # on a busy machine it would be biased


@pytest.fixture(scope="module")
def simulated(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A simulation of the same experiment, with late workers."""
    directory = tmp_path_factory.mktemp("simulated")
    (directory / "experiment.toml").write_text(EXPERIMENT)
    words = ["simulate", str(directory / "experiment.toml"), "--out", str(directory / "in_silico"), "--quiet"]
    settings = ["inject.kind=bernoulli", "inject.probability=0.3", "placement.replication=2"]
    assert main([*words, "--ranks", "6", *[word for one in settings for word in ("--set", one)]]) == 0
    return directory / "in_silico"


@pytest.fixture
def undrawn(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave figures empty, for tests of the text."""
    leave_undrawn(monkeypatch)


def leave_undrawn(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave figures empty from now on, as drawing takes most of the time."""
    for module in (sections, rank_figures):
        monkeypatch.setattr(module, "inline_svg", lambda name, fill, *size: '<svg viewBox="0 0 1 1"></svg>')


def page(tmp_path: Path, *runs: Path) -> Page:
    """Return the page about some runs."""
    file = tmp_path / "page.html"
    assert main(["report", *map(str, runs), "--html", str(file)]) == 0
    return Page(file.read_text(encoding="utf-8"))


def copy(run: Path, tmp_path: Path, name: str = "copied") -> Path:
    """Copy a run directory, to change it."""
    shutil.copytree(run, tmp_path / name)
    return tmp_path / name


def test_page_is_complete_and_self_contained(recorded: Path, simulated: Path, tmp_path: Path) -> None:
    found = page(tmp_path, recorded, simulated)
    names = Counter(attributes["id"] for _, attributes in found.tags if "id" in attributes)
    assert set(names.values()) == {1}
    assert set(SECTIONS) <= set(names)
    assert "script" not in {tag for tag, _ in found.tags}
    for tag, attributes in found.tags:
        for key in ("href", "xlink:href", "src"):
            address = attributes.get(key)
            if address is not None and not address.startswith("data:"):
                assert address[0] == "#", (tag, address)
                assert address[1:] in names, (tag, address)
        assert "@import" not in str(attributes.get("style"))
        assert "://" not in str(attributes.get("style"))
    for reference in re.findall(r"url\(#([^)]+)\)", (tmp_path / "page.html").read_text()):
        assert reference in names
    figures = found.figures()
    # Progress against four costs, test score and consensus distance; activity, use of time and completion rates; ages;
    # graph, placement and coverage; graph and placement of the simulation.
    assert len(figures) == 6 + 3 + 1 + 3 + 2
    assert all(len(label) > 10 for label in figures)
    svg = [attributes for tag, attributes in found.tags if tag == "svg"]
    assert len(svg) == len(figures) + 1  # there are two activity maps, one for narrow pages
    assert all("viewbox" in attributes and not {"width", "height"} & set(attributes) for attributes in svg)


@pytest.mark.usefixtures("undrawn")
def test_page_shows_numbers_of_the_run(recorded: Path, tmp_path: Path) -> None:
    result = json.loads((recorded / "run.json").read_text())["result"]
    said = page(tmp_path, recorded).said()
    assert f"{result['loss']:.6g}" in said
    assert f"goco on synthetic, 2 ranks, 30 rounds in {result['wall_s']:.3g} s; all rounds done" in said
    assert "What limited the run" in said
    assert "Loading of data took up to" in said  # the data are generated, not read
    assert "data.synthetic.n_features" in said
    assert "1 rank per shard, 2 shards per rank" in said
    assert "Spectral gap 1: after one round of gossip all ranks agree" in said


@pytest.mark.usefixtures("undrawn")
def test_text_from_a_run_directory_is_escaped(recorded: Path, tmp_path: Path) -> None:
    bad = copy(recorded, tmp_path, "<b>bold & <script>")
    document = json.loads((bad / "run.json").read_text())
    evil = '"><script>alert(1)</script>'
    document["environment"]["platform"] = evil
    document["config"]["data"]["source"] = f"{evil}.npz"
    document["result"]["stopped_by"] = evil
    (bad / "run.json").write_text(json.dumps(document))
    text = (bad / "ranks.csv").read_text().splitlines()
    text[0] += ",<i>odd</i>"
    (bad / "ranks.csv").write_text("\n".join([text[0], *(f"{line},<u>x</u>" for line in text[1:])]))
    found = page(tmp_path, bad, recorded)
    assert not {"script", "b", "i", "u"} & {tag for tag, _ in found.tags}
    assert evil in found.said()
    assert "<b>bold & <script>" in found.said()
    assert "<u>x</u>" in found.said()


@pytest.mark.usefixtures("undrawn")
def test_page_of_simulation_says_times_are_missing(simulated: Path, tmp_path: Path) -> None:
    found = page(tmp_path, simulated)
    said = found.said()
    assert "goco on synthetic, 6 simulated workers, 30 rounds; all rounds done." in said
    assert "Times: The run was simulated without time." in said
    assert "The activity of the ranks is unknown. The run was simulated, and then this is not recorded." in said
    assert "Remaining error against seconds: not recorded." in said
    assert "seconds" not in " ".join(found.figures())


def test_activity_is_shown_by_rounds_without_a_timeline(
    recorded: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bare = copy(recorded, tmp_path)
    (bare / "timeline.npz").unlink()
    assert 'viewBox="0 0 2' in rank_figures.activity_map(run_report.read(bare), "by-rounds", 4.0)
    leave_undrawn(monkeypatch)
    found = page(tmp_path, bare)
    assert "Timeline: The run was made with record.timeline = false." in found.said()
    assert "Activity of the ranks by rounds" in found.said()
    assert len(found.figures()) == 13


@pytest.mark.usefixtures("undrawn")
def test_message_ages_are_unknown_without_events(recorded: Path, tmp_path: Path) -> None:
    bare = copy(recorded, tmp_path)
    (bare / "events.npz").unlink()
    (bare / "timeline.npz").unlink()
    found = page(tmp_path, bare)
    assert "the ages of the vectors are unknown. The run directory has no events.npz." in found.said()
    assert len(found.figures()) == 11


@pytest.mark.usefixtures("undrawn")
def test_note_about_several_runs_appears_once(recorded: Path, tmp_path: Path) -> None:
    runs = [recorded, *(copy(recorded, tmp_path, name) for name in ("one", "two"))]
    for run in runs[1:]:
        (run / "events.npz").unlink()
    said = page(tmp_path, *runs).said()
    assert said.count("Not recorded") == 1
    assert len(re.findall(r"one, two: events: ", said)) == 1
    said = page(tmp_path, *runs[1:]).said()
    assert len(re.findall(r"(?<!two: )Events: ", said)) == 1


@pytest.mark.usefixtures("undrawn")
def test_damaged_events_are_named_and_the_rest_shown(recorded: Path, tmp_path: Path) -> None:
    damaged = copy(recorded, tmp_path)
    (damaged / "events.npz").write_bytes(b"It was a bright cold day in April")
    found = page(tmp_path, damaged)
    assert "events.npz' is damaged" in found.said()
    assert len(found.figures()) == 11


@pytest.mark.usefixtures("undrawn")
def test_unreadable_config_is_reported_and_the_rest_shown(recorded: Path, tmp_path: Path) -> None:
    unreadable = copy(recorded, tmp_path)
    document = json.loads((unreadable / "run.json").read_text())
    document["config"]["data"]["no_such_key"] = 1
    (unreadable / "run.json").write_text(json.dumps(document))
    found = page(tmp_path, unreadable)
    assert "Graph and placement: This version of goco cannot read the experiment" in found.said()
    assert "no_such_key" in found.said()
    assert len(found.figures()) == 8  # without activity, message ages, graph, placement and coverage


@pytest.mark.medium
def test_single_worker_has_a_graph_without_edges(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "experiment.toml").write_text(EXPERIMENT)
    words = ["simulate", str(tmp_path / "experiment.toml"), "--out", str(tmp_path / "alone"), "--quiet"]
    assert main([*words, "--ranks", "1", "--set", "rounds=4"]) == 0
    report = run_report.read(tmp_path / "alone")
    assert "<svg" in rank_figures.graph(report, "alone")
    assert "<svg" in str(sections.progress([report])[-1].picture)  # the consensus distance is always 0
    leave_undrawn(monkeypatch)
    assert "0 neighbours per rank" in page(tmp_path, tmp_path / "alone").said()


@pytest.mark.usefixtures("undrawn")
@pytest.mark.filterwarnings("error")
def test_run_without_rounds_has_a_page(tmp_path: Path) -> None:
    (tmp_path / "experiment.toml").write_text(EXPERIMENT)
    words = ["simulate", str(tmp_path / "experiment.toml"), "--out", str(tmp_path / "at_once"), "--quiet", "--time"]
    assert main([*words, "--ranks", "2", "--set", "stop.target_loss=100"]) == 0
    assert "The use of the time is unknown" in page(tmp_path, tmp_path / "at_once").said()


@pytest.mark.usefixtures("undrawn")
def test_master_method_shows_master_and_workers(tmp_path: Path) -> None:
    (tmp_path / "experiment.toml").write_text(EXPERIMENT)
    words = ["simulate", str(tmp_path / "experiment.toml"), "--out", str(tmp_path / "central"), "--quiet"]
    settings = ["method.kind=gradient_coding", "placement.kind=cyclic", "placement.replication=2"]
    assert main([*words, "--ranks", "4", *[word for one in settings for word in ("--set", one)]]) == 0
    said = page(tmp_path, tmp_path / "central").said()
    assert "Workers and their master, rank 0: star" in said
    assert "Graph of the ranks" not in said


@pytest.mark.usefixtures("undrawn")
def test_failed_ranks_are_reported(recorded: Path, tmp_path: Path) -> None:
    failed = copy(recorded, tmp_path)
    (failed / "events.npz").unlink()
    (failed / "timeline.npz").unlink()
    document = json.loads((failed / "run.json").read_text())
    document["result"] |= {"failed_ranks": [{"rank": 1, "round": 7, "noticed": {"0": 7}}], "stopped_by": "lost_shard"}
    document["result"].pop("left_out", None)  # the remaining rank may have fallen behind
    (failed / "run.json").write_text(json.dumps(document))
    rows = (failed / "ranks.csv").read_text().splitlines()[:2]
    (failed / "ranks.csv").write_text("\n".join(rows))
    said = page(tmp_path, failed).said()
    assert "failed: rank 1" in said
    assert "Events: Ranks failed, and then this is not recorded." in said
    assert "The coverage of the shards is unknown. Ranks failed." in said


def test_same_runs_give_the_same_page(recorded: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    first, second = (inline_svg("line", lambda axes: axes.plot([1, 2])) for _ in range(2))
    assert first == second
    leave_undrawn(monkeypatch)
    page(tmp_path, recorded)
    before = (tmp_path / "page.html").read_bytes()
    page(tmp_path, recorded)
    assert (tmp_path / "page.html").read_bytes() == before


@pytest.mark.usefixtures("undrawn")
def test_report_prints_table_and_path_of_page(
    recorded: Path, simulated: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "new" / "page.html"
    assert main(["report", str(recorded), "--html", str(file)]) == 0
    printed = capsys.readouterr().out
    assert "two ranks" in printed
    assert f"page in {file}" in printed
    assert main(["report", str(recorded), str(simulated), "--html", str(file)]) == 0
    assert capsys.readouterr().out.count("Simulated without time") == 1
    assert [path.name for path in file.parent.iterdir()] == ["page.html"]


@pytest.mark.usefixtures("undrawn")
@pytest.mark.parametrize("option", ["--timeline", "--reference"])
def test_options_that_need_times_refuse_a_simulation(
    simulated: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], option: str
) -> None:
    value = simulated if option == "--reference" else tmp_path / "other"
    assert main(["report", str(simulated), "--html", str(tmp_path / "page.html"), option, str(value)]) == 2
    assert "was simulated without time" in capsys.readouterr().err
    assert not (tmp_path / "other").exists()


@pytest.mark.usefixtures("undrawn")
def test_failed_write_keeps_earlier_page(recorded: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "file").write_text("")
    for place in (tmp_path, tmp_path / "file" / "page.html"):
        assert main(["report", str(recorded), "--html", str(place)]) == 2
        said = capsys.readouterr().err
        assert said.startswith(f"goco: --html {str(place)!r} cannot be written")
        assert said.count("\n") == 1
    file = tmp_path / "page.html"
    file.write_text("earlier")
    assert main(["report", str(tmp_path / "file"), "--html", str(file)]) == 2
    assert file.read_text() == "earlier"
    assert sorted(path.name for path in tmp_path.iterdir()) == ["file", "page.html"]


@pytest.mark.parametrize("module", ["matplotlib", "jinja2"])
def test_missing_library_is_reported_with_install_command(
    recorded: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    module: str,
) -> None:
    monkeypatch.setitem(sys.modules, module, None)
    assert main(["report", str(recorded), "--html", str(tmp_path / "page.html")]) == 2
    assert "pip install matplotlib jinja2" in capsys.readouterr().err
    assert not (tmp_path / "page.html").exists()


def test_sweep_has_no_page(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "runs").mkdir()
    assert main(["report", str(tmp_path), "--html", str(tmp_path / "page.html")]) == 2
    assert "--html" in capsys.readouterr().err


def rewrite(run: Path, column: str, change: Callable[[int, float], float]) -> None:
    """Change a column of a run's history, given the number and the value of each row."""
    header, *rows = (run / "history.csv").read_text().splitlines()
    place = header.split(",").index(column)
    cells = [row.split(",") for row in rows]
    for number, row in enumerate(cells):
        row[place] = str(change(number, float(row[place])))
    (run / "history.csv").write_text("\n".join([header, *map(",".join, cells)]) + "\n")


@pytest.mark.usefixtures("undrawn")
@pytest.mark.parametrize(
    ("factor", "sentence"),
    [
        (0.5, r"The run had not converged\. Try more `?rounds`?\."),
        (1e-6, r"The run reached the optimum in \S+ s\. Apply the model to new data with goco predict "),
    ],
)
def test_first_sentence_says_what_happened_and_what_to_do(
    recorded: Path, tmp_path: Path, factor: float, sentence: str
) -> None:
    run = copy(recorded, tmp_path)
    rewrite(run, "suboptimality", lambda number, _: factor**number)
    assert re.search(rf"goco reportcopied {sentence}", page(tmp_path, run).said())


@pytest.mark.usefixtures("undrawn")
def test_first_sentence_names_the_fastest_run(recorded: Path, tmp_path: Path) -> None:
    slower = copy(recorded, tmp_path, "slower")
    rewrite(slower, "wall_s", lambda _, seconds: 3.0 * seconds)
    said = page(tmp_path, slower, recorded).said()
    assert re.search(r"two ranks reached a remaining error of 1 % in .* s, 3\.0 times as fast as slower\.", said)


@pytest.mark.usefixtures("undrawn")
def test_slow_hosts_are_text_in_page_table_and_summary(recorded: Path, tmp_path: Path, capsys) -> None:
    run, host = copy(recorded, tmp_path), "<b>`n`[red]&amp;{7}"
    document = json.loads((run / "run.json").read_text())
    document["result"]["slow_ranks"] = [
        {"rank": 0, "host": host, "slowness": None, "at_least": False, "pieces_by_others": 12}
    ]
    (run / "run.json").write_text(json.dumps(document))
    line = f"Slow: rank 0 on {host} (late; others computed 12 of its pieces)."
    assert line in page(tmp_path, run).text
    print_result(run)
    assert capsys.readouterr().out.count(line) == 2
    assert list(run_report.read(run).facts().slow) == [0]
