"""Choose the time limit for a silent rank in each phase of a run, from ``[stop]`` and the environment."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace

from goco_mpi.config.schema import StopConfig
from goco_mpi.mpi.membership.presence import answers
from goco_mpi.mpi.membership.waiting import Patience, user_patience
from goco_mpi.mpi.stop.stop_requests import StopRequests


def in_loading(stop: StopConfig, requests: StopRequests | None) -> Patience:
    """Return the patience before the rounds, where every rank is needed. A request to stop ends it soon."""
    if not answers.are_possible:
        return in_rounds(stop, requests)
    limit = user_patience(option="stop.sum_wait_s")
    if stop.sum_wait_s is not None and stop.sum_wait_s < limit.limit_s:
        limit = Patience(stop.sum_wait_s, "stop.sum_wait_s")
    return replace(limit, is_stopped=_is_stopped(requests))


def in_rounds(stop: StopConfig, requests: StopRequests | None) -> Patience:
    """Return the patience of a round that cannot go on without a rank, which may be in a long callback."""
    return replace(user_patience(), is_stopped=_is_stopped(requests), stop_limit_s=at_end(stop).limit_s)


def at_end(stop: StopConfig) -> Patience:
    """Return the patience after the last round. The environment only replaces the default of the key."""
    if stop.shutdown_s == StopConfig().shutdown_s:
        return user_patience(stop.shutdown_s, "stop.shutdown_s")
    return Patience(stop.shutdown_s, "stop.shutdown_s")


def in_evaluation(stop: StopConfig) -> Patience:
    """Return the patience after the first meeting. Without a thread that answers, a rank may be silent for long."""
    return at_end(stop) if answers.are_possible else user_patience()


def _is_stopped(requests: StopRequests | None) -> Callable[[], bool]:
    return lambda: requests is not None and requests.pending(time.perf_counter()) is not None
