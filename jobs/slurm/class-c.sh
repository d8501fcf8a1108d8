#!/usr/bin/env bash
# Class C, for computing centres: HEAL averages 25 million parameters, with one node for each rank.
# Takes a few minutes on a fast network. Adapt jobs/site.sh, then from the top folder:
#   sbatch jobs/slurm/class-c.sh [--set section.field=value ...]
#   sbatch --nodes=32 jobs/slurm/class-c.sh
# Results: out/healmpi-class-c-JOBID/heal-s1.h5, or in DIR=FOLDER. The log ends with the headline
# figure, a plain MPI_Allreduce and the time to heal. docs/classes.md explains them, and says how much
# memory a rank needs. Near its time limit the run stops, and the requeued job resumes it.
#SBATCH --job-name=healmpi-class-c
#SBATCH --nodes=4
#SBATCH --ntasks-per-node=1
#SBATCH --cpus-per-task=1
#SBATCH --hint=nomultithread
#SBATCH --exclusive
#SBATCH --time=00:40:00
#SBATCH --signal=B:USR1@120
#SBATCH --requeue
#SBATCH --open-mode=append
#SBATCH --output=%x-%j.log
set -euo pipefail
cd "${SLURM_SUBMIT_DIR:-.}"
. jobs/slurm/functions.sh

ranks=$(tasks 4)
dir="${DIR:-out/$job}"
mkdir -p "$dir"
stoppable "$dir/STOP" launch "$ranks" "$python" -m mpi4py -m healmpi suite C -o "$dir" --set learner.threads="$cpus" "$@"
