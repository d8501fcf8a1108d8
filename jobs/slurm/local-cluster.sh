#!/usr/bin/env bash
# Starts a real Slurm on this machine, to test job scripts. The default partition has four nodes of
# two cores. The partition `threads` has two nodes of two cores with two threads each.
# Needs root, but neither systemd nor cgroups. Starts in a few seconds and writes only to DIR.
# Daemons and jobs have a PID namespace of their own, so they neither see nor signal other processes.
# Each node has its own content in DIR/disk, like a local disk. From outside, that is DIR/disk.NODE.
#
#   jobs/slurm/local-cluster.sh install          installs Debian's packages if they are missing
#   jobs/slurm/local-cluster.sh start DIR [PID]  returns when all nodes are idle. The cluster ends
#                                                when process PID ends
#   export SLURM_CONF=DIR/slurm.conf             makes sinfo, sbatch, srun and squeue use it
#   jobs/slurm/local-cluster.sh stop DIR         ends the namespace, with all daemons and jobs
#
# The job scripts ask for larger machines; docs/clusters.md has the options that make them fit.
# Exit code 77: Slurm cannot run on this machine; the reason is on stderr.
# All sockets are on the loopback interface and use free ports. A new key excludes other users.
set -euo pipefail

# What the nodes t1 and t2 take their processor for. Core 0 has the CPUs 0 and 2, and core 1 has 1
# and 3, so that each core has one CPU that exists on a machine with only two.
TWO_THREADS="package:1 core:2 pu:2(indexes=0,2,1,3)"

# Runs a command as the first process of a new PID namespace, with a /proc that shows only this
# namespace. When the first process ends, Linux kills all others in it.
IN_NAMESPACE=(unshare --pid --fork --kill-child --mount-proc)

main() {
    case "${1:-}" in
        install) install_slurm ;;
        start) start "${2:?which folder?}" "${3:-}" ;;
        stop) stop "${2:?which folder?}" ;;
        keep) keep "$2" "$3" ;;  # this command and the next are steps of `start`
        first-process) first_process "$2" ;;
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

start() {  # DIR OWNER
    local owner=$2 why
    [[ "$owner" =~ ^([1-9][0-9]*)?$ ]] || { echo "PID = '$owner' is not allowed: expected the id of a process" >&2; exit 2; }
    [ "$(id -u)" = 0 ] || impossible "the daemons must be started by root"
    installed || impossible "not installed: bash jobs/slurm/local-cluster.sh install"
    why=$("${IN_NAMESPACE[@]}" true 2>&1) ||
        impossible "it needs a PID namespace, which cannot be made ($why); a container needs the capability SYS_ADMIN"
    mkdir -p "$1"
    dir=$(cd "$1" && pwd)
    [ ! -e "$dir/slurm.conf" ] || { echo "$dir has a cluster already" >&2; exit 2; }
    touch "$dir/cluster.running" "$dir/cluster.lock"
    trap 'stop "$dir"' EXIT
    configure
    setsid flock "$dir/cluster.lock" bash "$0" keep "$dir" "$owner" < /dev/null > "$dir/cluster.out" 2>&1 &
    await "the nodes" nodes_are_idle
    trap - EXIT
}

# Run the namespace until `stop` removes the file cluster.running, or the owner ends. The end of the
# loop closes the standard input of the first process.
keep() {  # DIR OWNER
    dir=$1
    trap remove_configuration EXIT
    while [ -e "$dir/cluster.running" ] && { [ -z "$2" ] || kill -0 "$2"; }; do sleep 0.2; done |
        "${IN_NAMESPACE[@]}" bash "$0" first-process "$dir"
}

# Start the daemons, and wait until the standard input is closed. Meanwhile bash reaps orphans.
first_process() {  # DIR
    dir=$1
    [ $$ = 1 ] || { echo "first-process is a step of the command start" >&2; exit 2; }
    start_daemons &
    cat > /dev/null
}

start_daemons() {
    # --force: munged otherwise rejects folders that other users cannot read, such as pytest's.
    daemon munged munged --foreground --force --socket="$dir/munge.socket" --key-file="$dir/munge.key" --pid-file="$dir/munged.pid" \
        --log-file="$dir/munged.log" --seed-file="$dir/munge.seed"
    await "munged" test -S "$dir/munge.socket"
    daemon slurmctld slurmctld -D -i -f "$dir/slurm.conf"
    await "slurmctld" timeout 2 scontrol ping
    for node in n1 n2 n3 n4; do start_node "$node"; done
    for node in t1 t2; do HWLOC_SYNTHETIC="$TWO_THREADS" start_node "$node"; done
    touch "$dir/cluster.started"
}

start_node() {  # NAME   PMIx finds the ranks of a node only if it knows the node by Slurm's name
    mkdir -p "$dir/tmp.$1" "$dir/disk.$1" "$dir/disk"
    # shellcheck disable=SC2016
    local with_disk=(unshare --mount sh -c 'mount --no-mtab --bind "$1" "$2" && shift 2 && exec "$@"' sh "$dir/disk.$1" "$dir/disk")
    PMIX_HOSTNAME="$1" daemon "$1" "${with_disk[@]}" slurmd -D -N "$1" -f "$dir/slurm.conf"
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
    rm -rf "$dir/state" "$dir"/spool.?? "$dir/cluster.started"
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

daemon() {  # NAME COMMAND...
    local name=$1; shift
    setsid "$@" < /dev/null > "$dir/$name.out" 2>&1 &
}

await() {  # WHAT COMMAND...
    local what=$1 until=$((SECONDS + 60)); shift
    until "$@" > /dev/null 2>&1; do
        [ "$SECONDS" -lt "$until" ] || { tail -n 5 "$dir"/*.out "$dir"/*.log >&2; echo "$what did not come up in 60 s" >&2; exit 1; }
        sleep 0.1
    done
}

nodes_are_idle() {
    [ -e "$dir/cluster.started" ] && [ "$(timeout 5 sinfo -h -N -t idle -o %N | sort -u | wc -l)" = 6 ]
}

stop() {  # DIR
    [ -e "$1/cluster.lock" ] || return 0
    dir=$(cd "$1" && pwd)
    rm -f "$dir/cluster.running"
    # `keep` holds the lock until no process of the namespace is left.
    flock --wait 60 "$dir/cluster.lock" true || { echo "the cluster in $dir has not ended in 60 s" >&2; exit 1; }
    remove_configuration
}

remove_configuration() { rm -f "$dir/cluster.running" "$dir/slurm.conf" "$dir/munge.key" "$dir/munge.socket"; }

main "$@"
