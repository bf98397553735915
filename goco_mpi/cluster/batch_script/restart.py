"""The shell code of ``--requeue``, which puts a job with an unfinished run back into the queue.

A job that the scheduler has stopped starts again as long as it makes progress. A job that has failed starts again
`MAX_RESTARTS` times. Divergence, a poor result and invalid input are not requeued, as they would recur.

The signal before the time limit is the one with which a user stops a job. Only the remaining time tells them apart.
"""

from goco_mpi.cluster.batch_script.job import MARGIN_S, Job, Scheduler
from goco_mpi.cluster.batch_script.supervise import WITH_RESULT
from goco_mpi.errors import POOR_RESULT, STOPPED

LAST_S = MARGIN_S + 70
"""A signal in the last so many seconds of a job comes from the scheduler, which may send it a minute early."""


def before_runs(outs: str) -> str:
    """Render the count of the rounds that earlier jobs have done, given the run directories."""
    return f"""\
outs=({outs})
rounds_done() {{ # by all ranks in all runs
    cat -- "${{outs[@]/%//run.json}}" 2>/dev/null |
        awk '/^    "rounds": \\[/, /\\]/ {{ sum += $1 }} END {{ print sum + 0 }}'
}}
rounds_before=$(rounds_done)
"""


def after_runs(job: Job, scheduler: Scheduler) -> str:
    """Render the restart. It reads the exit code of the last run from ``code``."""
    return f"""\
# A run that the scheduler has stopped starts again while it makes progress. One that a user has stopped does not.
timed_out='' preempted=''
was_cut_short() {{ # a rank was killed, or the run has stopped
    [[ $code -gt {POOR_RESULT} || ($code -eq {STOPPED} && -n $unfinished) ]]
}}
if [ -z "$cancelled" ] && was_cut_short; then
    {_lines(scheduler.read_end(job))}
    if [[ $unfinished = scheduler || $((ends_at - $(date +%s))) -le {LAST_S} ]]; then timed_out=yes; fi
fi
{_has_failed(job, scheduler)}\
if [[ -n $timed_out$preempted && $(rounds_done) -gt $rounds_before ]]; then
    {_lines(scheduler.resume(job))}
{_after_failure(job, scheduler)}\
elif [ -n "$timed_out" ]; then
    echo "goco: the job has reached its time limit without progress, and does not start again. Raise --time." >&2
fi"""


def _has_failed(job: Job, scheduler: Scheduler) -> str:
    if scheduler.requeue is None:
        return ""
    lost = "$absent$(has_lost_node && echo yes)" if scheduler.guard and job.nodes > 1 else "$absent"
    return f"""\
has_failed() {{ # whether the run has lost a node, or a rank (code above {POOR_RESULT}) after a checkpoint
    saved=$(ls -- "$out"{{,/}}.checkpoints/*/complete.json 2>/dev/null)
    [[ -z $stopped && (($code != {WITH_RESULT} && -n {lost}) || ($code -gt {POOR_RESULT} && -n $saved)) ]]
}}
"""


def _after_failure(job: Job, scheduler: Scheduler) -> str:
    if scheduler.requeue is None:
        return ""
    return f"""\
elif [ -n "$preempted" ] || has_failed; then
    {_lines(scheduler.requeue(job))}
"""


def _lines(lines: list[str]) -> str:
    return "\n    ".join(lines)
