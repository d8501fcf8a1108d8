#!/usr/bin/env bash
# The main job: HEAL learns handwritten digits on 8 MPI ranks, and both hubs crash in between.
# It runs HEAL as published (heal), then healmpi's variant (heal+), and compares their accuracy.
# In a checkout the first call installs healmpi. Both runs take about a minute on 2 cores.
# Results: out/main-<time>.h5 and out/main-<time>-plus.h5
#   bash jobs/main.sh [--set section.field=value ...]
# If you set run.algorithm, there is only one run.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
python=.venv/bin/python mpirun=.venv/bin/mpirun
# A folder from `healmpi jobs` has no setup.sh. Its site.sh names the installation.
# shellcheck source=jobs/site.sh
if [ -e jobs/setup.sh ]; then bash jobs/setup.sh; else . jobs/site.sh; fi
. jobs/mpi-env.sh
mkdir -p out
results="out/main-$(date +%Y%m%d-%H%M%S)"

job() {
    bash jobs/launch.sh "$mpirun" -n 8 "$python" -m mpi4py -m healmpi run jobs/main.toml "$@"
}

job -o "$results.h5" "$@" | tee "$results.txt"
case "$*" in *run.algorithm*) exit ;; esac

echo
echo "The same with heal+, healmpi's variant of HEAL:"
job -o "$results-plus.h5" --set run.algorithm=heal+ "$@" > "$results-plus.txt"
echo
echo "     cycle  HEAL as published (heal)  healmpi's variant (heal+)"
awk '$1 ~ /^[0-9]+$/ && $2 ~ /^[01]\.[0-9]+$/ && NF == 5 {
    if (FNR == NR) published[$1] = $2
    else if ($1 in published) printf "%10d %25s %26s\n", $1, published[$1], $2
}' "$results.txt" "$results-plus.txt"
echo
echo "results: $results.h5, $results-plus.h5"
echo "figures: healmpi-report $results.h5 $results-plus.h5 -o report"
