#!/bin/bash
# goco jobscript lsf experiments/resume_chain.toml --nodes 4 --prologue site.sh --memory 16G --chain 5 --requeue --time 01:00:00
#BSUB -J "resume_chain[1-5]%1"
#BSUB -n 4
#BSUB -R "span[ptile=1]"
#BSUB -R "rusage[mem=16GB/host]"
#BSUB -M 16GB
#BSUB -x
#BSUB -W 01:00
#BSUB -wa USR1
#BSUB -wt 2
#BSUB -o resume_chain-%J_%I.out
#BSUB -r
#BSUB -Q "99"

cd "${LS_SUBCWD:?}" || exit
GOCO_JOB_END_TIME=$(($(date +%s) + 3600)) # LSF does not report it
export GOCO_JOB_END_TIME
cores=$(env -u OMP_NUM_THREADS nproc)
export OMP_NUM_THREADS="$cores" # of each rank
export MV2_ENABLE_AFFINITY=0 MVP_ENABLE_AFFINITY=0 # MVAPICH would bind each rank to one core, and allow no threads
# Open MPI and Cray's PALS would bind each rank to one core. Other launchers ignore these variables.
export OMPI_MCA_hwloc_base_binding_policy=none PRTE_MCA_hwloc_default_binding_policy=none
export PALS_CPU_BIND=none PALS_PPN=1
# Open MPI would use ssh, which may be forbidden. MPICH uses blaunch by default.
export OMPI_MCA_plm_rsh_agent=blaunch PRTE_MCA_plm_ssh_agent=blaunch
[ -r ./site.sh ] || { echo ./site.sh "is missing in $PWD (modules and environment)." >&2; exit 2; }
# shellcheck source=/dev/null
. ./site.sh
set -u

echo "date      $(date -u +%Y-%m-%dT%H:%M:%SZ)"
echo "host      $(hostname)"
echo "job       $LSB_JOBID"
echo "revision  $(git describe --always --dirty 2>/dev/null || echo none)"
echo "threads   $OMP_NUM_THREADS"

launch() { # launch RANKS COMMAND...: start the ranks; replaces this shell
    local ranks=$1
    shift
    trap '' USR1 # some schedulers send it to mpiexec too; goco does not ignore it
    exec mpiexec --hostfile "$LSB_DJOB_HOSTFILE" -n "$ranks" "$@"
}

# A signal (before the time limit, or from a user) stops the run, which writes a checkpoint.
# Not every mpiexec passes it on to its ranks, so they are stopped by a file.
stopped='' again='' run='' out=''
trap 'stopped=yes again=yes; [ -z "$run" ] || echo "$LSB_JOBID" >"$out.stop"' USR1 TERM

train() { # train RANKS EXPERIMENT OUT [ARGUMENT...]: start a run, or resume it
    local ranks=$1 experiment=$2 code=0
    out=$3
    shift 3
    mkdir -p "$(dirname "$out")"
    [ ! -s "$out.stop" ] || rm "$out.stop" # left by a job that was killed; the file of a user is empty
    [ -z "$stopped" ] || return 0
    launch "$ranks" goco run "$experiment" --out "$out" --ranks "$ranks" --resume "$@" &
    run=$!
    again=yes
    while [ -n "$again" ]; do # a signal ends "wait", but not the run
        again=''
        wait "$run"
        code=$?
    done
    run=''
    return "$code"
}

(launch 4 goco info)

train 4 experiments/resume_chain.toml runs/resume_chain
code=$?
# Requeue the job if a rank failed (exit code above 2) and there is a checkpoint to resume from.
if [ "$code" -gt 2 ] && [ -z "$stopped" ] &&
    [ -n "$(ls -- "$out"{,/}.checkpoints/*/complete.json 2>/dev/null)" ]; then
    echo "$LSB_JOBID" >>"$out.restarts" && # a restarted job keeps its id
        [ "$(grep -cx "$LSB_JOBID" "$out.restarts")" -le 5 ] && exit 99
fi
exit "$code"
