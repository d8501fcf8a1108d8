#!/usr/bin/env bash
# A suite in one job: each rank takes the next whole experiment when it is free.
# Suite claim takes about a minute. Adapt jobs/site.sh, then from the top folder:
#   sbatch jobs/slurm/suite.sh [--set section.field=value ...]
#   SUITE=my.toml DIR=out/my sbatch --ntasks=64 jobs/slurm/suite.sh
# Experiments that measure MPI, such as those of the classes, are spread over all ranks; --spread
# decides otherwise. Results: DIR/NAME.h5 for each experiment. Near its time limit the job stops and
# is requeued. If you submit the script again with the same DIR, it runs what is missing.
#SBATCH --job-name=healmpi-suite
#SBATCH --ntasks=8
#SBATCH --cpus-per-task=1
#SBATCH --hint=nomultithread
#SBATCH --time=00:30:00
#SBATCH --signal=B:USR1@120
#SBATCH --requeue
#SBATCH --open-mode=append
#SBATCH --output=%x-%j.log
set -euo pipefail
cd "${SLURM_SUBMIT_DIR:-.}"
. jobs/slurm/functions.sh
ranks=$(tasks 2)

suite="${SUITE:-claim}"
dir="${DIR:-out/suite-$(basename "$suite" .toml)}"
mkdir -p "$dir"
stoppable "$dir/STOP" launch "$ranks" "$python" -m mpi4py -m healmpi suite "$suite" -o "$dir" \
    --set learner.threads="$cpus" "$@"
