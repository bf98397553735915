"""Put together the figures of the page, each with a caption and a description for screen readers."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from goco_mpi.report import rank_figures
from goco_mpi.report.activity import SLOW_GRADIENT_RATIO, RankState
from goco_mpi.report.comparison import history_of
from goco_mpi.report.curves import COSTS, LABELS, has_cost, measure, relative
from goco_mpi.report.figures import WIDTH, inline_svg, line_style, plot_curves, plot_median
from goco_mpi.report.run_report import RunReport, is_about_model, shows
from goco_mpi.upgrade.step_rules import has_present_stated_rates

if TYPE_CHECKING:
    from markupsafe import Markup
    from matplotlib.axes import Axes

MIN_FRACTION = 0.1
"""Fraction of its time in a state from which the description of the activity map mentions a rank."""
MAX_DESCRIBED_RANKS = 12
MIN_POINTS = 5
"""Rows of the history from which a run of the default method gets a curve."""


@dataclass(frozen=True)
class PageFigure:
    """A figure of the page.

    Attributes
    ----------
    picture : Markup or None
        SVG; None if there is nothing to draw. The caption then says why.
    caption : str
    alt : str
        Description for screen readers.
    narrow : Markup or None
        Another version for narrow pages, if there is one.
    """

    picture: Markup | None
    caption: str
    alt: str = ""
    narrow: Markup | None = None


@dataclass(frozen=True)
class RunFigures:
    """The figures of one run in a section of the page."""

    name: str
    place: int
    figures: list[PageFigure]
    legend: list[tuple[str, str]]


def progress(runs: Sequence[RunReport]) -> list[PageFigure]:
    """Return the progress of all runs against each cost, and their consensus distance."""
    column = measure(run.record.history for run in runs)
    if not shows(runs, "costs") and not any(map(_has_curve, runs)):
        return []
    costs = list(COSTS)
    if is_about_model(runs):
        costs = ["round", "wall_s"] if runs[0].timed else ["round"]
    figures = [
        _progress(runs, cost, column, f"{LABELS[column].capitalize()} against {COSTS[cost][0]}") for cost in costs
    ]
    if not is_about_model(runs) and all(np.isfinite(run.record.history["test_score"]).all() for run in runs):
        figures.append(_scores(runs))
    if not shows(runs, "consensus"):
        return figures
    caption = "Consensus distance: root mean square distance of the ranks' parameters from their mean"
    return [*figures, _progress(runs, "round", "consensus_distance", caption)]


def _has_curve(run: RunReport) -> bool:
    """Return whether the history has enough rows, and belongs to a single fit."""
    has_several_fits = run.engine.has_solver and {"path", "refit"} & run.result.keys()
    return len(run.record.history["round"]) >= MIN_POINTS and not has_several_fits


def _progress(runs: Sequence[RunReport], cost: str, column: str, caption: str) -> PageFigure:
    title, unit = COSTS[cost]
    histories = [(run.name, history_of(run.record)) for run in runs]
    known = [(name, history) for name, history in histories if has_cost(history, cost)]
    if not known:
        return PageFigure(None, f"{caption}: not recorded.")
    unknown = [name for name, history in histories if not has_cost(history, cost)]
    if unknown:
        caption += f". Not recorded by {', '.join(unknown)}"
    ends = []
    for name, history in known:
        values, spent = relative(history, column), history[cost][-1] / unit
        ends.append(f"{name} from {values[0]:.2g} to {values[-1]:.2g} in {spent:.3g} {title}")

    def fill(axes: Axes) -> None:
        plot_curves(axes, [(name, [history]) for name, history in histories], cost, column)
        axes.set_ylabel(LABELS[column])

    return PageFigure(_markup(inline_svg(f"{column}-{cost}", fill)), f"{caption}.", "; ".join(ends))


def _scores(runs: Sequence[RunReport]) -> PageFigure:
    cost, name = "wall_s" if all(run.timed for run in runs) else "round", f"test {runs[0].record.score_name}"
    histories = [run.record.history for run in runs]

    def fill(axes: Axes) -> None:
        for place, (run, history) in enumerate(zip(runs, histories, strict=True)):
            plot_median(axes, run.name, [history], cost, "test_score", line_style(place))
        axes.set_xlim(left=0.0)
        axes.set_xlabel(COSTS[cost][0])
        axes.set_ylabel(name, parse_math=False)

    alt = "; ".join(f"{run.name} ends with {run.record.score_text}" for run in runs)
    return PageFigure(_markup(inline_svg("test-score", fill)), f"The {name} against {COSTS[cost][0]}.", alt)


def activity(run: RunReport, place: int) -> RunFigures:
    """Return the activity of the ranks, their use of time, and their completion rates if these can differ."""
    shows_steps = "steps" in run.engine.parts  # otherwise only the times of several ranks
    if not shows_steps and (run.n_ranks == 1 or not run.timed):
        return RunFigures(run.name, place, [], [])
    figures, legend = [], []
    found = run.activity
    if found is not None and (found.timed or shows_steps):
        figures.append(_activity_map(run, place))
        states = set(np.unique(found.states).tolist())
        legend = [rank_figures.STATES[state] for state in rank_figures.STATES if int(state) in states]
        legend += [rank_figures.SUSPECTED] if found.suspected.any() else []
    elif shows_steps:
        figures.append(PageFigure(None, f"The activity of the ranks is unknown. {run.missing['activity']}"))
    figures.append(_time_use(run, place))
    if "completion" in run.engine.parts:
        figures.append(_completion(run, place))
    return RunFigures(run.name, place, figures, legend)


def _time_use(run: RunReport, place: int) -> PageFigure:
    if not run.timed:
        return PageFigure(None, f"The use of time is unknown. {run.missing['seconds']}")
    facts = run.facts()
    alt = f"Median rank: computing {100 * facts.computing:.0f} %, waiting {100 * facts.waiting:.0f} %."
    included = "the solver" if run.engine.has_solver else "the messages that are handled during a gradient"
    caption = f"Use of time. Computing includes {included}."
    return PageFigure(_markup(rank_figures.time_use(run, f"time-{place}")), caption, alt)


def _completion(run: RunReport, place: int) -> PageFigure:
    rates = run.completion
    if not np.isfinite(rates).any():
        return PageFigure(None, "The completion rates are unknown. The run was simulated without time.")
    rank = int(run.record.ranks[int(np.nanargmin(rates))]["rank"])
    alt = f"From {np.nanmin(rates):.2f} (rank {rank}) to {np.nanmax(rates):.2f} gradients per round."
    caption = f"Completion rates: finished gradients per round.{_weights(run)}"
    return PageFigure(_markup(rank_figures.completion(run, f"completion-{place}")), caption, alt)


def _activity_map(run: RunReport, place: int) -> PageFigure:
    found = run.activity
    assert found is not None
    described = [
        f"rank {rank} {state} {100 * fraction:.0f} %"
        for rank in range(len(found.states))
        for state, fraction in (
            ("slow", found.fraction(rank, RankState.SLOW)),
            ("skipped", found.fraction(rank, RankState.SKIPPED)),
            ("suspected", found.fraction_suspected(rank)),
        )
        if fraction >= MIN_FRACTION
    ]
    if not found.timed:
        caption = (
            "Activity of the ranks by rounds, as the run was made without record.timeline = true. Slow: less than half "
            "as many gradients as the median rank. Skipped: most neighbours mixed without its vector of the round."
        )
    else:
        caption = "Activity of the ranks. "
        if run.n_ranks <= rank_figures.MAX_LABELLED_RANKS:
            caption += "If a rank was in several states in an interval, the height of the row is divided among them. "
        caption += f"Slow: a gradient took more than {SLOW_GRADIENT_RATIO:g} times as long as usual.{run.engine.states}"
    n_more = len(described) - MAX_DESCRIBED_RANKS
    more = [f"and {n_more} more"] if n_more > 0 else []
    alt = "; ".join(described[:MAX_DESCRIBED_RANKS] + more) or "No rank was late for long"
    wide = _markup(rank_figures.activity_map(run, f"activity-{place}"))
    narrow = _markup(rank_figures.activity_map(run, f"activity-narrow-{place}", WIDTH))
    return PageFigure(wide, caption, alt, narrow)


def _weights(run: RunReport) -> str:
    """Return how the encoding weights depend on the completion rates; empty for methods without such weights."""
    if run.config is None or run.layout is None or run.engine.no_gossip:
        return ""
    text, rates = " Encoding weights compensate for rates below 1.", run.config.method.rates
    if rates != "stated":
        return f"{text} The ranks measured their rates during the run (method.rates = {rates})."
    if run.config.inject.kind != "none" and not has_present_stated_rates(run.record.run["environment"]):
        return text
    stated = run.layout.completion_rates
    if (stated == 1.0).all():
        return f"{text} In this run they assumed a rate of 1 for all ranks."
    low, high = f"{stated.min():.2g}", f"{stated.max():.2g}"
    return f"{text} In this run they assumed rates of {low if low == high else f'{low} to {high}'}."


def ages(runs: Sequence[RunReport]) -> list[PageFigure]:
    """Return the ages of the vectors that were mixed."""
    if not shows(runs, "ages"):
        return []
    described, figures = [], []
    for run in runs:
        if run.age_fractions is None:
            caption = f"{run.name}: the ages of the vectors are unknown. {run.missing.get('ages', '')}"
            figures.append(PageFigure(None, caption))
            continue
        fractions, unused = run.age_fractions
        described.append(
            f"{run.name}: {100 * fractions[0]:.3g} % of the same round, {100 * (1.0 - fractions[0] - unused):.2g} % "
            f"older, {100 * unused:.2g} % not used"
        )
    if described:
        caption = "Age of the neighbours' newest vectors when a rank mixed. Not used: too old, or none had arrived."
        figures.insert(0, PageFigure(_markup(rank_figures.message_ages(runs)), caption, "; ".join(described)))
    return figures


def layouts(runs: Sequence[RunReport]) -> list[RunFigures]:
    """Return graph, placement and coverage of each run."""
    if not shows(runs, "layout"):
        return []
    return [RunFigures(run.name, place, _layout(run, place), []) for place, run in enumerate(runs)]


def _layout(run: RunReport, place: int) -> list[PageFigure]:
    if run.layout is None or run.config is None:
        return [PageFigure(None, f"Graph and placement are unknown. {run.missing['layout']}")]
    topology, held = run.layout.topology, run.layout.placement
    figures = []
    if not run.engine.graph_title:
        figures.append(PageFigure(None, "There is no graph, as each round is a sum over all ranks."))
    else:
        kind = run.engine.graph_kind(run.config)
        alt = f"{kind} of {run.n_ranks} ranks, {len(topology.edges)} edges."
        gap, period = "", 1
        if (schedule := topology.changing) is not None:
            period = len(schedule.rounds)
            n_messages = schedule.n_messages(period) / period / run.n_ranks
            gap = f" These are the links of all rounds; a rank sends on {n_messages:.3g} of them per round."
        if run.spectral_gap is not None:
            of_period = f" for a period of {period} rounds" if period > 1 else ""
            gap += f" Spectral gap {run.spectral_gap:.3g}{of_period}: {_agreement(run.spectral_gap, period)}"
        caption = (
            f"{run.engine.graph_title}: {kind.replace('_', ' ')}, "
            f"{_range(topology.degrees, 'neighbour')} per rank, diameter {topology.diameter}.{gap}"
        )
        if np.isfinite(run.completion).any():
            caption += " Darker ranks finished fewer gradients"
            caption += "; grey ranks failed." if run.result.get("failed_ranks") else "."
        figures.append(PageFigure(_markup(rank_figures.graph(run, f"graph-{place}")), caption, alt))
    caption = (
        f"Placement of the shards: {run.config.placement.kind.replace('_', ' ')}, {_range(held.replication, 'rank')} "
        f"per shard, {_range(held.load, 'shard')} per rank."
    )
    figures.append(PageFigure(_markup(rank_figures.placement(run, f"placement-{place}")), caption, caption))
    if run.coverage is None:
        reason = "Ranks failed." if run.result.get("failed_ranks") else "The completion rates are unknown."
        figures.append(PageFigure(None, f"The coverage of the shards is unknown. {reason}"))
    else:
        low = int(np.argmin(run.coverage))
        alt = f"Lowest for shard {low}: {run.coverage[low]:.2g} of {held.replication[low]}."
        caption = f"Coverage: mean number of ranks per round that finish a gradient of a shard. {alt}"
        figures.append(PageFigure(_markup(rank_figures.coverage(run, f"coverage-{place}")), caption, alt))
    return figures


def _agreement(gap: float, period: int = 1) -> str:
    """Return the meaning of the spectral gap of so many rounds as text."""
    if gap >= 1.0:
        return f"after one {'round' if period == 1 else 'period'} of gossip all ranks agree."
    if gap <= 0.0:
        return "gossip never makes the ranks agree."
    rounds = period * max(np.log(10.0) / -np.log1p(-gap), 1.0)
    return f"the ranks' disagreement falls by a factor of 10 in {float(f'{rounds:.2g}'):g} rounds of gossip."


def _range(values: NDArray[np.int64], name: str) -> str:
    low, high = int(values.min()), int(values.max())
    plural = name if low == high == 1 else f"{name}s"
    return f"{low} {plural}" if low == high else f"{low} to {high} {plural}"


def _markup(svg: str) -> Markup:
    """Mark an SVG as safe: matplotlib escapes the texts from a run directory."""
    from markupsafe import Markup

    return Markup(svg)
