#!/usr/bin/env bash
# Starts a real Slurm on this machine, to test job scripts. The default partition has four nodes of
# two cores. The partition `threads` has two nodes of two cores with two threads each.
# Needs root, but neither systemd nor cgroups. Starts in a few seconds and writes only to DIR.
#
#   jobs/slurm/local-cluster.sh install          installs Debian's packages if they are missing
#   jobs/slurm/local-cluster.sh start DIR [PID]  returns when all nodes are idle. The cluster ends
#                                                when process PID ends
#   export SLURM_CONF=DIR/slurm.conf             makes sinfo, sbatch, srun and squeue use it
#   jobs/slurm/local-cluster.sh stop DIR         ends all daemons, jobs and their processes
#
# The job scripts ask for larger machines; docs/clusters.md has the options that make them fit.
# Exit code 77: Slurm cannot run on this machine; the reason is on stderr.
# All sockets are on the loopback interface and use free ports. A new key excludes other users.
set -euo pipefail

# What the nodes t1 and t2 take their processor for. Core 0 has the CPUs 0 and 2, and core 1 has 1
# and 3, so that each core has one CPU that exists on a machine with only two.
TWO_THREADS="package:1 core:2 pu:2(indexes=0,2,1,3)"

main() {
    case "${1:-}" in
        install) install_slurm ;;
        start) start "${2:?which folder?}" "${3:-}" ;;
        stop) stop "${2:?which folder?}" ;;
        *) sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//;p}' "$0"; exit 2 ;;
    esac
}

impossible() { echo "no Slurm here: $1" >&2; exit 77; }

installed() { command -v slurmctld slurmd srun munged > /dev/null; }

install_slurm() {
    installed && return
    [ "$(id -u)" = 0 ] || impossible "not installed, and only root can install it"
    command -v apt-get > /dev/null || impossible "not installed, and there is no apt-get"
    # In a container the packages cannot start their daemons, which are not needed here.
    # libpmix-dev has the file libpmix.so, which `srun --mpi=pmix` loads.
    export DEBIAN_FRONTEND=noninteractive
    { timeout 120 apt-get update && timeout 240 apt-get install -y --no-install-recommends slurmctld slurmd slurm-client munge libpmix-dev; } > /dev/null 2>&1 ||
        impossible "apt-get could not install slurmctld, slurmd and slurm-client"
}

start() {
    [ "$(id -u)" = 0 ] || impossible "the daemons must be started by root"
    installed || impossible "not installed: bash jobs/slurm/local-cluster.sh install"
    mkdir -p "$1"
    dir=$(cd "$1" && pwd)
    [ ! -e "$dir/slurm.conf" ] || { echo "$dir has a cluster already" >&2; exit 2; }
    trap 'stop "$dir"' EXIT
    configure
    guard "${2:-$$}" &  # without PID: stop the cluster if this script is killed during the start
    guard=$!
    # --force: munged otherwise rejects folders that other users cannot read, such as pytest's.
    daemon munged munged --foreground --force --socket="$dir/munge.socket" --key-file="$dir/munge.key" --pid-file="$dir/munged.pid" \
        --log-file="$dir/munged.log" --seed-file="$dir/munge.seed"
    await "munged" test -S "$dir/munge.socket"
    daemon slurmctld slurmctld -D -i -f "$dir/slurm.conf"
    await "slurmctld" timeout 2 scontrol ping
    for node in n1 n2 n3 n4; do start_node "$node"; done
    for node in t1 t2; do HWLOC_SYNTHETIC="$TWO_THREADS" start_node "$node"; done
    await "the nodes" nodes_are_idle
    [ -n "${2:-}" ] || kill "$guard"
    trap - EXIT
}

start_node() {  # NAME   PMIx finds the ranks of a node only if it knows the node by Slurm's name
    mkdir -p "$dir/tmp.$1"
    PMIX_HOSTNAME="$1" daemon "$1" slurmd -D -N "$1" -f "$dir/slurm.conf"
}

configure() {
    local ports
    # All ports are held at the same time, so that they differ. They are outside the range from which
    # other programs get theirs until the daemons use them.
    mapfile -t ports < <(python3 -c '
import contextlib, random, socket
low, high = map(int, open("/proc/sys/net/ipv4/ip_local_port_range").read().split())
free = sorted(set(range(10_000, 65_536)) - set(range(low, high + 1)))
held = []
while len(held) < 7:
    with contextlib.suppress(OSError):
        held.append(socket.create_server(("127.0.0.1", random.choice(free or [0]))))
print(*(one.getsockname()[1] for one in held), sep="\n")')
    (umask 077; head -c 128 /dev/urandom > "$dir/munge.key")
    rm -rf "$dir/state" "$dir"/spool.??
    mkdir -p "$dir/state"
    cat > "$dir/slurm.conf" <<CONF
ClusterName=healmpi
SlurmctldHost=$(hostname -s)(127.0.0.1)
SlurmUser=root
SlurmctldPort=${ports[0]}
CommunicationParameters=NoInAddrAny,NoCtldInAddrAny
AuthType=auth/munge
CredType=cred/munge
# A requeued job waits until its old credential expires, by default two minutes.
AuthInfo=socket=$dir/munge.socket,cred_expire=5
ProctrackType=proctrack/linuxproc
TaskPlugin=task/affinity
SlurmdParameters=config_overrides
JobAcctGatherType=jobacct_gather/none
AccountingStorageType=accounting_storage/none
GresTypes=gpu
SelectType=select/cons_tres
SelectTypeParameters=CR_Core
SchedulerParameters=bf_interval=1,sched_interval=1,sched_min_interval=100000
ReturnToService=2
EnforcePartLimits=ALL
MpiDefault=none
KillWait=30
# Tests also look at jobs that ended long ago.
MinJobAge=86400
MessageTimeout=20
StateSaveLocation=$dir/state
SlurmdSpoolDir=$dir/spool.%n
# PMIx creates a folder of the same name on each node.
TmpFS=$dir/tmp.%n
SlurmctldPidFile=$dir/slurmctld.pid
SlurmdPidFile=$dir/slurmd.%n.pid
SlurmctldLogFile=$dir/slurmctld.log
SlurmdLogFile=$dir/slurmd.%n.log
$(for number in 1 2 3 4; do echo "NodeName=n$number NodeHostname=$(hostname -s) NodeAddr=127.0.0.1 Port=${ports[$number]} CPUs=2 RealMemory=4000 Gres=gpu:2"; done)
$(for number in 1 2; do echo "NodeName=t$number NodeHostname=$(hostname -s) NodeAddr=127.0.0.1 Port=${ports[4 + number]} Sockets=1 CoresPerSocket=2 ThreadsPerCore=2 RealMemory=4000 Gres=gpu:2"; done)
PartitionName=test Nodes=n[1-4] Default=YES MaxTime=1-0 State=UP
PartitionName=threads Nodes=t[1-2] MaxTime=1-0 State=UP
CONF
    # Two devices that every machine has represent GPUs. Slurm only counts and assigns them.
    printf 'Name=gpu File=%s\n' /dev/null /dev/zero > "$dir/gres.conf"
    export SLURM_CONF="$dir/slurm.conf"
}

daemon() {  # NAME COMMAND...   `stop` finds the process by the variable HEALMPI_CLUSTER
    local name=$1; shift
    HEALMPI_CLUSTER="$dir" SLURM_CONF="$dir/slurm.conf" setsid "$@" < /dev/null > "$dir/$name.out" 2>&1 &
}

await() {  # WHAT COMMAND...
    local what=$1 until=$((SECONDS + 60)); shift
    until "$@" > /dev/null 2>&1; do
        [ "$SECONDS" -lt "$until" ] || { tail -n 5 "$dir"/*.out "$dir"/*.log >&2; echo "$what did not come up in 60 s" >&2; exit 1; }
        sleep 0.1
    done
}

nodes_are_idle() { [ "$(timeout 5 sinfo -h -N -t idle -o %N | sort -u | wc -l)" = 6 ]; }

guard() {  # PID   stop the cluster when this process has ended
    # shellcheck disable=SC2016
    HEALMPI_CLUSTER="$dir" exec setsid bash -c 'tail --pid="$1" --sleep-interval=0.3 -f /dev/null; exec bash "$2" stop "$3"' guard "$1" "$0" "$dir" \
        < /dev/null > /dev/null 2>&1
}

stop() {
    dir=$(cd "$1" && pwd) || exit 0
    [ -e "$dir/slurm.conf" ] || return 0
    local signal until
    # slurmstepd ignores TERM.
    for signal in TERM:1 KILL:3; do
        end_all "${signal%:*}"
        until=$((SECONDS + ${signal#*:}))
        while [ -n "$(ours)" ] && [ "$SECONDS" -lt "$until" ]; do sleep 0.1; done
    done
    rm -f "$dir/slurm.conf" "$dir/munge.key" "$dir/munge.socket"
}

# Print the ids of all processes of the cluster. Daemons and the guard have HEALMPI_CLUSTER in their
# environment, and processes of jobs have a job id and our configuration. slurmstepd overwrites its
# environment, but has our log file open.
ours() {
    {
        marked "HEALMPI_CLUSTER=$dir" /proc/[0-9]*/environ
        # shellcheck disable=SC2046  # one word per file is intended
        marked "SLURM_JOB_ID=[0-9]*" $(marked "SLURM_CONF=$dir/slurm.conf" /proc/[0-9]*/environ)
        grep -lsx slurmstepd /proc/[0-9]*/comm | sed 's/comm$/fd/' | xargs -r -I {} find {} -lname "$dir/*" 2> /dev/null
    } | cut -d / -f 3 | sort -u | grep -vx $$
}

marked() { grep -lszx "$@" /dev/null; }

end_all() {
    local process
    for process in $(ours); do kill -"$1" "$process" 2> /dev/null || true; done
}

main "$@"
