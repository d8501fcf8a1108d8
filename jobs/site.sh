# shellcheck shell=bash disable=SC2034
# Settings of your cluster. Edit this file; the job scripts need no changes.
# Each job reads it. Source it on the login node, too, so that sbatch knows account and partition:
#   . jobs/site.sh && sbatch jobs/slurm/single-node.sh
# The setting HEALMPI_SITE=FILE makes a job read an edited copy instead (docs/clusters.md).

# Account and partition. sbatch uses these variables as --account and --partition.
# export SBATCH_ACCOUNT=myproject SBATCH_PARTITION=standard

# Modules, if healmpi uses the site's MPI (docs/clusters.md explains when).
# module purge && module load gcc openmpi python

# The Python in which healmpi is installed. In a checkout, `bash jobs/setup.sh` creates it.
python="${HEALMPI_PYTHON:-.venv/bin/python}"

# The launcher of the ranks: mpirun (of the MPI that mpi4py uses) or srun.
#   Open MPI from `jobs/setup.sh`   mpirun, or srun with pmix
#   MPICH, Intel MPI                srun with pmi2, or their mpirun
#   the site's Open MPI             srun with pmix if `srun --mpi=pmix true` works, else mpirun
launcher="${HEALMPI_LAUNCHER:-mpirun}"
mpirun="${HEALMPI_MPIRUN:-.venv/bin/mpirun}"
mpi_type="${HEALMPI_MPI_TYPE:-pmi2}"

# Options of mpirun, which bind each rank to --cpus-per-task cores.
mpirun_options=(--map-by "slot:PE=${SLURM_CPUS_PER_TASK:-1}" --bind-to core)     # Open MPI 4 and 5
# mpirun_options=(-bind-to "core:${SLURM_CPUS_PER_TASK:-1}")                      # MPICH, Intel MPI

# Options of srun, in addition to those in functions.sh.
srun_options=(--cpu-bind=cores)

# For large jobs: a folder on each machine's own disk, such as /tmp. A job copies the Python
# environment there, so that its ranks do not import from the shared file system. Empty: no copy.
local_disk="${HEALMPI_LOCAL_DISK:-}"

# Apptainer: the image; the folder of the host's MPI, which has the same path inside the container;
# the MPI library in this folder.
image="${HEALMPI_IMAGE:-healmpi.sif}"
host_mpi="${HEALMPI_HOST_MPI:-/opt/openmpi}"
host_libmpi="${HEALMPI_HOST_LIBMPI:-$host_mpi/lib/libmpi.so}"

# healmpi opens HDF5 files without locks. Other programs need this on file systems that have no
# locks (docs/troubleshooting.md).
# export HDF5_USE_FILE_LOCKING=FALSE
