"""Find the slow ranks of a run from the times of their work, and name them with their hosts."""

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from goco_mpi.errors import ranks_text

MIN_SLOWNESS = 1.3
"""Equal processors differ by up to a fifth."""
MIN_SLOWNESS_BY_CHANCE, CHANCE_S = 2.5, 2.0
"""The system may give a rank half the time of another one: on shared cores, or for so many seconds of pieces."""
MIN_COST_S = 0.1
"""A rank is not named if waiting for it would have taken less."""
MIN_TIMED, MIN_TIMED_AFTER_LOADING = 3, 10
"""Sums that give a slowness, and that overrule the one from the loading. The first use of a piece takes longer."""
MIN_TAKEN_OVER, MIN_UNFINISHED = 0.3, 0.9
"""Parts of a rank's pieces, or of its gradients, from which it is named without a slowness."""
MAX_DISTURBANCE = 2.5
"""Factor by which the messages of faster ranks may prolong the pieces of a late one."""
EQUAL_SIZES = 1.15
MAX_NAMED = 3


class Pace(NamedTuple):
    """The work of one rank since the start of this job. A resumed run may have had other hosts before.

    Attributes
    ----------
    rank, host : int, str
    seconds : dict
        The time of an own piece in each sum, or that of each kind of gradient.
    size : tuple of float
        The rows and the bytes of such a piece or gradient; NaN if unknown.
    n_steps : int
        Its sums, or its finished gradients.
    n_own : int
        Its pieces in each sum; 0 for a method without pieces.
    computed_for : dict of int to int
        The pieces that it has computed for each other rank.
    is_cut : bool
        Whether the times are those of unfinished gradients.
    shares_cores : bool
    """

    rank: int
    host: str
    seconds: Mapping[float, float]
    size: tuple[float, float]
    n_steps: int
    n_own: int = 0
    computed_for: Mapping[int, int] = {}
    is_cut: bool = False
    shares_cores: bool = False


def find_slow(
    paces: Sequence[Pace], in_loading: Mapping[int, float], timed: Mapping[int, float]
) -> list[dict[str, Any]]:
    """Return ``slow_ranks`` of a result.

    Parameters
    ----------
    paces : sequence of Pace
    in_loading : mapping of int to float
        The slowness of late readers; NaN if their files differ.
    timed : mapping of int to float
        The slowness in the timing for a deal. No messages disturb it, so it counts unless the rounds were far slower.
        They must confirm a mild one, except that of a spare.
    """
    taken_over: Counter[int] = Counter()
    for pace in paces:
        taken_over.update(pace.computed_for)
    with_rows = {pace.rank: pace for pace in paces if pace.size[0]}
    slow = _in_rounds(list(with_rows.values()), in_loading, taken_over)
    for rank, slowness in timed.items():
        is_sure = slowness >= MIN_SLOWNESS_BY_CHANCE or rank in slow or rank not in with_rows
        has_become_slower = rank in slow and MAX_DISTURBANCE * slowness < slow[rank][0] < math.inf
        if slowness >= MIN_SLOWNESS and is_sure and not has_become_slower:
            slow[rank] = slowness, False
    return [
        {
            "rank": pace.rank,
            "host": pace.host,
            "slowness": round(slow[pace.rank][0], 2) if slow[pace.rank][0] < math.inf else None,
            "at_least": slow[pace.rank][1],
            "pieces_by_others": taken_over[pace.rank] if pace.n_own else None,
        }
        for pace in paces
        if pace.rank in slow
    ]


def _in_rounds(
    paces: Sequence[Pace], in_loading: Mapping[int, float], taken_over: Counter[int]
) -> dict[int, tuple[float, bool]]:
    """Return the slowness of the ranks that were slow in the rounds, and whether it is only a lower bound."""
    if len(paces) < 2:
        return {}
    usual_s, n_steps = _usual_seconds(paces), _upper_quartile(np.array([pace.n_steps for pace in paces], float))
    times = np.array([_relative_time(pace, usual_s, pace.rank in in_loading) for pace in paces])
    sizes = np.array([pace.size for pace in paces]).clip(1.0)
    work_s = middle(_work_s(pace) for pace in paces if pace.n_steps > n_steps / 2) if n_steps >= MIN_TIMED else 0.0
    found, n_equal = {}, math.ceil(sum(pace.n_own for pace in paces) / len(paces))
    for pace, time, size in zip(paces, times, sizes, strict=True):
        # Work takes longer with more data, but at most in proportion.
        larger = np.fmax.reduce(size / sizes, axis=1)
        least = _upper_quartile(time / times / larger.clip(min=1.0))
        most = _upper_quartile(time / times / larger.clip(max=1.0))
        if pace.n_own:
            n_missed = taken_over[pace.rank] - sum(pace.computed_for.values())  # equal ranks help each other
            n_missed -= max(pace.n_own - n_equal, 0) * pace.n_steps  # a deal may have given it too many
            missed, min_missed = n_missed / max(pace.n_own * n_steps, 1), MIN_TAKEN_OVER
        else:
            missed, min_missed = 1.0 - pace.n_steps / max(n_steps, 1), MIN_UNFINISHED
        is_brief = 0.0 < pace.n_own * sum(usual_s.values()) < CHANCE_S
        limit = MIN_SLOWNESS_BY_CHANCE if pace.shares_cores or is_brief else MIN_SLOWNESS
        if least >= limit and (least - 1.0) * work_s >= MIN_COST_S:
            found[pace.rank] = least, pace.is_cut or most > EQUAL_SIZES * least
        elif math.isnan(in_loading.get(pace.rank, 0.0)):
            continue
        elif math.isnan(time) and pace.rank in in_loading:
            found[pace.rank] = in_loading[pace.rank], False
        elif missed >= min_missed and missed * work_s >= MIN_COST_S and _upper_quartile(larger) < MIN_SLOWNESS:
            found[pace.rank] = math.inf, False
    return found


def middle(values: Iterable[float]) -> float:
    """Return the lower median."""
    ordered = sorted(values)
    return ordered[(len(ordered) - 1) // 2]


def _work_s(pace: Pace) -> float:
    """Return about the time of all own pieces or gradients of a rank."""
    return sum(pace.seconds.values()) / max(len(pace.seconds), 1) * max(pace.n_own, 1) * pace.n_steps


def _usual_seconds(paces: Sequence[Pace]) -> dict[float, float]:
    """Return the lower quartile of the times of each work that most ranks have timed. Sums differ widely in cost."""
    samples, n_timed = defaultdict(list), sum(bool(pace.seconds) for pace in paces)
    for pace in paces:
        for work, seconds in pace.seconds.items():
            samples[work].append(seconds)
    return {work: sorted(times)[(len(times) - 1) // 4] for work, times in samples.items() if len(times) > n_timed / 2}


def _relative_time(pace: Pace, usual_s: Mapping[float, float], was_bypassed: bool) -> float:
    """Return the median of a rank's times over the usual ones; NaN if it has too few."""
    ratios = [seconds / usual_s[work] for work, seconds in pace.seconds.items() if seconds and usual_s.get(work)]
    n_needed = MIN_TIMED_AFTER_LOADING if was_bypassed else MIN_TIMED if pace.n_own else 1
    return middle(ratios) if len(ratios) >= n_needed else math.nan


def _upper_quartile(values: NDArray[np.float64]) -> float:
    """Return the upper quartile of the known values. It compares with a fast rank, as the median one may be slow."""
    known = np.sort(values[~np.isnan(values)])
    return float(known[-1 - (len(known) - 1) // 4]) if len(known) else math.nan


def slow_text(result: Mapping[str, Any]) -> str:
    """Return the sentence that names the slow hosts of a recorded result, the worst first; empty if there are none."""
    hosts = defaultdict(list)
    for one in sorted(result.get("slow_ranks", ()), key=lambda one: -(one["slowness"] or math.inf)):
        hosts[one["host"]].append(one)
    groups, named = list(hosts.values()), []
    for group in groups[:MAX_NAMED]:
        ranks = ranks_text(sorted(one["rank"] for one in group)) if len(group) <= MAX_NAMED else f"{len(group)} ranks"
        named.append((f"{ranks} on {group[0]['host']}", group))
    if rest := groups[MAX_NAMED:]:
        named.append((f"{len(rest)} more host{'s' * (len(rest) > 1)}", [one for group in rest for one in group]))
    text = ", ".join(f"{name} ({_facts(group, bool(result.get('failed_ranks')))})" for name, group in named)
    return text and f"Slow{' since the run was resumed' * bool(result.get('resumed_from'))}: {text}."


def _facts(ranks: Sequence[Mapping[str, Any]], lacks_counts: bool) -> str:
    """Return the slowness of some ranks, and the pieces that others computed for them."""
    known = sorted(one["slowness"] for one in ranks if one["slowness"] is not None)
    states = ["late"] if len(known) < len(ranks) else []
    if known:
        factors = " to ".join(dict.fromkeys(f"{factor:.1f}" for factor in (known[0], known[-1])))
        states.append(f"{'at least ' * any(one['at_least'] for one in ranks)}{factors} times as slow")
    text = " or ".join(states)
    if n_pieces := sum(one["pieces_by_others"] or 0 for one in ranks):
        text += (
            f"; others computed {'at least ' * lacks_counts}{n_pieces:,} of {'their' if ranks[1:] else 'its'} pieces"
        )
    return text


def mean_gradient_s(row: Mapping[str, float], n_pieces: int | None = None) -> float:
    """Return the mean seconds of a rank's gradient; NaN if it has finished none.

    Parameters
    ----------
    row : mapping
        The rank's row of ``ranks.csv``.
    n_pieces : int, optional
        Shards of a whole gradient, for methods whose ranks also compute shards of others.

    Examples
    --------
    >>> row = {"compute_s": 6.0, "gradients": 2.0, "late_gradients": 1.0, "shard_gradients": 12.0}
    >>> mean_gradient_s(row), mean_gradient_s(row, n_pieces=7)
    (2.0, 3.5)
    """
    n_finished = row.get("gradients", 0.0) + row.get("partial_gradients", 0.0)
    if n_pieces is not None:
        n_gradients = row.get("shard_passes", row.get("shard_gradients", 0.0)) / n_pieces
    else:
        n_gradients = n_finished + row.get("late_gradients", 0.0) if n_finished else 0.0
    return row["compute_s"] / n_gradients if n_gradients else math.nan
