#!/usr/bin/env bash
# One peer of a team, on one machine. It dials out to a `healmpi hub` with a checkpoint, so the jobs
# of several clusters train one model, even if they never run at the same time (docs/clusters.md).
# Takes as many jobs as the training needs. Adapt jobs/site.sh, then from the top folder:
#   sbatch jobs/slurm/team.sh docs/examples/spot_peer.py data.npz model.pt --join HUB:7460
#   sbatch --gpus-per-node=4 --cpus-per-task=16 jobs/slurm/team.sh \
#       -m torch.distributed.run --nproc-per-node 4 site.py
# With a PeerCallback, each job of a Trainer or of Lightning continues the team's schedule.
# The arguments are those of Python. Results: what your program writes, and the hub's checkpoint.
# Before the time limit the program gets SIGTERM, and the job is requeued. If the program ends by
# itself, with or without an error, so does the job. A preempted job returns only with
# PreemptMode=REQUEUE.
#SBATCH --job-name=healmpi-team
#SBATCH --nodes=1
#SBATCH --ntasks=1
#SBATCH --cpus-per-task=1
#SBATCH --hint=nomultithread
#SBATCH --time=04:00:00
#SBATCH --signal=B:USR1@180
#SBATCH --requeue
#SBATCH --open-mode=append
#SBATCH --output=%x-%j.log
set -euo pipefail
cd "${SLURM_SUBMIT_DIR:-.}"
. jobs/slurm/functions.sh
expected="expected a Python program with a healmpi.Peer, and its arguments"
[ $# -gt 0 ] || { echo "$expected" >&2; exit 2; }
refuse --set "$expected" "$1"

# ranks_of ARGUMENTS...   the number of processes that torchrun starts; 1 for other programs
ranks_of() {
    local option=' --nproc[-_a-z]*[ =]([a-z0-9]+) ' count=1
    if [[ " $* " =~ $option ]]; then count=${BASH_REMATCH[1]}; fi
    case "$count" in gpu | xpu | auto) count=${SLURM_GPUS_ON_NODE:-cpu} ;; esac
    if [[ "$count" =~ ^[1-9][0-9]*$ ]]; then echo "$count"; else echo "$cpus"; fi
}

# The ranks of torchrun are one task to Slurm, and share its cores.
ranks=$(ranks_of "$@")
if [ "$cpus" -lt "$ranks" ]; then
    echo "warning: $ranks ranks share $cpus core(s); give sbatch --cpus-per-task=$ranks or more" >&2
fi
export OMP_NUM_THREADS=$((cpus < ranks ? 1 : cpus / ranks))

# By default torchrun kills its ranks 30 s after SIGTERM, but a site may need a minute to save.
# A torchrun without the option --shutdown-timeout ignores this variable.
export TORCH_ELASTIC_SHUTDOWN_TIMEOUT="${TORCH_ELASTIC_SHUTDOWN_TIMEOUT:-90}"

# SIGTERM ends Python without emptying its buffers. With SLURM_NTASKS, Lightning would expect srun
# to start its ranks, and train on only one of its devices.
env -u SLURM_NTASKS PYTHONUNBUFFERED=1 "$python" "$@" &
program=$!
signalled=""
trap 'signalled=1; kill -TERM "$program" 2> /dev/null || true' USR1
trap 'signalled=1; terminated=1; kill -TERM "$program" 2> /dev/null || true' TERM

code=0
wait "$program" || code=$?
# The code does not tell who was stopped: Python then returns 143, torchrun 1 and Lightning 0.
[ -n "$signalled" ] || exit "$code"

# Each signal interrupts `wait`. Slurm kills a program that does not end.
until wait; do :; done

if [ -z "$this_job" ] || [ "${SLURM_RESTART_COUNT:-0}" -ge "${MAX_RESTARTS:-20}" ]; then
    echo "stopped; submit again to continue"
else
    requeue
fi
exit 75
