# Settings of mpirun for a laptop or a container. Source this file:  . jobs/mpi-env.sh
# They allow more ranks than cores, and root as the user. A cluster does not need them.
export PRTE_MCA_rmaps_default_mapping_policy="${PRTE_MCA_rmaps_default_mapping_policy:-:oversubscribe}"
export OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1
# Without this, Open MPI searches for missing network hardware for a second at each start.
export OMPI_MCA_btl="${OMPI_MCA_btl:-^ofi}"
# Without these, waiting ranks of MPICH never yield a core that they share.
export MPIR_CVAR_CH4_PROGRESS_THROTTLE=true MPIR_CVAR_CH4_PROGRESS_THROTTLE_NO_PROGRESS_COUNT=1
# Print MPI variables that a site or another program has set. They remain in effect, and are a
# frequent cause of runs that fail immediately (docs/troubleshooting.md).
env | while IFS='=' read -r name value; do
    case "$name=$value" in
        OMPI_MCA_btl=^ofi | PRTE_MCA_rmaps_default_mapping_policy=* | MPIR_CVAR_CH4_PROGRESS_THROTTLE*) ;;
        OMPI_MCA_* | PRTE_MCA_* | PMIX_MCA_* | UCX_* | FI_* | I_MPI_* | MPIR_CVAR_*)
            echo "jobs/mpi-env.sh: note: $name=$value is set and affects MPI" >&2 ;;
    esac
done
