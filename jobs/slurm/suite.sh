#!/usr/bin/env bash
# A suite in one job: each rank takes the next whole experiment when it is free.
# Suite claim takes about a minute. Adapt jobs/site.sh, then from the top folder:
#   sbatch jobs/slurm/suite.sh SUITE=claim [--set section.field=value ...]
#   sbatch --ntasks=64 jobs/slurm/suite.sh SUITE=my.toml DIR=out/my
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
settings=(SUITE DIR)
. jobs/slurm/functions.sh
ranks=$(tasks 2)

require SUITE "the name or the file of a suite"
results_in DIR "out/suite-$(basename "$SUITE" .toml)"
mkdir -p "$DIR"
copy_environment
stoppable "$DIR/STOP" launch "$ranks" "$python" -m mpi4py -m healmpi suite "$SUITE" -o "$DIR" \
    --set learner.threads="$cpus" "$@"
