# shellcheck shell=bash disable=SC2034
# Functions of the job scripts. Settings belong in jobs/site.sh; this file needs no changes.

scripts=$(realpath "$(dirname "${BASH_SOURCE[0]}")")
# shellcheck source=jobs/slurm/settings.sh
. "$scripts/settings.sh"

# awk, printf and sort depend on the locale: with a German one awk reads 0.57 as 0.
export LC_ALL=C

cpus="${SLURM_CPUS_PER_TASK:-1}"
job="${SLURM_JOB_NAME:-local}-${SLURM_ARRAY_JOB_ID:-${SLURM_JOB_ID:-$$}}"  # the same after a requeue
launch_script=$(realpath "$scripts/../launch.sh")
wrap=()  # precedes the command of each rank
export OMP_NUM_THREADS="$cpus"

# The last task of an array has the job id of the whole array, so the task is added to it.
this_job="${SLURM_ARRAY_JOB_ID:+${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID}"
this_job="${this_job:-${SLURM_JOB_ID:-}}"

# Set SLURM_JOB_END_TIME, before which healmpi stops. Slurm 22.05 does not set it, and no version
# updates it when the time limit changes.
tell_end_time() {
    local end
    [ -n "$this_job" ] || return 0
    # The user's environment can change filters and formats of squeue.
    end=$(plain_slurm squeue --noheader --states=all --jobs "$this_job" --format %e) || return 0
    # Ignore other answers: date would interpret an empty one as midnight.
    [[ "$end" =~ ^[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:]{8}$ ]] || return 0
    end=$(date --date "$end" +%s 2> /dev/null) || return 0
    export SLURM_JOB_END_TIME="$end"
}

# plain_slurm COMMAND...   a command of Slurm, without the user's settings for its output
plain_slurm() {
    local name
    (
        for name in $(compgen -e); do
            case "$name" in SQUEUE_* | SLURM_TIME_FORMAT | SLURM_CLUSTERS) unset "$name" ;; esac
        done
        export SLURM_TIME_FORMAT=standard
        "$@"
    )
}

# tasks DEFAULT   the number of ranks of the job, or DEFAULT outside Slurm. With --ntasks-per-node
# alone, some versions of Slurm do not set SLURM_NTASKS.
tasks() {
    local each="${SLURM_NTASKS_PER_NODE:-}"
    if [ -n "${SLURM_NTASKS:-}" ]; then echo "$SLURM_NTASKS"
    elif [ -z "${SLURM_JOB_ID:-}" ]; then echo "$1"
    elif [[ "$each" =~ ^[0-9]+$ ]] && [[ "${SLURM_JOB_NUM_NODES:-}" =~ ^[0-9]+$ ]]; then echo $((each * SLURM_JOB_NUM_NODES))
    else echo "the number of tasks of this job is unknown: give sbatch --ntasks=N" >&2; return 2
    fi
}
tell_end_time

# machines_of RANKS   print the machine of each rank if ranks fill one machine after another
machines_of() {
    # SLURM_TASKS_PER_NODE=3,2(x2) means 3, 2 and 2 tasks.
    scontrol show hostnames "$SLURM_JOB_NODELIST" | awk -v ranks="$1" -v tasks="$SLURM_TASKS_PER_NODE" '
        BEGIN {split(tasks, groups, ",")}
        repeats < 1 {split(groups[++group], part, /[(x)]+/); repeats = part[2] ? part[2] : 1}
        {repeats--; for (i = 0; i < part[1] && ranks-- > 0; i++) print}'
}

# Copy the Python environment to local_disk (site.sh) on each machine, if that is set. `launch` then
# starts the ranks from the copy, and local-copy.sh removes it.
copy=""
copy_environment() {
    local disk="${local_disk:-}" machines on_each line ready=0
    [ -n "$disk" ] || return 0
    if [[ "$disk" != /* ]] || [ -z "${SLURM_JOB_ID:-}" ]; then
        echo "HEALMPI_LOCAL_DISK = '$disk' is not allowed: expected an absolute path, in a job of Slurm" >&2
        exit 2
    fi
    copy=$(mktemp --dry-run "$disk/healmpi-$SLURM_JOB_ID.XXXXXXXX")
    machines=$SLURM_JOB_NUM_NODES
    on_each=(srun --mpi=none --overlap --cpu-bind=none --nodes="$machines" --ntasks="$machines" --ntasks-per-node=1)

    # --wait=0: these tasks do not end each other.
    coproc holders { exec "${on_each[@]}" --wait=0 --kill-on-bad-exit=0 bash "$scripts/local-copy.sh" "$copy"; }
    trap remove_copy EXIT
    # A site's prolog may print other lines.
    while [ "$ready" -lt "$machines" ] && read -r -t 600 -u "${holders[0]:-0}" line; do
        case "$line" in
            *"local-copy.sh: ready") ready=$((ready + 1)) ;;
            *"local-copy.sh: failed") break ;;
        esac
    done
    if [ "$ready" -lt "$machines" ]; then
        echo "HEALMPI_LOCAL_DISK = '$disk' is not allowed: expected a folder that can be written, on each machine's own disk" >&2
        exit 2
    fi

    "$python" "$scripts/pack_environment.py" "$copy/packed.tar" "$copy"
    sbcast "$copy/packed.tar" "$copy/received.tar"
    rm "$copy/packed.tar"
    # shellcheck disable=SC2016
    "${on_each[@]}" sh -c 'cd "$1" && tar -x --no-same-owner -f received.tar && rm received.tar' sh "$copy"
    echo "the ranks use a copy of the Python environment in $copy"
}

# Close the input of local-copy.sh, and wait until it has removed the copies. Slurm ends it with the job.
remove_copy() {
    local input="${holders[1]:-}" srun="${holders_PID:-}"
    [ -n "$input" ] || return 0
    exec {input}>&-
    while kill -0 "$srun" 2> /dev/null; do wait "$srun" || true; done  # each signal interrupts `wait`
}

# launch RANKS COMMAND...   run a command on this many ranks, which fill one machine after another
launch() {
    local ranks=$1 start machines; shift
    case "$launcher" in
        mpirun) start=("$mpirun" "${mpirun_options[@]}" -n "$ranks") ;;
        srun)
            # srun of Slurm 22.05 and 23.02 ignores sbatch's --cpus-per-task. --wait ends the other
            # ranks after one was killed.
            start=(srun --mpi="$mpi_type" --cpus-per-task="$cpus" --wait=60)
            # If there are fewer ranks than tasks, srun would spread them over all machines.
            if [ "$ranks" -lt "$(tasks "$ranks")" ]; then
                machines=$(machines_of "$ranks")
                start=(env -u SLURM_NTASKS_PER_NODE "${start[@]}" --distribution=arbitrary
                    --nodes="$(uniq <<< "$machines" | wc -l)" --nodelist="${machines//$'\n'/,}")
            fi
            start+=("${srun_options[@]}" --ntasks="$ranks") ;;
        *) echo "jobs/site.sh: launcher = '$launcher' is not allowed: expected mpirun or srun" >&2; return 2 ;;
    esac
    # Return healmpi's own exit code instead of the launcher's.
    if [[ "$* " =~ healmpi\ (run|suite|bench|pattern)\  ]]; then start=(bash "$launch_script" "${start[@]}"); fi
    if [ -n "$copy" ] && [ "$1" = "$python" ]; then set -- flock --shared --no-fork "$copy" "$copy/python" "${@:2}"; fi
    if [ -n "${is_stoppable:-}" ]; then exec "${start[@]}" "${wrap[@]}" "$@"; fi  # it must get the signals
    "${start[@]}" "${wrap[@]}" "$@"
}

# experiment OUT.h5 RANKS ARGUMENTS...   `healmpi run`, which resumes a stopped run
experiment() {
    local out=$1 ranks=$2; shift 2
    mkdir -p "$(dirname "$out")"
    stoppable "$out.stop" launch "$ranks" "$python" -m mpi4py -m healmpi run --resume \
        --set learner.threads="$cpus" -o "$out" "$@"
}

# in_sweep COMMAND...   run one part of a sweep. An invalid run does not end the sweep, but sets `worst`.
worst=0
in_sweep() {
    "$@" || worst=$?
    case "$worst" in 0 | 3) ;; *) exit "$worst" ;; esac
}

# step OUT.h5 RANKS ARGUMENTS...   an experiment of a sweep. healmpi does not repeat a finished
# one, and refuses the file of another experiment.
step() { in_sweep experiment "$@"; }

# doubling FIRST LAST   print FIRST, twice that and so on, and then LAST, each on a line
doubling() {
    local count
    for ((count = $1; count < $2; count *= 2)); do echo "$count"; done
    echo "$2"
}

# refuse OPTION WHY ARGUMENTS...   end with exit code 2 if the arguments have an option, such as
# --only or run.seed, that the script cannot apply
refuse() {
    local option=$1 why=$2 word; shift 2
    for word in "$@"; do
        word=${word// /}
        case "$word" in "$option" | "$option="* | "--set=$option="*)
            echo "$option is not allowed in this job script: $why" >&2
            exit 2 ;;
        esac
    done
}

# figures FILE.h5 NAME...   print figures of merit on one line, with "-" for missing ones
figures() {
    local file=$1; shift
    "$python" -m healmpi info "$file" | figures_in_info "$@"
}

# figures_in_info NAME...   the same for the output of `healmpi info`, which is the standard input
figures_in_info() {
    awk -v names="$*" '
        /^figures of merit/ {inside = 1}
        inside && !($1 in value) {value[$1] = $2}
        END {count = split(names, name, " "); for (i = 1; i <= count; i++) printf "%s ", name[i] in value ? value[name[i]] : "-"}'
}

# draw WHAT PLOT ARGUMENTS...   make the file PLOT with `healmpi-report ARGUMENTS`, or say how to make
# it later. The runs are the result, so the job does not fail for want of a plot.
draw() {
    local what=$1 plot=$2; shift 2
    if "$python" -m healmpi_analysis "$@" > /dev/null && [ -e "$plot" ]; then
        echo "plot of $what: $plot"
    else
        echo "no plot; to make $plot later, on any machine:" >&2
        echo "    pip install ./analysis" >&2
        echo "    healmpi-report$(printf ' %q' "$@")" >&2
    fi
}

# stoppable STOP-FILE COMMAND...   run healmpi, pass signals on to it, and wait until it has saved its
# state. After USR1, which Slurm sends before the time limit (#SBATCH --signal), the job is requeued.
stoppable() {
    local stop=$1 code=0 child; shift
    is_stoppable=1 "$@" &
    child=$!
    trap 'kill -USR1 "$child" 2> /dev/null || true' USR1
    trap 'kill -TERM "$child" 2> /dev/null || true' INT TERM
    while kill -0 "$child" 2> /dev/null; do wait "$child" || true; done  # each signal interrupts `wait`
    wait "$child" || code=$?
    trap : USR1  # a late signal must not end this script; the next run knows when the job ends
    trap - INT TERM
    # 138: USR1 has come before the run began.
    if [ "$code" = 75 ] || [ "$code" = 138 ]; then again "$stop"; fi
    return "$code"
}

# Requeue the job after exit code 75 (stopped, state saved), unless the user has created a stop file
# for the run or its suite.
again() {
    local file users=""
    for file in "$1" "$(dirname "$1")/STOP"; do
        if [ -e "$file" ]; then users=$file; fi
    done
    if [ -n "$users" ]; then
        echo "stopped by $users; remove it and submit again to resume"
    elif [ -z "$this_job" ] || [ "${SLURM_RESTART_COUNT:-0}" -ge "${MAX_RESTARTS:-20}" ]; then
        echo "stopped before the time limit; submit again with the same OUT to resume"
    else
        remove_copy
        requeue
    fi
    exit 75
}

# Requeue this job unless Slurm is ending it: Slurm itself requeues a job that it preempts, and a
# cancelled one must not return. A busy controller is asked again. If squeue keeps failing, the job
# counts as running unless it has had SIGTERM. A script that traps this signal sets `terminated`.
terminated=""
requeue() {
    local attempt state
    for attempt in 1 2 3 4 5 6; do
        state=$(plain_slurm timeout 15 squeue --noheader --states=all --jobs "$this_job" --format %T) || state=""
        if [ -z "$state" ] && [ -z "$terminated" ] && [ "$attempt" -ge 3 ]; then state=RUNNING; fi
        if [ "$state" = RUNNING ]; then
            echo "stopped before the time limit; the job is requeued"  # scontrol may end this script
            if timeout 15 scontrol requeue "$this_job"; then return 0; fi
        elif [ -n "$state" ]; then
            echo "stopped by Slurm"
            return 0
        fi
        sleep "$attempt" || true  # Slurm's signals reach it too
    done
    echo "stopped, but Slurm has not confirmed a requeue; unless the job returns, submit it again" >&2
}
