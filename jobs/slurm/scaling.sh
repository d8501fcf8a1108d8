#!/usr/bin/env bash
# Scaling: an experiment on 1, 2, 4 ... ranks, up to the whole allocation; then a table and a plot.
# Takes about five minutes. Adapt jobs/site.sh, then from the top folder of the checkout:
#   sbatch jobs/slurm/scaling.sh strong [--set section.field=value ...]     the same number of nodes
#   sbatch jobs/slurm/scaling.sh weak [--set section.field=value ...]       the same work per rank
#   PER_RANK=16 sbatch --nodes=8 --ntasks-per-node=32 jobs/slurm/scaling.sh weak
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
. jobs/slurm/functions.sh

mode="${1:-strong}"; [ $# = 0 ] || shift
case "$mode" in strong | weak) ;; *) echo "scaling.sh strong|weak [--set ...]" >&2; exit 2 ;; esac
most=$(tasks 2)
per_rank="${PER_RANK:-4}"
[[ "$per_rank" =~ ^[1-9][0-9]*$ ]] || { echo "PER_RANK = '$per_rank' is not allowed: expected a whole number, at least 1" >&2; exit 2; }
most_nodes=$((most * per_rank))
dir="${DIR:-out/$job}"
# Evaluation and audit are switched off, since they are not part of the algorithm.
# Strong scaling has PER_RANK nodes (default 4) for each task of the job, on every number of ranks.
# Weak scaling has PER_RANK nodes on each rank, and each makes 4 steps of 32 samples in a cycle. Above
# 70 nodes the digits are too few for that, so all runs get fewer steps or smaller batches. With other
# data or more than 9,000 nodes, check that each node has local_steps x batch_size samples.
# Efficiency is the speed on R ranks divided by that on one, and for strong scaling also by R.
options=(--set evaluation.every=0 --set results.audit=off --set run.cycles=20 --set data.dataset=mnist10k)
# Hubs often have neighbouring ids, and would otherwise share a rank.
options+=(--set run.placement=cyclic)

if [ "$mode" = weak ]; then
    refuse run.nodes "weak scaling has PER_RANK nodes on each rank" "$@"
    refuse learner.local_epochs "epochs shrink with more nodes, so set learner.local_steps" "$@"
    # Each node makes the same steps, hubs too. Batches are full even in the largest run, where a
    # node has the fewest of the 9,000 digits.
    samples=$((9000 / most_nodes > 1 ? 9000 / most_nodes : 1))
    batch=$((samples < 32 ? samples : 32))
    steps=$((samples / batch < 4 ? samples / batch : 4))
    options+=(--set learner.batch_size="$batch" --set learner.local_steps="$steps" --set rule.hubs_train=true)
fi
options+=("$@")

# healmpi only compares a run with its own file, and there ignores what changes nothing but times.
size="$per_rank nodes per rank"
[ "$mode" = weak ] || size="$most_nodes nodes"
[[ "$*" != *run.nodes=* ]] || size="given nodes"
study="$size, --cpus-per-task=$cpus --ntasks-per-node=${SLURM_NTASKS_PER_NODE:-any}, ${options[*]}"
earlier=$(cat "$dir/$mode.study" 2> /dev/null || echo unknown)
for file in "$dir/$mode"-*.h5*; do
    if [ -e "$file" ] && [ "$earlier" != "$study" ]; then
        printf '%s\n' "$dir has runs of another study; choose another DIR" "  there: $earlier" "  now:   $study" >&2
        exit 2
    fi
done
mkdir -p "$dir"
echo "$study" > "$dir/$mode.study"

counts=()
for ((ranks = 1; ranks < most; ranks *= 2)); do counts+=("$ranks"); done
counts+=("$most")

for ranks in "${counts[@]}"; do
    if [ "$mode" = strong ]; then nodes=$most_nodes; else nodes=$((ranks * per_rank)); fi
    step "$dir/$mode-$ranks.h5" "$ranks" --set run.nodes="$nodes" "${options[@]}"
done

echo "$mode scaling: cycles per second, and the efficiency compared with one rank"
for ranks in "${counts[@]}"; do
    echo "$mode $ranks $(figures "$dir/$mode-$ranks.h5" cycles_per_s wait_share)"
done | awk 'BEGIN {printf "%6s %12s %12s %12s\n", "ranks", "cycles/s", "efficiency", "wait_share"}
    NR == 1 {one = $3 / ($1 == "strong" ? $2 : 1)}
    {printf "%6d %12.4g %12.2f %12.2f\n", $2, $3, $3 / one / ($1 == "strong" ? $2 : 1), $4}'

# The runs are the result, so the job does not fail for want of a plot.
plot="$dir/report-$mode/figures/time_$mode.png"
report=(--question machine --quiet -o "$dir/report-$mode")
for ranks in "${counts[@]}"; do report+=("$dir/$mode-$ranks.h5"); done
if [ "$most" = 1 ]; then
    echo "no plot: it needs at least two ranks" >&2
elif "$python" -m healmpi_analysis "${report[@]}" > /dev/null && [ -e "$plot" ]; then
    echo "plot of training, messages and waiting: $plot"
else
    echo "no plot; to make $plot later, on any machine:" >&2
    echo "    pip install ./analysis" >&2
    echo "    healmpi-report$(printf ' %q' "${report[@]}")" >&2
fi
exit "$worst"
