"""The shell code that waits for a launcher, and takes the exit code of a run from its files.

A launcher may hang beside a frozen node, and srun reports every abort as SIGKILL. The code is for any POSIX shell.
"""

from goco_mpi.errors import POOR_RESULT, STOPPED

GRACE_S = 20
"""Seconds that a launcher may outlive its run. With ULFM, healthy ranks may need 15 s."""
KILL_S = 3
"""Seconds from SIGTERM, after which a launcher ends the ranks that it can reach, to SIGKILL."""
LOOK_S = 2
"""Seconds between two looks at the files of a run, as other users share the file system."""
WITH_RESULT = f"[0{STOPPED}{POOR_RESULT}]"
"""The pattern of the exit codes of a run that no rank or node has ended by its failure."""

# Pauses are counted, and not read from a clock, as the job may be suspended as a whole.
SUPERVISE = f"""\
has_result() {{ # whether this launch has written its final record
    [ ! -e "$out.status/job" ] && [ ! -e "$out/.status/job" ] && [ -e "$out/run.json" ] &&
        [ "$(cksum <"$out/run.json")" != "$earlier" ] && ! grep -q '"provisional": true' <"$out/run.json"
}}

out='' stopped='' run='' absent='' unfinished=''
supervise() {{ # supervise COMMAND...: launch the run in $out, and return the exit code that its files show
    # $out.ended is written before an abort: the exit code, then RANK HOST of each unresponsive rank.
    if grep -qsvE '^[0-9]+( .*)?$' -- "$out.ended"; then
        echo "goco: $out.ended was not written by goco, which needs that name. Move it away." >&2
        return 2
    fi
    rm -f -- "$out.ended" || return
    earlier=$(cksum 2>/dev/null <"$out/run.json") pauses=0 over_s=0
    if [ -n "$stopped" ]; then
        echo "goco: the run in $out is not started, as the job was stopped." >&2
        unfinished=signal
        return {STOPPED}
    fi
    [ -z "$absent" ] || {{ echo "goco: the next run is not started, as a node was unresponsive." >&2; return 1; }}
    "$@" &
    run=$!
    [ -z "$stopped" ] || stop # the signal came before the process was known
    while kill -0 "$run" 2>/dev/null && [ "$over_s" -le {GRACE_S} ]; do
        sleep 0.2
        pauses=$((pauses + 1))
        [ $((pauses % {5 * LOOK_S})) -eq 0 ] || continue
        if [ -e "$out.ended" ] || has_result; then over_s=$((over_s + {LOOK_S})); else over_s=0; fi
    done
    if kill "$run" 2>/dev/null; then
        echo "goco: the run has been over for {GRACE_S} s. Ending its launcher." >&2
        sleep {KILL_S}
        kill -KILL "$run" 2>/dev/null
        code=137
    else
        wait "$run"
        code=$?
    fi
    run=''
    ls -- "$(dirname -- "$out")" "$out" >/dev/null 2>&1 # NFS then shows new files
    [ "$(cksum 2>/dev/null <"$out/run.json")" = "$earlier" ] ||
        unfinished=$(sed -nE 's/^    "stopped_by": "(signal|stop_file|scheduler)".*/\\1/p' <"$out/run.json")
    [ "$unfinished" != stop_file ] || unfinished=${{stopped:+signal}} # the file of a user ends only its own run
    if [ -s "$out.ended" ]; then
        {{ read -r code; absent=$(cut -d' ' -f2); }} <"$out.ended"
    elif [ "$code" -ne 1 ] && [ "$code" -ne 2 ] && has_result; then
        recorded=$(sed -nE 's/^    "exit_code": ([0-9]+).*/\\1/p' <"$out/run.json")
        code=${{recorded:-$code}}
    fi
    return "$code"
}}
"""
"""Reads ``out`` and ``stopped``, and calls ``stop``, which passes a signal on.

Sets ``run`` to the launcher's process, and ``absent`` to the frozen ranks' hosts.

``unfinished`` is ``signal`` or ``scheduler`` if that has stopped a run, or kept it from starting. No run follows then.
"""

STUDY = f"""\
skipped=0
go_on() {{ # go_on CODE: a biased or slow method is a result, and the stop file ends only its own run
    code=$1
    [ "$code" -ne {POOR_RESULT} ] || return 0
    [ "$code$unfinished" = {STOPPED} ] || return "$code"
    skipped={STOPPED}
}}
"""
"""Judges each run of a sweep or a series. If all of them return 0, ``skipped`` is the exit code of the job."""
