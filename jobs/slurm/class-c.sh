#!/usr/bin/env bash
# Class C, for computing centres: HEAL averages 25 million parameters, with one node for each rank.
# Takes a few minutes on a fast network. Adapt jobs/site.sh, then from the top folder:
#   sbatch jobs/slurm/class-c.sh [--set section.field=value ...]
#   sbatch --nodes=32 jobs/slurm/class-c.sh
#   sbatch --nodes=64 jobs/slurm/class-c.sh scaling     on 4, 8, 16 ... ranks, up to all of the job
# Results: out/healmpi-class-c-JOBID/heal-s1.h5, or in DIR=FOLDER. The log ends with the headline
# figure, a plain MPI_Allreduce and the time to heal. docs/classes.md explains them, and says how much
# memory a rank needs. Near its time limit the run stops, and the requeued job resumes it.
# Scaling writes DIR/ranks-N/heal-s1.h5 for each size, a table at the end of the log, and the plot
# DIR/headline.png, which needs the extra `analysis`. With the same DIR it runs what is missing.
#SBATCH --job-name=healmpi-class-c
#SBATCH --nodes=4
#SBATCH --ntasks-per-node=1
#SBATCH --cpus-per-task=1
#SBATCH --hint=nomultithread
#SBATCH --exclusive
#SBATCH --time=00:40:00
#SBATCH --signal=B:USR1@120
#SBATCH --requeue
#SBATCH --open-mode=append
#SBATCH --output=%x-%j.log
set -euo pipefail
cd "${SLURM_SUBMIT_DIR:-.}"
settings=(DIR)
. jobs/slurm/functions.sh

# class_c FOLDER RANKS ARGUMENTS...   run the class, unless the folder has its results already
class_c() {
    local folder=$1 ranks=$2; shift 2
    stoppable "$DIR/STOP" launch "$ranks" "$python" -m mpi4py -m healmpi suite C -o "$folder" --set learner.threads="$cpus" "$@"
}

# print_row RANKS FILE.h5   print the line of the table for one size
print_row() {
    local info sentences headline ratio averaging_s overlay_s healing_s allreduce=- missing="" remarks=""
    info=$("$python" -m healmpi info "$2") || [ $? = 3 ]
    read -r headline ratio averaging_s overlay_s healing_s <<< \
        "$(figures_in_info averaging_gb_per_s allreduce_ratio averaging_s overlay_s healing_s <<< "$info")"
    sentences=$(tr -s '\n ' ' ' <<< "$info")  # without the breaks of long lines
    case "$sentences" in
        *"verdict: INVALID"*) missing="not VALID" ;;
        *"the times are not meaningful"*) missing="shared cores" ;;
        *) [ "$headline" != - ] || missing="wide interval" ;;
    esac
    if [ -n "$missing" ]; then
        headline=-
        remarks="  missing: $missing"
    elif [ "$ratio" != - ]; then
        allreduce=$(awk -v headline="$headline" -v ratio="$ratio" 'BEGIN {printf "%.6g", headline / ratio}')
    fi
    if [[ "$sentences" = *"not class C"* ]]; then remarks+="  (not class C)"; fi
    print_line "$1" "$headline" "$allreduce" "$averaging_s" "$overlay_s" "$healing_s" "$remarks"
}

print_line() { printf '%6s %18s %13s %12s %12s %12s%s\n' "$@"; }

is_scaling=""
case "${1:--}" in
    scaling)
        is_scaling=1
        shift
        refuse --seeds "the table has one run of each size" "$@" ;;
    -*) ;;
    *) echo "the argument '$1' is not allowed: expected scaling, a setting such as DIR=FOLDER, or options of healmpi suite" >&2; exit 2 ;;
esac
most=$(tasks 4)
if [ -n "$is_scaling" ] && [ "$most" -lt 4 ]; then
    echo "--ntasks = $most is not allowed with scaling: expected at least 4" >&2
    exit 2
fi
results_in DIR "out/$job"
mkdir -p "$DIR"
copy_environment

if [ -z "$is_scaling" ]; then
    class_c "$DIR" "$most" "$@"
    exit
fi

mapfile -t counts < <(doubling 4 "$most")
files=()
for ranks in "${counts[@]}"; do
    folder="$DIR/ranks-$ranks"
    mkdir -p "$folder"
    # A suite looks for the file STOP in its own folder.
    [ -L "$folder/STOP" ] || [ -e "$folder/STOP" ] || ln -s ../STOP "$folder/STOP"
    in_sweep class_c "$folder" "$ranks" "$@"
    files+=("$folder/heal-s1.h5")
done

echo "GB of models that HEAL and a plain MPI_Allreduce average in a second, and HEAL's times"
print_line ranks averaging_gb_per_s MPI_Allreduce averaging_s overlay_s healing_s ""
for index in "${!counts[@]}"; do print_row "${counts[index]}" "${files[index]}"; done
draw "HEAL beside MPI_Allreduce" "$DIR/headline.png" headline -o "$DIR/headline.png" "${files[@]}"
exit "$worst"
