#!/usr/bin/env bash
# The main job: HEAL learns handwritten digits on 8 MPI ranks, and both hubs crash in between.
# It runs HEAL as published (heal), then healmpi's variant (heal+), and tells how both have healed.
# In a checkout the first call installs healmpi. Both runs take less than a minute on 2 cores.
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

command=(bash jobs/launch.sh "$mpirun" -n 8 "$python" -m mpi4py jobs/main.py -o "$results.h5" "$@")
(trap - INT; exec "${command[@]}") &
child=$! code=0
trap 'kill -INT "$child" 2> /dev/null || true' INT
trap 'kill -TERM "$child" 2> /dev/null || true' TERM
while kill -0 "$child" 2> /dev/null; do wait "$child" || true; done  # each signal interrupts `wait`
wait "$child" || code=$?
trap - INT TERM
if compgen -G "$results*.parts/checkpoint.json" > /dev/null && [ "$code" != 0 ]; then
    echo "to continue, in $PWD: . jobs/mpi-env.sh && $(printf '%q ' "${command[@]}")--resume" >&2
fi

files=() logs=()
for name in "$results" "$results-plus"; do
    if [ -e "$name.txt" ]; then files+=("$name.h5") logs+=("$name.txt"); fi
done
# A log is shown only if its run has no valid result.
if [ "${#logs[@]}" = 0 ]; then exit "$code"; fi
if [ "$code" != 0 ]; then cat "${logs[-1]}"; exit "$code"; fi
if [ ! -e "${files[0]}" ]; then cat "${logs[0]}"; exit 0; fi

echo
if "$python" -c 'import matplotlib, pandas' 2> /dev/null; then
    "$python" -m healmpi_analysis healing "${files[@]}" -o "$results.png" -q
else
    cat "${logs[@]}"
    echo "No picture: it needs healmpi's extra 'analysis'."
fi
for log in "${logs[@]}"; do
    awk -v RS= -v run="$(basename "$log" .txt)" '/^(not )?the main job, / { print run ": " $0 }' "$log"
done
echo "results, VALID: ${files[*]}"
echo "all figures of merit: ${logs[*]}"
echo "a report with an animation: $(printf '%q ' "$python" -m healmpi_analysis "${files[@]}")--question hubs -o report"
