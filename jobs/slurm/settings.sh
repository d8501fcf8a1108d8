# shellcheck shell=bash
# Reads the settings of a job script, such as DIR, and then those of the cluster (jobs/site.sh).
#
# A setting is an argument NAME=VALUE of the script, or else a variable. Arguments reach every job,
# also after a requeue. Variables do not: with SBATCH_EXPORT=NONE, sbatch drops them without a trace.
#
# A script lists its settings in the array `settings`, and then sources functions.sh, which sources
# this file. That removes the settings from its arguments.

# The settings of every script.
COMMON_SETTINGS=(HEALMPI_SITE HEALMPI_PYTHON HEALMPI_LAUNCHER HEALMPI_MPIRUN HEALMPI_MPI_TYPE
    HEALMPI_LOCAL_DISK HEALMPI_GRACE_S MAX_RESTARTS)

# read_settings ARGUMENTS...   export the settings, and put the other arguments into other_arguments.
# A script without settings of its own leaves unknown names to its program.
read_settings() {
    local word allowed="${settings[*]:-} ${COMMON_SETTINGS[*]}"
    other_arguments=()
    for word in "$@"; do
        if ! [[ "$word" =~ ^([[:upper:]][[:upper:]_0-9]*)= ]]; then
            other_arguments+=("$word")
        elif [[ " $allowed " = *" ${BASH_REMATCH[1]} "* ]]; then
            export "${word?}"
        elif [ -z "${settings[*]:-}" ]; then
            other_arguments+=("$word")
        else
            echo "the setting $word is not allowed in this job script: expected one of ${allowed// /, }" >&2
            exit 2
        fi
    done
}

# require NAME WHAT   end with exit code 2 unless this setting has a value
require() {
    [ -z "${!1:-}" ] || return 0
    echo "$1 is not set: expected $2, as the argument $1=... after the script's name" >&2
    exit 2
}

# results_in NAME DEFAULT   set OUT or DIR to its default, unless the user has named it. A job that
# inherits no variables cannot know whether the user has, so there it has no default.
results_in() {
    if [ -z "${!1:-}" ] && [ -n "$lost_variables" ]; then
        echo "$lost_variables. Give all settings as arguments." >&2
        require "$1" "the place of the results"
    fi
    printf -v "$1" %s "${!1:-$2}"
}

read_settings "$@"
set -- "${other_arguments[@]}"

# sbatch records its option --export in SLURM_EXPORT_ENV, and srun would apply it again: the ranks
# would lack all that site.sh and the script export.
lost_variables=""
if [ -n "${SLURM_JOB_ID:-}" ]; then
    if [[ ",${SLURM_EXPORT_ENV:-ALL}," != *,[Aa][Ll][Ll],* ]]; then
        lost_variables="This job was submitted with --export or SBATCH_EXPORT, so variables that were set before sbatch may be lost"
    fi
    export SLURM_EXPORT_ENV=ALL
    unset SRUN_EXPORT_ENV
fi

if ! [ -f "${HEALMPI_SITE:-jobs/site.sh}" ]; then
    echo "HEALMPI_SITE = '${HEALMPI_SITE:-jobs/site.sh}' is not allowed: expected a file like jobs/site.sh" >&2
    exit 2
fi
# shellcheck source=jobs/site.sh
. "${HEALMPI_SITE:-jobs/site.sh}"
