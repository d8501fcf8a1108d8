#!/usr/bin/env bash
# The published Spambase experiment with 100 nodes and 1000 cycles, on 4 machines with 8 ranks each.
# Takes a few minutes. Adapt jobs/site.sh, then from the top folder of the checkout:
#   sbatch jobs/slurm/ranks-per-node.sh [--set section.field=value ...]
#   sbatch --nodes=8 --ntasks-per-node=16 jobs/slurm/ranks-per-node.sh NODES=1000
# Results: out/healmpi-ranks-per-node-JOBID.h5, or OUT=FILE.h5. The verdict is at the end of the
# log. Near its time limit the run stops, and the requeued job resumes it. With OUT=FILE.h5 a new
# submission resumes it, too.
#SBATCH --job-name=healmpi-ranks-per-node
#SBATCH --nodes=4
#SBATCH --ntasks-per-node=8
#SBATCH --cpus-per-task=1
#SBATCH --hint=nomultithread
#SBATCH --time=00:30:00
#SBATCH --signal=B:USR1@120
#SBATCH --requeue
#SBATCH --open-mode=append
#SBATCH --output=%x-%j.log
set -euo pipefail
cd "${SLURM_SUBMIT_DIR:-.}"
settings=(OUT NODES)
. jobs/slurm/functions.sh
results_in OUT "out/$job.h5"
ranks=$(tasks 8)

spambase=(--set data.dataset=spambase --set learner.optimizer=sgd --set learner.learning_rate=0.1 --set learner.weight_decay=0)
copy_environment
experiment "$OUT" "$ranks" --set run.nodes="${NODES:-100}" --set run.cycles=1000 "${spambase[@]}" "$@"
