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
# The job outlives a frozen node. If that node runs this script, the job stays until its time limit or scancel.
#SBATCH --no-kill

program=("${1:?give the Python program after the script}" "${@:2}")
cores=$(tr , '\n' <<<"$SLURM_JOB_CPUS_PER_NODE" | cut -d'(' -f1 | sort -n | head -n 1) # of the smallest node
export OMP_NUM_THREADS="$cores"
export MV2_ENABLE_AFFINITY=0 MVP_ENABLE_AFFINITY=0 # MVAPICH would bind each rank to one core, and allow no threads

# Exclude a node after ten minutes of silence. Raise this if one call of yours holds Python's lock for longer.
export GOCO_SHUTDOWN_S="${GOCO_SHUTDOWN_S:-600}"

# Modules and environment. If srun starts each rank alone, add export SLURM_MPI_TYPE=pmi2 (Open MPI: pmix) there.
[ -r ./site.sh ] || { echo "./site.sh is missing in $PWD (modules and environment)." >&2; exit 2; }
# shellcheck source=/dev/null
. ./site.sh

# Without --kill-on-bad-exit, the other ranks would wait for one that was killed.
srun --ntasks-per-node=1 --cpus-per-task="$cores" --no-kill --kill-on-bad-exit=1 python "${program[@]}"
