#!/usr/bin/env bash
# HEAL's accuracy on Spambase if 0 to 50 % of 100 nodes crash in cycle 50 of 200, with three seeds.
# Takes a quarter of an hour. Adapt jobs/site.sh, then from the top folder of the checkout:
#   sbatch jobs/slurm/crashes.sh [--set section.field=value ...]
#   sbatch jobs/slurm/crashes.sh FRACTIONS="0.1 0.6" SEEDS="1 2 3 4 5"
# Results: DIR/crash-FRACTION-sSEED.h5, with DIR=out/healmpi-crashes-JOBID by default, and a table
# at the end of the log. Near its time limit the job stops and is requeued. If you submit the script
# again with the same DIR, it runs what is missing. For many seeds use array.sh.
#SBATCH --job-name=healmpi-crashes
#SBATCH --nodes=1
#SBATCH --ntasks=8
#SBATCH --cpus-per-task=1
#SBATCH --hint=nomultithread
#SBATCH --time=01:00:00
#SBATCH --signal=B:USR1@120
#SBATCH --requeue
#SBATCH --open-mode=append
#SBATCH --output=%x-%j.log
set -euo pipefail
cd "${SLURM_SUBMIT_DIR:-.}"
settings=(DIR FRACTIONS SEEDS)
. jobs/slurm/functions.sh
refuse run.seed "list the seeds in SEEDS" "$@"
refuse faults.crash_fraction "list the fractions in FRACTIONS" "$@"
ranks=$(tasks 8)

results_in DIR "out/$job"
common=(--set run.nodes=100 --set run.cycles=200 --set faults.crash_cycle=50 --set data.dataset=spambase
    --set learner.optimizer=sgd --set learner.learning_rate=0.1 --set learner.weight_decay=0)

copy_environment
table=""
for fraction in ${FRACTIONS:-0 0.1 0.2 0.3 0.4 0.5}; do
    for seed in ${SEEDS:-1 2 3}; do
        out="$DIR/crash-$fraction-s$seed.h5"
        step "$out" "$ranks" "${common[@]}" --set faults.crash_fraction="$fraction" --set run.seed="$seed" "$@"
        table+="$fraction $seed $(figures "$out" accuracy_mean accuracy_std live_nodes)"$'\n'
    done
done

printf '%9s %5s %10s %10s %6s\n' fraction seed accuracy spread live
while read -r line; do
    # shellcheck disable=SC2086
    [ -z "$line" ] || printf '%9s %5s %10s %10s %6s\n' $line
done <<< "$table"
exit "$worst"
