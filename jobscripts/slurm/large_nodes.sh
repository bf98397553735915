#!/bin/bash
# goco jobscript slurm experiments/large_nodes.toml --nodes 4 --prologue site.sh --ranks-per-node 2 --time 00:30:00
#SBATCH --job-name=large_nodes
#SBATCH --nodes=4
#SBATCH --ntasks-per-node=2
#SBATCH --exclusive
#SBATCH --mem=0
#SBATCH --time=00:30:00
#SBATCH --signal=B:USR1@120
#SBATCH --output=%x-%j.out
#SBATCH --open-mode=append
#SBATCH --no-requeue

cd "${SLURM_SUBMIT_DIR:?}" || exit
cores=$(tr , '\n' <<<"$SLURM_JOB_CPUS_PER_NODE" | cut -d'(' -f1 | sort -n | head -n 1)
cores=$((cores > 2 ? cores / 2 : 1))
export OMP_NUM_THREADS="$cores" # of each rank
export MV2_ENABLE_AFFINITY=0 MVP_ENABLE_AFFINITY=0 # MVAPICH would bind each rank to one core, and allow no threads
[ -r ./site.sh ] || { echo ./site.sh "is missing in $PWD (modules and environment)." >&2; exit 2; }
# shellcheck source=/dev/null
. ./site.sh
set -u

launch() { # launch RANKS COMMAND...: start the ranks; replaces this shell
    local ranks=$1
    shift
    exec srun ${protocol:+"--mpi=$protocol"} --nodes=$((ranks / 2)) --ntasks="$ranks" --ntasks-per-node=2 \
        --cpus-per-task="$cores" --distribution=block:block --cpu-bind="${SLURM_CPU_BIND:-cores}" --kill-on-bad-exit=1 "$@"
}

echo "date      $(date -u +%Y-%m-%dT%H:%M:%SZ)"
echo "host      $(hostname)"
echo "job       $SLURM_JOB_ID, restarted ${SLURM_RESTART_COUNT:-0} times"
echo "revision  $(git describe --always --dirty 2>/dev/null || echo none)"
echo "threads   $OMP_NUM_THREADS"

has_result() { # whether this launch has written its final record
    [ ! -e "$out.status/job" ] && [ ! -e "$out/.status/job" ] && [ -e "$out/run.json" ] &&
        [ "$(cksum <"$out/run.json")" != "$earlier" ] && ! grep -q '"provisional": true' <"$out/run.json"
}

out='' stopped='' run='' absent=''
supervise() { # supervise COMMAND...: launch the run in $out, and return the exit code that its files show
    rm -f -- "$out.ended" || return # written before an abort: the exit code, then RANK HOST of each frozen rank
    earlier=$(cksum 2>/dev/null <"$out/run.json") pauses=0
    [ -z "$stopped" ] || return 0
    [ -z "$absent" ] || { echo "goco: the next run is not started, as a node was frozen." >&2; return 1; }
    "$@" &
    run=$!
    while kill -0 "$run" 2>/dev/null && [ "$pauses" -lt 100 ]; do
        sleep 0.2
        if [ -e "$out.ended" ] || has_result; then pauses=$((pauses + 1)); else pauses=0; fi
    done
    if kill "$run" 2>/dev/null; then
        echo "goco: the run has been over for 20 s. Ending its launcher." >&2
        sleep 3
        kill -KILL "$run" 2>/dev/null
        code=137
    else
        wait "$run"
        code=$?
    fi
    run=''
    ls -- "$(dirname -- "$out")" "$out" >/dev/null 2>&1 # NFS then shows new files
    if [ -s "$out.ended" ]; then
        { read -r code; absent=$(cut -d' ' -f2); } <"$out.ended"
    elif [ "$code" -gt 2 ] && has_result; then
        grep -q '"problem": null' <"$out/run.json"
        code=$?
    fi
    return "$code"
}

# A signal (before the time limit, or from a user) stops the run, which writes a checkpoint.
# Only this shell receives it; srun passes it on to all ranks.
trap 'stopped=yes; [ -z "$run" ] || kill -USR1 "$run"' USR1 TERM

train() { # train RANKS EXPERIMENT OUT [ARGUMENT...]: start a run, or resume it
    local ranks=$1 experiment=$2
    out=$3
    shift 3
    mkdir -p "$(dirname "$out")"
    supervise launch "$ranks" goco run "$experiment" --out "$out" --ranks "$ranks" --resume "$@"
}

# srun uses the protocol that the site has chosen, unless the MPI library only starts with another one.
for protocol in '' pmi2 pmix; do
    if info=$(launch 8 goco info 2>&1); then
        printf '%s\n' "$info" "     srun --mpi  ${protocol:-default}"
        break
    fi
    protocol='' # if none works, the run prints the reason
done

train 8 experiments/large_nodes.toml runs/large_nodes
