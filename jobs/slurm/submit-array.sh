#!/usr/bin/env bash
# Submits a suite as a job array of the right size. If the suite must be tuned, one job does that
# first (suite.sh --tune), and the array (array.sh) starts only once it has succeeded.
# Adapt jobs/site.sh, then from the top folder:
#   bash jobs/slurm/submit-array.sh SUITE=my.toml
#   bash jobs/slurm/submit-array.sh SUITE=my.toml DIR=out/my --time=2:00:00 -- --seeds 1 2 3
# Options before `--` are for sbatch, and those after it for `healmpi suite`, in both jobs.
# AT_ONCE (8) tasks run at a time. If you submit again with the same DIR, it runs what is missing.
set -euo pipefail
settings=(SUITE DIR AT_ONCE)
. jobs/slurm/functions.sh

for_sbatch=()
while [ $# -gt 0 ] && [ "$1" != -- ]; do
    for_sbatch+=("$1")
    shift
done
if [ $# -gt 0 ]; then shift; fi
for option in --array --dependency --job-name; do
    refuse "$option" "this script sets it" "${for_sbatch[@]}"
done
for option in --only --tune --list; do
    refuse "$option" "it submits the whole suite" "$@"
done
require SUITE "the name or the file of a suite"
results_in DIR "out/suite-$(basename "$SUITE" .toml)"

# The jobs get the settings as arguments, since they may inherit no variables.
passed_on=()
for name in SUITE DIR "${COMMON_SETTINGS[@]}"; do
    if [ -n "${!name:-}" ]; then passed_on+=("$name=${!name}"); fi
done

listed=$("$python" -m healmpi suite "$SUITE" -o "$DIR" --list "$@")
count=$(wc -l <<< "$listed")
mapfile -t untuned < <(awk '$2 == "untuned" {print $1}' <<< "$listed")

after=()
if [ "${#untuned[@]}" -gt 0 ]; then
    # Slurm runs jobs of the same name one after another, so two submissions never tune at once.
    folder_id=$(realpath -m "$DIR" | cksum | cut -d ' ' -f 1)
    tuning=$(sbatch --parsable --job-name="healmpi-tune-$folder_id" --dependency=singleton \
        "${for_sbatch[@]}" jobs/slurm/suite.sh "${passed_on[@]}" "$@" --tune --only "${untuned[@]}")
    tuning=${tuning%%;*}  # the name of the cluster may follow
    echo "job $tuning tunes $SUITE"
    after=(--dependency="afterok:$tuning" --kill-on-invalid-dep=yes)
fi
array=$(sbatch --parsable --array="0-$((count - 1))%${AT_ONCE:-8}" "${after[@]}" "${for_sbatch[@]}" \
    jobs/slurm/array.sh "${passed_on[@]}" "$@")
echo "job ${array%%;*} runs its $count experiments"
echo "results: $DIR"
echo "figures, once the jobs have ended: healmpi-report $(printf %q "$DIR") -o report"
