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
unset OMP_NUM_THREADS # each rank counts the cores of its node
export MV2_ENABLE_AFFINITY=0 MVP_ENABLE_AFFINITY=0 # MVAPICH would bind each rank to one core, and allow no threads
[ -r ./site.sh ] || { echo ./site.sh "is missing in $PWD (modules and environment)." >&2; exit 2; }
# shellcheck source=/dev/null
. ./site.sh
set +e +o pipefail # this script handles its errors itself
export GOCO_RANKS_PER_NODE=1 # goco reports ranks that are placed otherwise
export SLURM_EXPORT_ENV=ALL # after sbatch --export=NONE, the ranks would get no variables
export SLURM_NO_KILL=set # the other ranks go on if a node is marked as down
# Restarts after the scheduler has stopped the job do not count as failures.
failures=$((${SLURM_RESTART_COUNT:-0} - $(cat -- runs/resume_chain.restarts 2>/dev/null | grep -cx "$SLURM_JOB_ID")))
set -u

# The scheduler of another node, or a container, may set a number of threads. Only that of this script counts.
goco=(env -u OMP_NUM_THREADS ${OMP_NUM_THREADS:+"OMP_NUM_THREADS=$OMP_NUM_THREADS"} goco)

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
    grep -qsx "[034]" -- "${!#}.ended" || { [ "$failures" -lt 5 ] && scontrol requeue "${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID"; }
    scancel --state=RUNNING "${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID"
}
n_nodes=${SLURM_JOB_NUM_NODES:-4}
export SLURM_OVERLAP=1 # the guards share their cores with the ranks
srun --job-name=guard --mpi=none --nodes=2 --ntasks=2 --ntasks-per-node=1 --mem=0 --gres=none --kill-on-bad-exit=0 \
    bash -c "n_nodes=$n_nodes failures=$failures; $(declare -f has_lost_node guard)"'; guard "$@"' - runs/resume_chain &>/dev/null &

unset SLURM_EXACT; export SLURM_WHOLE=1 SLURM_CPU_BIND=none # each task may use all cores of its node
cores=(--distribution=block)

prepare_mpiexec() {
    # Open MPI and Intel MPI would fill the first node with ranks. They and Cray's PALS would bind each rank.
    export OMPI_MCA_rmaps_base_mapping_policy=ppr:1:node OMPI_MCA_hwloc_base_binding_policy=none
    export PRTE_MCA_rmaps_default_mapping_policy=ppr:1:node PRTE_MCA_hwloc_default_binding_policy=none
    export I_MPI_PERHOST=1 I_MPI_JOB_RESPECT_PROCESS_PLACEMENT=0 I_MPI_PIN=0
    export PALS_PPN=1 PALS_CPU_BIND=none HYDRA_BINDING=none
    unset SLURM_EXACT; export SLURM_WHOLE=1 SLURM_CPU_BIND=none # each task may use all cores of its node
    options=()
    # Open MPI may start its daemons by ssh, which drops all variables. Version 4 then does not even find them.
    names=$(compgen -e | grep -vxE '_|SHLVL|HOST|HOSTNAME|(OMPI|PMIX|PRTE_MCA|SLURM|SLURMD)_.*')
    list=$(ompi_info --parsable --param mca base --level 9 2>/dev/null | sed -n 's/.*_env_list:value://p' | tr -d '"')
    IFS=';' read -ra entries <<<"${OMPI_MCA_mca_base_env_list:-${list:-PATH}}"
    if [[ $(mpiexec --version 2>&1) = *'(Open MPI) '[5-9]* ]]; then
        for name in $names "${entries[@]}"; do options+=(-x "$name"); done
        unset OMPI_MCA_mca_base_env_list
    else
        for name in $names; do
            if [[ ${!name} = *=* ]]; then entries+=("$name=${!name}"); else entries+=("$name"); fi
        done
        list=$(IFS=$'\x1f' && echo "${entries[*]}")
        export OMPI_MCA_mca_base_env_list=$list OMPI_MCA_mca_base_env_list_delimiter=$'\x1f'
    fi
    if orted=$(dirname "$(type -P mpiexec)")/orted && [ -x "$orted" ]; then
        export OMPI_MCA_orte_launch_agent="$orted" ${LD_LIBRARY_PATH:+"OMPI_MCA_plm_rsh_pass_libpath=$LD_LIBRARY_PATH"}
    fi
}

launch() { # launch RANKS COMMAND...: start the ranks; replaces this shell
    local ranks=$1
    shift
    if [ "$protocol" = mpiexec ]; then
        trap '' USR1 # some schedulers send it to mpiexec too; goco does not ignore it
        exec mpiexec ${options[@]+"${options[@]}"} -n "$ranks" "$@"
    fi
    exec srun ${protocol:+"--mpi=$protocol"} --nodes="$ranks" --ntasks="$ranks" --ntasks-per-node=1 \
        "${cores[@]}" --kill-on-bad-exit=1 "$@"
}

echo "date      $(date -u +%Y-%m-%dT%H:%M:%SZ)"
echo "host      $(hostname)"
echo "job       $SLURM_JOB_ID, restarted ${SLURM_RESTART_COUNT:-0} times"
echo "revision  $(git describe --always --dirty 2>/dev/null || echo none)"
echo "threads   ${OMP_NUM_THREADS:-all cores of each node}"

has_result() { # whether this launch has written its final record
    [ ! -e "$out.status/job" ] && [ ! -e "$out/.status/job" ] && [ -e "$out/run.json" ] &&
        [ "$(cksum <"$out/run.json")" != "$earlier" ] && ! grep -q '"provisional": true' <"$out/run.json"
}

out='' stopped='' run='' absent='' unfinished=''
supervise() { # supervise COMMAND...: launch the run in $out, and return the exit code that its files show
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
        return 3
    fi
    [ -z "$absent" ] || { echo "goco: the next run is not started, as a node was unresponsive." >&2; return 1; }
    "$@" &
    run=$!
    [ -z "$stopped" ] || stop # the signal came before the process was known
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
    [ "$(cksum 2>/dev/null <"$out/run.json")" = "$earlier" ] ||
        unfinished=$(sed -nE 's/^    "stopped_by": "(signal|stop_file|scheduler)".*/\1/p' <"$out/run.json")
    [ "$unfinished" != stop_file ] || unfinished=${stopped:+signal} # the file of a user ends only its own run
    if [ -s "$out.ended" ]; then
        { read -r code; absent=$(cut -d' ' -f2); } <"$out.ended"
    elif [ "$code" -ne 1 ] && [ "$code" -ne 2 ] && has_result; then
        recorded=$(sed -nE 's/^    "exit_code": ([0-9]+).*/\1/p' <"$out/run.json")
        code=${recorded:-$code}
    fi
    return "$code"
}

# A signal (before the time limit, or from a user) stops the run, which writes a checkpoint.
# srun passes it on to all ranks. Not every mpiexec does, so its ranks are stopped by a file.
# shellcheck disable=SC2317,SC2329 # the traps call it
stop() {
    stopped=yes
    [ -n "$run" ] || return 0
    if [ "$protocol" = mpiexec ]; then
        [ -s "$out.stop" ] || echo "$SLURM_JOB_ID, restarted ${SLURM_RESTART_COUNT:-0} times" >"$out.stop"
    else
        kill -USR1 "$run"
    fi
}
trap stop USR1
cancelled=''
trap 'cancelled=yes; stop' TERM INT

train() { # train RANKS EXPERIMENT OUT [ARGUMENT...]: start a run, or resume it
    local ranks=$1 experiment=$2
    out=$3
    shift 3
    mkdir -p "$(dirname "$out")"
    [ "$(wc -w 2>/dev/null <"$out.stop")" != 1 ] || rm "$out.stop" # a killed job has left its number
    supervise launch "$ranks" "${goco[@]}" run "$experiment" --out "$out" --ranks "$ranks" --resume "$@"
}

# srun uses the protocol that the site has chosen, unless the MPI library only starts with another one, or by mpiexec.
for protocol in '' pmi2 pmix mpiexec; do
    [ "$protocol" != mpiexec ] || prepare_mpiexec
    if info=$(launch 4 "${goco[@]}" info 2>&1); then
        chosen=${protocol/mpiexec/none works, so the launcher is mpiexec}
        printf '%s\n' "$info" "     srun --mpi  ${chosen:-default}"
        break
    fi
    [ -z "$stopped" ] || break
    [ "$protocol" != mpiexec ] || echo "goco: neither srun nor mpiexec has started the ranks. The reason follows." >&2
    protocol=''
done

outs=(runs/resume_chain)
rounds_done() { # by all ranks in all runs
    cat -- "${outs[@]/%//run.json}" 2>/dev/null |
        awk '/^    "rounds": \[/, /\]/ { sum += $1 } END { print sum + 0 }'
}
rounds_before=$(rounds_done)

train 4 experiments/resume_chain.toml runs/resume_chain
code=$?
# A run that the scheduler has stopped starts again while it makes progress. One that a user has stopped does not.
timed_out='' preempted=''
was_cut_short() { # a rank was killed, or the run has stopped
    [[ $code -gt 4 || ($code -eq 3 && -n $unfinished) ]]
}
if [ -z "$cancelled" ] && was_cut_short; then
    facts=$(SLURM_TIME_FORMAT=%s squeue -h -j "${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID" -O EndTime,PreemptTime)
    read -r ends_at preempted <<<"$facts"
    [[ $ends_at = [1-9]* ]] || ends_at=$((2 ** 62))
    [[ $preempted = [1-9]* ]] || preempted=''
    if [[ $unfinished = scheduler || $((ends_at - $(date +%s))) -le 190 ]]; then timed_out=yes; fi
fi
has_failed() { # whether the run has lost a node, or a rank (code above 4) after a checkpoint
    saved=$(ls -- "$out"{,/}.checkpoints/*/complete.json 2>/dev/null)
    [[ -z $stopped && (($code != [034] && -n $absent$(has_lost_node && echo yes)) || ($code -gt 4 && -n $saved)) ]]
}
if [[ -n $timed_out$preempted && $(rounds_done) -gt $rounds_before ]]; then
    echo "goco: the scheduler has stopped the run. The job is requeued, and continues it."
    echo "$SLURM_JOB_ID" >>runs/resume_chain.restarts
    trap '' TERM # Slurm sends it to a requeued job
    scontrol requeue "${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID"
elif [ -n "$preempted" ] || has_failed; then
    trap '' TERM # Slurm sends it to a requeued job
    [ "$failures" -lt 5 ] && scontrol requeue "${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID"
elif [ -n "$timed_out" ]; then
    echo "goco: the job has reached its time limit without progress, and does not start again. Raise --time." >&2
fi
# Keep the next jobs off the unresponsive nodes. Slurm changes only jobs that wait.
if [ -n "$absent" ] && next=$(squeue -hr -j "$SLURM_ARRAY_JOB_ID" -t PD,CG -o %i | paste -sd,) && [ -n "$next" ]; then
    avoided=$(sinfo -ahN -n "$SLURM_JOB_NODELIST" -o '%N %n' | while read -r node host; do
        cut -d. -f1 <<<"$absent" | grep -qxF -e "${node%%.*}" -e "${host%%.*}" && echo "$node"
    done)
    nodes=$(scontrol show hostnames "$(squeue -h -j "$SLURM_ARRAY_JOB_ID" -o %x | paste -sd,),$avoided" | sort -u)
    others=$(sinfo -hN -p "$SLURM_JOB_PARTITION" -o %N | grep -cvxF -e "$nodes")
    if [ -n "$avoided" ] && [ "$others" -ge "$SLURM_JOB_NUM_NODES" ]; then
        scontrol update JobId="$next" ExcNodeList="$(paste -sd, <<<"$nodes")"
    else
        echo "goco: the unresponsive nodes are not excluded: Slurm lacks their names, or has too few others." >&2
    fi
fi
# The next job continues a stopped run. A dependency on the whole chain needs 0 from each job.
if [ "$code" -eq 3 ] && [ "$SLURM_ARRAY_TASK_ID" -lt 5 ]; then code=0; fi
exit "$code"
