#!/usr/bin/env bash
# Runs a command that sees only one of this machine's GPUs, chosen by the local rank. By default
# mpirun, and at some sites srun, lets all ranks see all GPUs.
#   mpirun -n 4 jobs/slurm/one-gpu.sh COMMAND ...
# With RANKS_PER_GPU=N, each N consecutive ranks share a GPU.
set -euo pipefail
share="${RANKS_PER_GPU:-1}"
if ! [[ "$share" =~ ^[1-9][0-9]{0,3}$ ]]; then
    echo "one-gpu.sh: RANKS_PER_GPU = '$share' is not allowed: expected a whole number from 1 to 9999" >&2
    exit 2
fi
by_mpirun="${OMPI_COMM_WORLD_LOCAL_RANK:-${MPI_LOCALRANKID:-}}"
rank="${by_mpirun:-${PMI_LOCAL_RANK:-${SLURM_LOCALID:-0}}}"
visible="${CUDA_VISIBLE_DEVICES-$(nvidia-smi --query-gpu=index --format=csv,noheader 2> /dev/null | paste -sd ,)}"
IFS=, read -ra gpus <<< "$visible"

# srun may already have given each rank its own GPU. It cannot do so for ranks that mpirun starts.
if [ -z "$by_mpirun" ] && [ "${#gpus[@]}" = 1 ] && [ -n "${SLURMD_TRES_BIND:-}${SLURM_GPUS_PER_TASK:-}" ]; then rank=0; fi
if [ "$((rank / share))" -ge "${#gpus[@]}" ]; then
    echo "one-gpu.sh: local rank $rank has no GPU, $(hostname -s) shows ${#gpus[@]} (${visible:-none}): start fewer ranks on each machine, or raise RANKS_PER_GPU (now $share)" >&2
    if [ -n "$by_mpirun" ] && [ -n "${SLURM_GPUS_PER_TASK:-}" ]; then echo "  mpirun needs sbatch --gpus-per-node=N instead of --gpus-per-task" >&2; fi
    exit 2
fi
export CUDA_VISIBLE_DEVICES="${gpus[rank / share]}"
exec "$@"
