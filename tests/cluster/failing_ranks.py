"""Run goco with ranks that fail or freeze: failing_ranks.py '{"3": ["round", 120]}' run EXPERIMENT.toml ...

Each of these ranks kills itself by SIGKILL. With ["round", t] it does so before it begins round t or a later one.
With ["job's round", t] it does so when any rank is that far: a short run may end before a late rank reaches round t.
With ["send", t] it does so when it has all neighbours' vectors of round t, before it sends its own, for methods whose
ranks all wait for each other. With ["freeze", t] it freezes for 5 s instead. With ["stop", t] it receives SIGTERM
in round t, and fails when it has stopped the run. With ["last message"] it fails before it sends that, when all ranks
have left their rounds. With ["late end"] it freezes after its last collective call, before it prints the result.
With ["full disk"] it cannot write the record, and is late in the same way. Otherwise it fails in its
"evaluation", or at one of MOMENTS.
"""

import contextlib
import importlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any

FROZEN_S = 5

MOMENTS = {
    "setup": ("goco_mpi.run.gossip.gossip_engine", "largest_curvature"),
    "gather": ("goco_mpi.run.evaluate", "history"),
    "write": ("goco_mpi.record.run_directory", "write_run"),
}


def _fail() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def _freeze() -> None:
    subprocess.Popen(["sh", "-c", f"sleep {FROZEN_S}; kill -CONT {os.getpid()}"])
    os.kill(os.getpid(), signal.SIGSTOP)


def _refuse_to_write(*arguments: Any) -> None:
    from goco_mpi.errors import RunError

    raise RunError("The disk is full.")


def _before(path: str, name: str, action: Callable[..., None]) -> None:
    """Call ``action`` before every call of a function or method."""
    try:
        owner: Any = importlib.import_module(path)
    except ModuleNotFoundError:
        module, _, cls = path.rpartition(".")
        owner = getattr(importlib.import_module(module), cls)
    wrapped = getattr(owner, name)

    def call(*arguments: Any, **options: Any) -> Any:
        action(*arguments)
        return wrapped(*arguments, **options)

    setattr(owner, name, call)


def _in_round(first_round: int, action: Callable[[], None]) -> None:
    """Call ``action`` once, before this rank begins a round or a later one."""
    done: list[bool] = []

    def check(conditions: object, rank: Any) -> None:
        if rank.round >= first_round and not done:
            done.append(True)
            action()

    _before("goco_mpi.run.stop_conditions.StopConditions", "after_round", check)


def _fail_in_round_of_job(failing: int, first_round: int) -> None:
    """Let the first rank that reaches a round tell another one to fail. Collective."""
    from mpi4py import MPI

    signal.signal(signal.SIGALRM, lambda *arguments: _fail())
    pid = MPI.COMM_WORLD.bcast(os.getpid(), failing)

    def tell() -> None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGALRM)

    _in_round(first_round, tell)


def _fail_before_last_message(failing: int) -> None:
    """Let a rank fail when no other one can take a further step with new weights. Collective."""
    from mpi4py import MPI

    comm = MPI.COMM_WORLD.Dup()

    def leave_rounds(*arguments: Any) -> None:
        if comm.rank == failing:
            for _ in range(comm.size - 1):
                comm.recv()
            _fail()
        comm.send(None, failing)

    _before("goco_mpi.run.gossip.gossip_transport.GossipTransport", "close", leave_rounds)


def _fail_before_sending(first_round: int) -> None:
    transports: list[Any] = []

    def check(exchange: Any, round_: int, step: int) -> None:
        if round_ == first_round:
            exchange._round = round_  # from now on the exchange takes in the vectors of this round
            exchange._take_in_postponed()
            while any(neighbor.receive.delivered_round < round_ for neighbor in exchange.neighbors):
                transports[0].progress(time.perf_counter() + 1.0)
            _fail()

    _before(
        "goco_mpi.run.gossip.gossip_transport.GossipTransport", "attach", lambda one, exchange: transports.append(one)
    )
    _before("goco_mpi.core.exchange.gossip_exchange.GossipExchange", "start_send", check)


def schedule(moment: str, round_: int | None = None) -> None:
    """Let this process fail or freeze at a moment."""
    if moment in ("round", "freeze"):
        _in_round(round_ or 0, _fail if moment == "round" else _freeze)
    elif moment == "stop":
        _in_round(round_ or 0, lambda: signal.raise_signal(signal.SIGTERM))
        schedule("evaluation")
    elif moment == "late end":
        _before("goco_mpi.cli.progress.Progress", "__exit__", lambda *arguments: _freeze())
    elif moment == "full disk":
        _before(*MOMENTS["write"], _refuse_to_write)
        schedule("late end")
    elif moment == "evaluation":
        for engine in ("gossip.gossip_engine.GossipEngine", "sums.sum_engine.SumEngine"):
            _before(f"goco_mpi.run.{engine}", "evaluate_run", lambda *arguments: _fail())
    elif moment == "send":
        _fail_before_sending(round_ or 0)
    else:
        _before(*MOMENTS[moment], lambda *arguments: _fail())


if __name__ == "__main__":
    from goco_mpi.cli.main import main
    from goco_mpi.mpi.process.start import (
        LAUNCH,  # first, as it sets the number of BLAS threads before numpy is imported
    )

    for failing, (moment, *details) in json.loads(sys.argv[1]).items():
        if moment == "job's round":
            _fail_in_round_of_job(int(failing), *details)
        elif moment == "last message":
            _fail_before_last_message(int(failing))
        elif int(failing) == LAUNCH.rank:
            schedule(moment, *details)
    sys.exit(main(sys.argv[2:]))
