#!/usr/bin/env bash
# The main job: HEAL learns handwritten digits on 8 MPI ranks, and both hubs crash in between.
# It runs HEAL as published (heal), then healmpi's variant (heal+), and tells how both have healed.
# In a checkout the first call installs healmpi. Both runs take about a minute on 2 cores.
# Results: out/main-<time>.h5 and out/main-<time>-plus.h5. The logs of the same names (.txt) have
# all figures of merit, and out/main-<time>.png shows the healing.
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

files=() logs=()

# job NAME ARGUMENT...: one run. Its log is shown only if the run has no valid result.
job() {
    local name=$1 code=0
    shift
    bash jobs/launch.sh "$mpirun" -n 8 "$python" -m mpi4py -m healmpi run jobs/main.toml \
        -o "$name.h5" "$@" > "$name.txt" || code=$?
    if [ "$code" != 0 ] || [ ! -e "$name.h5" ]; then cat "$name.txt"; exit "$code"; fi
    files+=("$name.h5") logs+=("$name.txt")
}

job "$results" "$@"
case "$*" in
    *run.algorithm*) ;;
    *) printf "\nThe same with heal+, healmpi's variant of HEAL:\n" >&2
       job "$results-plus" --set run.algorithm=heal+ "$@" ;;
esac

echo
if "$python" -c 'import matplotlib, pandas' 2> /dev/null; then
    "$python" -m healmpi_analysis healing "${files[@]}" -o "$results.png" -q
else
    cat "${logs[@]}"
    echo "No picture: it needs healmpi's extra 'analysis'."
fi
echo "results, VALID: ${files[*]}"
echo "all figures of merit: ${logs[*]}"
echo "a report with an animation: $python -m healmpi_analysis ${files[*]} -o report"
