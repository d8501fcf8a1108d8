#!/usr/bin/env bash
# HEAL with one GPU per rank: 4 ranks on each of 2 machines with 4 GPUs.
# Takes a few minutes. Adapt jobs/site.sh, then from the top folder of the checkout:
#   sbatch jobs/slurm/gpu.sh [--set section.field=value ...]
#   sbatch --nodes=1 --gpus-per-node=8 --ntasks-per-node=8 jobs/slurm/gpu.sh
#   sbatch --ntasks-per-node=8 jobs/slurm/gpu.sh RANKS_PER_GPU=2     two ranks share each GPU
# Results: out/healmpi-gpu-JOBID.h5, or OUT=FILE.h5. The verdict is at the end of the log.
# Needs a Python whose torch supports CUDA; HEALMPI_PYTHON selects it. With DEVICE=cpu the script
# runs without GPUs.
# Limits: models are sent through host memory, even if the MPI is CUDA-aware, and ranks are not
# placed close to their GPU. Ranks that share a GPU take turns, unless the cluster runs NVIDIA's MPS.
#SBATCH --job-name=healmpi-gpu
#SBATCH --nodes=2
#SBATCH --ntasks-per-node=4
#SBATCH --cpus-per-task=4
#SBATCH --hint=nomultithread
#SBATCH --gpus-per-node=4
#SBATCH --time=00:30:00
#SBATCH --signal=B:USR1@120
#SBATCH --requeue
#SBATCH --open-mode=append
#SBATCH --output=%x-%j.log
set -euo pipefail
cd "${SLURM_SUBMIT_DIR:-.}"
settings=(OUT CONFIG NODES DEVICE RANKS_PER_GPU)
. jobs/slurm/functions.sh
results_in OUT "out/$job.h5"

device=(--set learner.device="${DEVICE:-cuda}")
[ "${DEVICE:-cuda}" != cpu ] || device=()
wrap=(bash jobs/slurm/one-gpu.sh)
ranks=$(tasks 1)
copy_environment
experiment "$OUT" "$ranks" "${CONFIG:-jobs/main.toml}" --set run.nodes="${NODES:-$((ranks > 8 ? ranks : 8))}" "${device[@]}" "$@"
