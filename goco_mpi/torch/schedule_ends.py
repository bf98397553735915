"""Read from a schedule of PyTorch how many steps it has made, and for how many it was planned."""

from typing import Any

from torch.optim import lr_scheduler


def steps_of(schedule: Any) -> int:
    """Return the number of steps that a schedule has made."""
    if isinstance(schedule, lr_scheduler.ChainedScheduler):
        return steps_of(schedule._schedulers[0])
    return int(getattr(schedule, "last_epoch", 0))


def stated_end(schedule: Any) -> int | None:
    """Return the planned number of steps, if the schedule has it among its attributes."""
    if isinstance(schedule, lr_scheduler.SequentialLR):
        last = stated_end(schedule._schedulers[-1])
        return None if last is None else last + max(schedule._milestones, default=0)
    if isinstance(schedule, lr_scheduler.ChainedScheduler):
        return max(filter(None, map(stated_end, schedule._schedulers)), default=None)
    ends = (getattr(schedule, name, None) for name in ("total_steps", "T_max", "total_iters"))
    return next((int(end) for end in ends if isinstance(end, int | float)), None)


def ends_at(schedule: Any, n_steps: int) -> bool:
    """Return whether a schedule ends after so many steps. A ``LambdaLR`` ends where its factor stops to fall."""
    if not isinstance(schedule, lr_scheduler.LambdaLR):
        return stated_end(schedule) == n_steps
    before, last, after = (_factor(schedule, step) for step in range(n_steps - 1, n_steps + 2))
    return before > last >= 0.0 and not 0.0 <= after < last


def _factor(schedule: Any, step: int) -> float:
    try:
        return float(schedule.lr_lambdas[0](step))
    except Exception:  # the function may refuse steps beyond its end
        return float("nan")
