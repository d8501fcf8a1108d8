#!/usr/bin/env bash
# Compares HEAL with federated learning, with and without a crash of the hubs or the server. HEAL
# runs as published (heal) and in healmpi's variant (heal+).
# Labels are skewed; three seeds. Takes about three minutes on 2 cores, and longer if it first has
# to install healmpi. Results: out/pitch, and a table at the end.
#   bash jobs/pitch.sh [--set section.field=value ... --force]
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
python=.venv/bin/python mpirun=.venv/bin/mpirun
# A folder from `healmpi jobs` has no setup.sh. Its site.sh names the installation.
# shellcheck source=jobs/site.sh
if [ -e jobs/setup.sh ]; then bash jobs/setup.sh; else . jobs/site.sh; fi
. jobs/mpi-env.sh
bash jobs/launch.sh "$mpirun" -n 2 "$python" -m mpi4py -m healmpi suite jobs/pitch.toml -o out/pitch "$@"
echo "heal: HEAL as published; heal+: healmpi's variant"
