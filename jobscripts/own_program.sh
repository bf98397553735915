#!/bin/bash
# A Python program with fits or a PyTorch loop under Slurm: sbatch own_program.sh PROGRAM.py [ARGUMENT...]
# If it is interrupted, submit it again. Fits with out= then continue.
#SBATCH --job-name=program
#SBATCH --nodes=4
#SBATCH --ntasks-per-node=1
#SBATCH --exclusive
#SBATCH --mem=0
#SBATCH --time=01:00:00
#SBATCH --output=%x-%j.out
#SBATCH --open-mode=append
# The job outlives an unresponsive node. If that node runs this script, the job stays until its time limit or scancel.
#SBATCH --no-kill

program=("${1:?give the Python program after the script}" "${@:2}")
unset OMP_NUM_THREADS # site.sh may set it; otherwise each rank gets the cores of its node
export MV2_ENABLE_AFFINITY=0 MVP_ENABLE_AFFINITY=0 # MVAPICH would bind each rank to one core, and allow no threads

# Modules and environment. If srun starts each rank alone, add export SLURM_MPI_TYPE=pmi2 (Open MPI: pmix) there.
[ -r ./site.sh ] || { echo "./site.sh is missing in $PWD (modules and environment)." >&2; exit 2; }
# shellcheck source=/dev/null
. ./site.sh

export SLURM_EXPORT_ENV=ALL # after sbatch --export=NONE, the ranks would get no variables
export GOCO_RANKS_PER_NODE=1 # goco reports ranks that are placed otherwise
unset SLURM_EXACT; export SLURM_WHOLE=1 SLURM_CPU_BIND=none # each rank may use all cores of its node

# Without --kill-on-bad-exit, the other ranks would wait for one that was killed.
# shellcheck disable=SC2016 # each node expands it
srun --ntasks-per-node=1 --no-kill --kill-on-bad-exit=1 \
    sh -c 'OMP_NUM_THREADS=${OMP_NUM_THREADS:-$SLURM_CPUS_ON_NODE} exec python "$@"' sh "${program[@]}"
