#!/usr/bin/env bash
# Runs `healmpi run`, `suite`, `bench` or `pattern` under a launcher, and returns healmpi's exit code:
#   bash jobs/launch.sh mpirun -n 8 python -m mpi4py -m healmpi run -o out.h5
# The launcher's code is not reliable: Open MPI's mpirun returns 0 if a host dies, and can crash or
# hang after a job has ended. So this script appends --exit-file to the command and reads that file.
# Without a code in it, the script never returns 0, 3 or 75.
# Ctrl-C and TERM reach the ranks as USR1, after which the launcher waits until they have saved their
# state. A second signal ends the job at once.
# HEALMPI_GRACE_S (10) is the number of seconds that the launcher has to end after healmpi. Then it
# gets HUP, and after the same time again KILL.
set -u

say() { echo "jobs/launch.sh: $*" >&2; }

grace_s="${HEALMPI_GRACE_S:-10}"
[[ "$grace_s" =~ ^[1-9][0-9]*$ ]] || { say "HEALMPI_GRACE_S = '$grace_s' is not allowed: expected whole seconds, at least 1"; exit 2; }
case "${1:--}" in -*) sed -n '2,/^set/s/^# //p' "$0" >&2; exit 2 ;; esac

folder=. before=""
for word in "$@"; do
    case "$before" in -o | --out) folder=$word ;; esac
    case "$word" in
        -h | --help | --version) exec "$@" ;;  # only prints a text
        --out=*) folder=${word#--out=} ;;
        -o?*) folder=${word#-o} ;;
    esac
    before=$word
done

# All hosts see the folder of the results. healmpi may still have to create it.
[[ "$folder" = /* ]] || folder="$PWD/$folder"
until [ -d "$folder" ]; do folder=$(dirname "$folder"); done
# The file exists from the start, and each look opens it. NFS can hide a new file of another host
# for a minute, but fetches the content of a known file whenever it is opened.
file=$(mktemp "$folder/.healmpi-exit.XXXXXX") || exit 2
trap 'rm -f "$file"' EXIT
has_code() { read -r code 2> /dev/null < "$file" && [[ "$code" =~ ^[0-9]+$ ]]; }

# Times are in fifths of a second. stopping: since the first signal; late: since the launcher should
# have ended. A signal within a second of the first is the same request, as from Slurm and a script.
received="" stopping=0 late=0 is_urgent=""
# shellcheck disable=SC2329
on_signal() {
    if [ "$stopping" -ge 5 ] && [ "$1" != USR1 ]; then is_urgent=1; fi
    if [ "${received:-USR1}" = USR1 ]; then received=$1; fi
}
# shellcheck disable=SC2064
for name in HUP INT TERM USR1; do trap "on_signal $name" "$name"; done

# A terminal and Slurm signal Open MPI's mpirun, too, and Slurm its daemons. Each would kill its ranks
# half a second later.
shield=(env "--block-signal=INT,TERM")
if "${shield[@]}" true 2> /dev/null; then
    export OMPI_HEALMPI_SHIELDED=1  # the ranks need not save in advance
    if [ -n "${SLURM_JOB_ID:-}" ]; then
        export PRTE_MCA_prte_launch_agent="${PRTE_MCA_prte_launch_agent:-${shield[*]} prted}"
    fi
else
    shield=()  # coreutils before 8.31
fi
# A command in the background would otherwise ignore INT and lose its standard input.
(trap - INT QUIT; exec "${shield[@]}" "$@" --exit-file "$file") <&0 &
launcher=$!

next=HUP
while kill -0 "$launcher" 2> /dev/null; do
    if [ -n "$is_urgent" ] || has_code; then
        late=$((late + 1))
    elif [ -n "$received" ] && [ $((stopping % 25)) = 0 ]; then
        kill -s USR1 "$launcher" 2> /dev/null  # again and again, since the ranks may not exist yet
    fi
    if [ -n "$received" ]; then stopping=$((stopping + 1)); fi
    if [ "$late" -gt $((5 * grace_s)) ] || [[ -n "$is_urgent" && "$next" = HUP ]]; then
        say "the launcher has not ended, so it gets the signal $next"
        kill -s "$next" "$launcher" 2> /dev/null
        late=0 next=KILL
    fi
    sleep 0.2
done
wait "$launcher"
launchers_code=$?

if has_code; then
    case "$received $code" in USR1* | " "* | *" 1" | *" 2") exit "$code" ;; esac
    exit $((128 + $(kill -l "$received")))
fi
# With wrong arguments healmpi says what is wrong, and may end without writing its code.
if [ "$launchers_code" = 2 ] && [ -z "$received" ]; then exit 2; fi
say "the job ended without a verdict (the launcher returned $launchers_code); if a run had begun," \
    "\`healmpi merge OUT.h5\` makes a file from its parts, and --resume continues it"
if [ -n "$received" ]; then exit $((128 + $(kill -l "$received"))); fi
case "$launchers_code" in 0 | 3 | 75) exit 1 ;; *) exit "$launchers_code" ;; esac
