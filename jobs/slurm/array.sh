#!/usr/bin/env bash
# A suite as a job array: each task runs one experiment, up to 8 tasks at a time.
# A task of suite S takes some seconds. Adapt jobs/site.sh, then from the top folder:
#   sbatch jobs/slurm/array.sh SUITE=S [--set section.field=value ...]
#   sbatch --array=0-199%20 jobs/slurm/array.sh SUITE=my.toml DIR=out/my
# submit-array.sh chooses the size for you, and first tunes a suite that has a table `tuning`.
# `healmpi suite S -o DIR --list` lists the experiments; tasks beyond the last one end immediately.
# Results: DIR/NAME.h5 for each experiment. Near its time limit a task stops and is requeued. If you
# submit the script again with the same DIR, it runs what is missing.
#SBATCH --job-name=healmpi-array
#SBATCH --array=0-99%8
#SBATCH --nodes=1
#SBATCH --ntasks=8
#SBATCH --cpus-per-task=1
#SBATCH --hint=nomultithread
#SBATCH --time=00:30:00
#SBATCH --signal=B:USR1@120
#SBATCH --requeue
#SBATCH --open-mode=append
#SBATCH --output=%x-%A_%a.log
set -euo pipefail
cd "${SLURM_SUBMIT_DIR:-.}"
settings=(SUITE DIR)
. jobs/slurm/functions.sh
refuse --only "select experiments with sbatch --array" "$@"
refuse --tune "use jobs/slurm/submit-array.sh, which tunes in one job" "$@"
ranks=$(tasks 1)

require SUITE "the name or the file of a suite"
results_in DIR "out/suite-$(basename "$SUITE" .toml)"
task="${SLURM_ARRAY_TASK_ID:?this script is a job array: submit it with sbatch}"

listed=$("$python" -m healmpi suite "$SUITE" -o "$DIR" --list "$@")
mapfile -t names < <(awk '{print $1}' <<< "$listed")
if [ "$task" = "$SLURM_ARRAY_TASK_MAX" ] && [ "${#names[@]}" -gt $((task + 1)) ]; then
    echo "$SUITE has ${#names[@]} experiments, but this array runs only the first $((task + 1)): use sbatch --array=0-$((${#names[@]} - 1))" >&2
fi
if [ "$task" -ge "${#names[@]}" ]; then
    echo "$SUITE has ${#names[@]} experiments: nothing to do for task $task"
    exit 0
fi

name="${names[$task]}"
echo "task $task: $name"
if [ "$(awk -v line=$((task + 1)) 'NR == line {print $2}' <<< "$listed")" = untuned ]; then
    echo "$name is not tuned yet: submit with bash jobs/slurm/submit-array.sh $(printf 'SUITE=%q DIR=%q' "$SUITE" "$DIR")" >&2
    exit 2
fi
mkdir -p "$DIR"
stoppable "$DIR/$name.h5.stop" launch "$ranks" "$python" -m mpi4py -m healmpi suite "$SUITE" -o "$DIR" --only "$name" \
    --set learner.threads="$cpus" "$@"
