#!/usr/bin/env bash
# Scaling: an experiment on 1, 2, 4 ... ranks, up to the whole allocation; then a table and a plot.
# Takes about five minutes. Adapt jobs/site.sh, then from the top folder of the checkout:
#   sbatch jobs/slurm/scaling.sh strong [--set section.field=value ...]     the same number of nodes
#   sbatch jobs/slurm/scaling.sh weak [--set section.field=value ...]       the same work per rank
#   sbatch --nodes=8 --ntasks-per-node=32 jobs/slurm/scaling.sh weak PER_RANK=16
# Results: DIR/MODE-RANKS.h5, with DIR=out/healmpi-scaling-JOBID by default. If you submit the
# script again with the same DIR, it runs what is missing, and refuses other options. The plot,
# which needs the extra `analysis`, is DIR/report-MODE/figures/time_MODE.png.
#SBATCH --job-name=healmpi-scaling
#SBATCH --nodes=4
#SBATCH --ntasks-per-node=4
#SBATCH --cpus-per-task=1
#SBATCH --hint=nomultithread
#SBATCH --exclusive
#SBATCH --time=00:30:00
#SBATCH --signal=B:USR1@120
#SBATCH --requeue
#SBATCH --open-mode=append
#SBATCH --output=%x-%j.log
set -euo pipefail
cd "${SLURM_SUBMIT_DIR:-.}"
settings=(DIR PER_RANK)
. jobs/slurm/functions.sh

mode="${1:-strong}"; [ $# = 0 ] || shift
case "$mode" in strong | weak) ;; *) echo "scaling.sh strong|weak [--set ...]" >&2; exit 2 ;; esac
most=$(tasks 2)
per_rank="${PER_RANK:-4}"
[[ "$per_rank" =~ ^[1-9][0-9]*$ ]] || { echo "PER_RANK = '$per_rank' is not allowed: expected a whole number, at least 1" >&2; exit 2; }
most_nodes=$((most * per_rank))
results_in DIR "out/$job"
# Evaluation and audit are switched off, since they are not part of the algorithm.
# Strong scaling has PER_RANK nodes (default 4) for each task of the job, on every number of ranks.
# Weak scaling has PER_RANK nodes on each rank. At any size, each node has 32 generated samples, and
# makes 4 steps on them in a cycle.
# Efficiency is the speed on R ranks divided by that on one, and for strong scaling also by R.
options=(--set evaluation.every=0 --set results.audit=off --set run.cycles=20)
if [ "$mode" = strong ]; then options+=(--set data.dataset=mnist10k); fi
# Hubs often have neighbouring ids, and would otherwise share a rank.
options+=(--set run.placement=cyclic)

if [ "$mode" = weak ]; then
    refuse run.nodes "weak scaling has PER_RANK nodes on each rank" "$@"
    refuse learner.local_epochs "weak scaling counts steps, so set learner.local_steps" "$@"
    for option in data.dataset data.samples data.test_fraction; do
        refuse "$option" "the data of weak scaling are generated to fit the nodes; data.features and data.classes set their shape" "$@"
    done
    refuse evaluation.every "the test set grows with the nodes, and so would the work of each" "$@"
    options+=(--set data.dataset=synthetic --set data.classes=10 --set data.test_fraction=0.2 --set model.name=mlp)
    # Each node makes the same steps, hubs too.
    options+=(--set learner.batch_size=32 --set learner.local_steps=4 --set rule.hubs_train=true)
fi
options+=("$@")

# healmpi only compares a run with its own file, and there ignores what changes nothing but times.
size="$per_rank nodes per rank"
[ "$mode" = weak ] || size="$most_nodes nodes"
[[ "$*" != *run.nodes=* ]] || size="given nodes"
study="$size, --cpus-per-task=$cpus --ntasks-per-node=${SLURM_NTASKS_PER_NODE:-any}, ${options[*]}"
earlier=$(cat "$DIR/$mode.study" 2> /dev/null || echo unknown)
for file in "$DIR/$mode"-*.h5*; do
    if [ -e "$file" ] && [ "$earlier" != "$study" ]; then
        printf '%s\n' "$DIR has runs of another study; choose another DIR" "  there: $earlier" "  now:   $study" >&2
        exit 2
    fi
done
mkdir -p "$DIR"
echo "$study" > "$DIR/$mode.study"

mapfile -t counts < <(doubling 1 "$most")
copy_environment
for ranks in "${counts[@]}"; do
    of_size=(--set run.nodes="$most_nodes")
    if [ "$mode" = weak ]; then
        # Of 40 samples, 8 go to the test set.
        of_size=(--set run.nodes=$((ranks * per_rank)) --set data.samples=$((40 * ranks * per_rank)))
    fi
    step "$DIR/$mode-$ranks.h5" "$ranks" "${of_size[@]}" "${options[@]}"
done

echo "$mode scaling: cycles per second, and the efficiency compared with one rank"
for ranks in "${counts[@]}"; do
    echo "$mode $ranks $(figures "$DIR/$mode-$ranks.h5" cycles_per_s wait_share)"
done | awk 'BEGIN {printf "%6s %12s %12s %12s\n", "ranks", "cycles/s", "efficiency", "wait_share"}
    NR == 1 {one = $3 / ($1 == "strong" ? $2 : 1)}
    {printf "%6d %12.4g %12.2f %12.2f\n", $2, $3, $3 / one / ($1 == "strong" ? $2 : 1), $4}'

plot="$DIR/report-$mode/figures/time_$mode.png"
report=(--question machine --quiet -o "$DIR/report-$mode")
for ranks in "${counts[@]}"; do report+=("$DIR/$mode-$ranks.h5"); done
if [ "$most" = 1 ]; then
    echo "no plot: it needs at least two ranks" >&2
else
    draw "training, messages and waiting" "$plot" "${report[@]}"
fi
exit "$worst"
