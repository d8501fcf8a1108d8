#!/usr/bin/env bash
# HEAL over the network: 8 machines with one rank and one node of the overlay each. All hubs crash
# in cycle 10.
# Takes about two minutes. Adapt jobs/site.sh, then from the top folder:
#   sbatch jobs/slurm/rank-per-node.sh [--set section.field=value ...]
#   sbatch --nodes=32 jobs/slurm/rank-per-node.sh
# Results: out/healmpi-rank-per-node-JOBID.h5, or OUT=FILE.h5. The verdict is at the end of the log.
# CONFIG=FILE.toml selects another configuration. Near its time limit the run stops, and the
# requeued job resumes it. With OUT=FILE.h5 a new submission resumes it, too.
#SBATCH --job-name=healmpi-rank-per-node
#SBATCH --nodes=8
#SBATCH --ntasks-per-node=1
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
experiment "$OUT" "$ranks" "${CONFIG:-jobs/main.toml}" --set run.nodes="$ranks" "$@"
