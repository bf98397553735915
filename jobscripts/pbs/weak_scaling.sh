#!/bin/bash
# goco jobscript pbs experiments/weak_scaling.toml --nodes 4 --prologue site.sh --cores 8 --memory 16G --scaling weak --time 00:30:00
#PBS -S /bin/bash
#PBS -N weak_scaling
#PBS -l select=4:ncpus=8:mpiprocs=1:mem=16gb
#PBS -l place=scatter:exclhost
#PBS -l walltime=00:30:00
#PBS -j oe
#PBS -r n

cd "${PBS_O_WORKDIR:?}" || exit
GOCO_JOB_END_TIME=$(($(date +%s) + 1800)) # PBS does not report it
export GOCO_JOB_END_TIME
export OMP_NUM_THREADS=8 # of each rank
export MV2_ENABLE_AFFINITY=0 MVP_ENABLE_AFFINITY=0 # MVAPICH would bind each rank to one core, and allow no threads
[ -r ./site.sh ] || { echo ./site.sh "is missing in $PWD (modules and environment)." >&2; exit 2; }
# shellcheck source=/dev/null
. ./site.sh
set +e +o pipefail # this script handles its errors itself
export GOCO_RANKS_PER_NODE=1 # goco reports ranks that are placed otherwise
set -u

# The scheduler of another node, or a container, may set a number of threads. Only that of this script counts.
goco=(env -u OMP_NUM_THREADS ${OMP_NUM_THREADS:+"OMP_NUM_THREADS=$OMP_NUM_THREADS"} goco)

# Open MPI and Intel MPI would fill the first node with ranks. They and Cray's PALS would bind each rank.
export OMPI_MCA_rmaps_base_mapping_policy=ppr:1:node OMPI_MCA_hwloc_base_binding_policy=none
export PRTE_MCA_rmaps_default_mapping_policy=ppr:1:node PRTE_MCA_hwloc_default_binding_policy=none
export I_MPI_PERHOST=1 I_MPI_JOB_RESPECT_PROCESS_PLACEMENT=0 I_MPI_PIN=0
export PALS_PPN=1 PALS_CPU_BIND=none HYDRA_BINDING=none
# MPICH starts a rank for each line, and the file of the scheduler may have a line for each core.
hosts=$(mktemp) || exit
awk '!seen[$1]++ { for (i = 0; i < 1; i++) print $1 }' "$PBS_NODEFILE" >"$hosts" || exit
options=(--hostfile "$hosts")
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

launch() { # launch RANKS COMMAND...: start the ranks; replaces this shell
    local ranks=$1
    shift
    trap '' USR1 # some schedulers send it to mpiexec too; goco does not ignore it
    exec mpiexec ${options[@]+"${options[@]}"} -n "$ranks" "$@"
}

echo "date      $(date -u +%Y-%m-%dT%H:%M:%SZ)"
echo "host      $(hostname)"
echo "job       $PBS_JOBID"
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
    [ -s "$out.stop" ] || echo "$PBS_JOBID" >"$out.stop"
}
trap stop USR1
trap stop TERM INT

train() { # train RANKS EXPERIMENT OUT [ARGUMENT...]: start a run, or resume it
    local ranks=$1 experiment=$2
    out=$3
    shift 3
    mkdir -p "$(dirname "$out")"
    [ "$(wc -w 2>/dev/null <"$out.stop")" != 1 ] || rm "$out.stop" # a killed job has left its number
    supervise launch "$ranks" "${goco[@]}" run "$experiment" --out "$out" --ranks "$ranks" --resume "$@"
}

(launch 4 "${goco[@]}" info)

skipped=0
go_on() { # go_on CODE: a biased or slow method is a result, and the stop file ends only its own run
    code=$1
    [ "$code" -ne 4 ] || return 0
    [ "$code$unfinished" = 3 ] || return "$code"
    skipped=3
}

{ train 1 experiments/weak_scaling.toml runs/weak_scaling/1 --set data.synthetic.n_samples=10000 --set data.shards=8; go_on $?; } &&
    { train 2 experiments/weak_scaling.toml runs/weak_scaling/2 --set data.synthetic.n_samples=20000 --set data.shards=16; go_on $?; } &&
    { train 4 experiments/weak_scaling.toml runs/weak_scaling/4 --set data.synthetic.n_samples=40000 --set data.shards=32; go_on $?; } &&
    (exit "$skipped")
