#!/usr/bin/env bash
# Holds the folder for a copy of the Python environment on this machine, and removes it at the end.
# `copy_environment` of functions.sh starts it once on each machine, for the rest of the job:
#   srun jobs/slurm/local-copy.sh FOLDER
# It prints "ready" or "failed", and ends when its standard input is closed or Slurm ends the job.
# A later step could not remove the folder, since a job that is cancelled or requeued can start none.
set -euo pipefail
folder=$1

# The folder must be new: what it holds is run as a program, and then removed.
mkdir --mode=700 "$folder" || { echo "local-copy.sh: failed"; exit 2; }

# Each rank holds a shared lock on the folder, since it may import while it saves its state. Slurm
# usually kills all processes 30 s after its SIGTERM.
# shellcheck disable=SC2329
remove() {
    trap '' INT TERM
    flock --wait 20 "$folder" true || true
    rm -rf "$folder"
}
trap remove EXIT
trap 'exit 0' INT TERM
trap '' USR1  # `scancel --signal=USR1` is meant for the ranks

echo "local-copy.sh: ready"
cat > /dev/null || true
