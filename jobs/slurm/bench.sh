#!/usr/bin/env bash
# `healmpi bench` between two machines with one rank each, or between more ranks.
# Takes about two minutes. Adapt jobs/site.sh, then from the top folder:
#   sbatch jobs/slurm/bench.sh [NAME ...] [--sizes 8,1024,1M] [--time SECONDS]
#   sbatch --nodes=8 --ntasks-per-node=32 jobs/slurm/bench.sh
# Results: out/healmpi-bench-JOBID.h5, or OUT=FILE.h5. Tables and the verdict are in the log, and
# `healmpi-report bench FILE.h5` writes a page with figures. docs/bench.md explains them.
# Messages between two ranks are sent from the first to the last one, and so between machines. The
# benchmark cannot be resumed: if it takes longer than --time, its results are lost.
#SBATCH --job-name=healmpi-bench
#SBATCH --nodes=2
#SBATCH --ntasks-per-node=1
#SBATCH --cpus-per-task=1
#SBATCH --hint=nomultithread
#SBATCH --exclusive
#SBATCH --time=00:10:00
#SBATCH --requeue
#SBATCH --open-mode=append
#SBATCH --output=%x-%j.log
set -euo pipefail
cd "${SLURM_SUBMIT_DIR:-.}"
settings=(OUT)
. jobs/slurm/functions.sh
refuse --set "it runs no experiment; healmpi bench --help lists its options" "$@"

ranks=$(tasks 2)
results_in OUT "out/$job.h5"
mkdir -p "$(dirname "$OUT")"
copy_environment
launch "$ranks" "$python" -m mpi4py -m healmpi bench -o "$OUT" "$@"
