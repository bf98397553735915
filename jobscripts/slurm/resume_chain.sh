#!/bin/bash
# goco jobscript slurm experiments/resume_chain.toml --nodes 4 --prologue site.sh --chain 5 --requeue --time 01:00:00
#SBATCH --job-name=resume_chain
#SBATCH --nodes=4
#SBATCH --ntasks-per-node=1
#SBATCH --exclusive
#SBATCH --no-kill
#SBATCH --mem=0
#SBATCH --time=01:00:00
#SBATCH --signal=B:USR1@120
#SBATCH --array=1-5%1
#SBATCH --output=%x-%A_%a.out
#SBATCH --open-mode=append
#SBATCH --requeue

cd "${SLURM_SUBMIT_DIR:?}" || exit
cores=$(tr , '\n' <<<"$SLURM_JOB_CPUS_PER_NODE" | cut -d'(' -f1 | sort -n | head -n 1)
export OMP_NUM_THREADS="$cores" # of each rank
export MV2_ENABLE_AFFINITY=0 MVP_ENABLE_AFFINITY=0 # MVAPICH would bind each rank to one core, and allow no threads
[ -r ./site.sh ] || { echo ./site.sh "is missing in $PWD (modules and environment)." >&2; exit 2; }
# shellcheck source=/dev/null
. ./site.sh
# The other ranks go on if a node is marked as down.
export SLURM_NO_KILL=set
set -u

# shellcheck disable=SC2317,SC2329 # it is called on other nodes
has_lost_node() { [ "$(squeue -h -j "${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID" -o %D)" -lt "$n_nodes" ]; } 2>/dev/null

# With --no-kill, a job stays until its time limit if it loses the node of this script, or a node while MPI starts.
# shellcheck disable=SC2317,SC2329 # it is called on other nodes
guard() { # guard OUT...: end a job that has lost a node, once no run renews its claim
    trap '' USR1
    local last='' now looks=1
    until [ $((looks % 7)) -eq 0 ] && has_lost_node; do
        sleep 10
        now=$(for dir; do [ -e "$dir.ended" ] || cat "$(realpath -m -- "$dir")"{,/}.status/claim; done 2>/dev/null)
        if [ "$now" = "$last" ]; then looks=$((looks + 1)); else last=$now looks=1; fi
    done
    grep -qsx 0 -- "${!#}.ended" || { [ "${SLURM_RESTART_COUNT:-0}" -lt 5 ] && scontrol requeue "${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID"; }
    scancel --state=RUNNING "${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID"
}
n_nodes=${SLURM_JOB_NUM_NODES:-4}
export SLURM_OVERLAP=1 # the guards share their cores with the ranks
srun --job-name=guard --mpi=none --nodes=2 --ntasks=2 --ntasks-per-node=1 --mem=0 --gres=none --kill-on-bad-exit=0 \
    bash -c "n_nodes=$n_nodes; $(declare -f has_lost_node guard)"'; guard "$@"' - runs/resume_chain &>/dev/null &

launch() { # launch RANKS COMMAND...: start the ranks; replaces this shell
    local ranks=$1
    shift
    exec srun ${protocol:+"--mpi=$protocol"} --nodes="$ranks" --ntasks="$ranks" --ntasks-per-node=1 \
        --cpus-per-task="$cores" --kill-on-bad-exit=1 "$@"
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
    earlier=$(cksum 2>/dev/null <"$out/run.json") pauses=0 over_s=0
    [ -z "$stopped" ] || return 0
    [ -z "$absent" ] || { echo "goco: the next run is not started, as a node was frozen." >&2; return 1; }
    "$@" &
    run=$!
    while kill -0 "$run" 2>/dev/null && [ "$over_s" -le 20 ]; do
        sleep 0.2
        pauses=$((pauses + 1))
        [ $((pauses % 10)) -eq 0 ] || continue
        if [ -e "$out.ended" ] || has_result; then over_s=$((over_s + 2)); else over_s=0; fi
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
    if info=$(launch 4 goco info 2>&1); then
        printf '%s\n' "$info" "     srun --mpi  ${protocol:-default}"
        break
    fi
    protocol='' # if none works, the run prints the reason
done

train 4 experiments/resume_chain.toml runs/resume_chain
code=$?
# Requeue an unfinished run if a node was lost, or if a rank failed (code above 2) after a checkpoint.
saved=$(ls -- "$out"{,/}.checkpoints/*/complete.json 2>/dev/null)
if [[ -z $stopped && (($code -ne 0 && -n $absent$(has_lost_node && echo yes)) || ($code -gt 2 && -n $saved)) ]]; then
    trap '' TERM # Slurm sends it to a requeued job
    [ "${SLURM_RESTART_COUNT:-0}" -lt 5 ] && scontrol requeue "${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID"
fi
# Keep the next jobs off the frozen nodes. Slurm changes only jobs that wait.
if [ -n "$absent" ] && next=$(squeue -hr -j "$SLURM_ARRAY_JOB_ID" -t PD,CG -o %i | paste -sd,) && [ -n "$next" ]; then
    frozen=$(sinfo -ahN -n "$SLURM_JOB_NODELIST" -o '%N %n' | while read -r node host; do
        cut -d. -f1 <<<"$absent" | grep -qxF -e "${node%%.*}" -e "${host%%.*}" && echo "$node"
    done)
    nodes=$(scontrol show hostnames "$(squeue -h -j "$SLURM_ARRAY_JOB_ID" -o %x | paste -sd,),$frozen" | sort -u)
    others=$(sinfo -hN -p "$SLURM_JOB_PARTITION" -o %N | grep -cvxF -e "$nodes")
    if [ -n "$frozen" ] && [ "$others" -ge "$SLURM_JOB_NUM_NODES" ]; then
        scontrol update JobId="$next" ExcNodeList="$(paste -sd, <<<"$nodes")"
    else
        echo "goco: the frozen nodes are not excluded: Slurm does not know their names, or has too few others." >&2
    fi
fi
exit "$code"
