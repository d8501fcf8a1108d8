#!/usr/bin/env bash
# HEAL in an Apptainer container with the host's MPI: 8 nodes on 4 machines, one rank on each. All
# hubs crash in cycle 10. Takes about two minutes.
# Build the image once (jobs/packaging/apptainer.def), adapt jobs/site.sh, then from the top
# folder:
#   sbatch jobs/slurm/apptainer.sh [--set section.field=value ...]
#   sbatch --gpus-per-node=1 jobs/slurm/apptainer.sh --set learner.device=cuda
# Results: out/healmpi-apptainer-JOBID.h5, or OUT=FILE.h5. The verdict is at the end of the log.
# The host's mpirun or srun starts one container per rank, in which mpi4py loads the host's library.
#SBATCH --job-name=healmpi-apptainer
#SBATCH --nodes=4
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
settings=(OUT CONFIG HEALMPI_IMAGE HEALMPI_HOST_MPI HEALMPI_HOST_LIBMPI)
. jobs/slurm/functions.sh
results_in OUT "out/$job.h5"
ranks=$(tasks 4)

# A container sees GPUs and their driver only with --nv. It is given if the job has GPUs or the
# arguments ask for one.
gpus=()
[ -z "${SLURM_JOB_GPUS:-}${SLURM_GPUS_ON_NODE:-}${CUDA_VISIBLE_DEVICES:-}" ] || gpus=(--nv)
[[ "$*" != *learner.device=*cuda* ]] || gpus=(--nv)
wrap=(apptainer exec "${gpus[@]}" --bind "$host_mpi,$PWD" --pwd "$PWD"
    --env "MPI4PY_LIBMPI=$host_libmpi,LD_LIBRARY_PATH=$host_mpi/lib:${LD_LIBRARY_PATH:-}" "$image")
python=/opt/healmpi/bin/python
experiment "$OUT" "$ranks" "${CONFIG:-jobs/main.toml}" "$@"
