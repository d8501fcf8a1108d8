#!/usr/bin/env bash
# HEAL on one machine with one rank per core: 8 nodes learn digits. In cycle 10 all hubs crash, new
# ones emerge, and learning continues.
# Takes about a minute. Adapt jobs/site.sh, then from the top folder of the checkout:
#   sbatch jobs/slurm/single-node.sh [--set section.field=value ...]
# Results: out/healmpi-single-node-JOBID.h5, or OUT=FILE.h5. The verdict is at the end of the log.
# CONFIG=FILE.toml selects another configuration. Near its time limit the run stops, and the
# requeued job resumes it. With OUT=FILE.h5 a new submission resumes it, too.
#SBATCH --job-name=healmpi-single-node
#SBATCH --nodes=1
#SBATCH --ntasks=8
#SBATCH --cpus-per-task=1
#SBATCH --hint=nomultithread
#SBATCH --time=00:15:00
#SBATCH --signal=B:USR1@120
#SBATCH --requeue
#SBATCH --open-mode=append
#SBATCH --output=%x-%j.log
set -euo pipefail
cd "${SLURM_SUBMIT_DIR:-.}"
settings=(OUT CONFIG)
. jobs/slurm/functions.sh
results_in OUT "out/$job.h5"
ranks=$(tasks 8)

copy_environment
experiment "$OUT" "$ranks" "${CONFIG:-jobs/main.toml}" "$@"
