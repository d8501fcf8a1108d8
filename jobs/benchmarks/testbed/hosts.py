"""Several hosts on this machine: network namespaces that are joined by a bridge.

    with Hosts(4) as hosts:
        hosts.delay("h3", 20)
        run_command([*hosts.mpirun("openmpi", 4), "-m", "healmpi", ...], folder)

The hosts are named h1, h2, ... They share cores and files, and can reach only each other: the
bridge is in a namespace of its own. Each namespace is held by a process that ends with this one, so
nothing is left behind. This needs root and iproute2; `delay` also needs Debian's packages
vde-switch and vde-wirefilter, and `drop_inbound` needs nftables.
"""

import contextlib
import itertools
import os
import re
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from testbed import launching
from testbed.launching import Unavailable

SUBNET = "10.77.0"
"""The address of h1 is this followed by .1."""

SWITCH = "switch"

REMOTE_SHELL = """#!/bin/sh
# Stands in for ssh: runs a line of the shell on a host, in the home folder, in a new environment.
while [ "${{1#-}}" != "$1" ]; do shift; done
host=$1; shift
case "$host" in
{cases}
    *) echo "connect to host $host: No route to host" >&2; exit 255 ;;
esac
cd && exec nsenter --target "$holder" --net --uts env -i HOME="$HOME" TMPDIR="$TMPDIR" PATH=/usr/bin:/bin sh -c "$*"
"""

FIREWALL = """
table inet firewall {
    counter dropped_calls {}
    chain inbound {
        type filter hook input priority 0; policy drop;
        ct state established,related accept
        tcp flags & (syn | ack) == syn counter name dropped_calls
    }
}
"""


def _require(*programs: str) -> None:
    """Raise Unavailable if a program is missing."""
    for program in programs:
        if shutil.which(program) is None:
            raise Unavailable(f"no {program}: as root, HEALMPI_SYSTEM_PACKAGES=1 installs it")


class Hosts:
    """Context manager for `count` hosts. Raises Unavailable if they cannot be created."""

    def __init__(self, count: int = 4):
        self.names = [f"h{number}" for number in range(1, count + 1)]
        self._holders: dict[str, subprocess.Popen] = {}
        self._delayed: dict[str, list[subprocess.Popen]] = {}

    def __enter__(self) -> Hosts:
        _require("ip", "unshare", "nsenter")
        if subprocess.run(["unshare", "--net", "--uts", "true"], capture_output=True).returncode:
            raise Unavailable(
                "test hosts need root, with the permission to create network namespaces"
            )
        with contextlib.ExitStack() as undo:
            self._folder = Path(undo.enter_context(tempfile.TemporaryDirectory(prefix="hosts-")))
            undo.callback(self._remove)
            self._create()
            self._undo = undo.pop_all()
        return self

    def __exit__(self, *error: object) -> None:
        self._undo.close()

    def _create(self) -> None:
        for name in (SWITCH, *self.names):
            # MPI assumes that ranks on hosts of the same name share memory.
            line = f"hostname {name} && ip link set lo up && echo && exec cat"
            holder = self._holders[name] = subprocess.Popen(
                ["unshare", "--net", "--uts", "sh", "-c", line],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
            )
            assert holder.stdout.readline()
        self.ip(SWITCH, "link add net up type bridge")
        for name in self.names:
            cable = f"type veth peer name eth0 netns {self._holders[name].pid}"
            self.ip(SWITCH, f"link add {name} {cable}", f"link set {name} master net up")
            self.ip(name, f"address add {self.address(name)}/24 dev eth0", "link set eth0 up")
        cases = "\n".join(
            f"    {name} | {self.address(name)}) holder={self._holders[name].pid} ;;"
            for name in self.names
        )
        self.remote_shell.write_text(REMOTE_SHELL.format(cases=cases))
        self.remote_shell.chmod(0o755)

    def _remove(self) -> None:
        for name in self._holders:
            self.crash(name)
        for process in itertools.chain(self._holders.values(), *self._delayed.values()):
            process.communicate()

    @property
    def remote_shell(self) -> Path:
        """A program that launchers can use instead of ssh."""
        return self._folder / "remote-shell"

    def address(self, host: str) -> str:
        return f"{SUBNET}.{host[1:]}"

    def on(self, host: str) -> list[str]:
        """Return the first words of a command line that runs on this host."""
        return ["nsenter", "--target", str(self._holders[host].pid), "--net", "--uts"]

    def ip(self, host: str, *commands: str) -> None:
        """Run commands of iproute2's `ip` on a host."""
        lines = "\n".join(commands)
        subprocess.run([*self.on(host), "ip", "-batch", "-"], input=lines, text=True, check=True)

    def mpirun(self, flavour: str, ranks: int, *options: str) -> list[str | Path]:
        """Like launching.mpirun, but mpirun runs on h1 and gives the hosts one rank after another."""
        launcher, *_, python = launching.mpirun(flavour, ranks)
        used = [self.address(name) for name in self.names[:ranks]]
        if flavour == "openmpi":
            slots = ",".join(f"{address}:{ranks}" for address in used)
            # Without --bind-to, all hosts would bind their first rank to the same core.
            placing = ["--host", slots, "--map-by", "node", "--bind-to", "none"]
            placing += ["--mca", "plm_rsh_agent", self.remote_shell]
        else:
            placing = ["-hosts", ",".join(used), "-launcher", "rsh"]
            placing += ["-launcher-exec", self.remote_shell]
            # Otherwise UCX finds out that the hosts share memory, and bypasses their network.
            placing += ["-genv", "UCX_TLS", "tcp,self"]
        return [*self.on("h1"), launcher, *placing, *options, "-n", str(ranks), python]

    def start(
        self,
        arguments: Sequence[str | Path],
        cwd: Path,
        order: Sequence[str] = (),
        port: int = 7460,
    ) -> list[subprocess.Popen]:
        """Start healmpi with --hosts, once on each host. order: the host of each rank."""
        listed = ",".join(f"{self.address(name)}:{port}" for name in order or self.names)
        command = [launching.python(), "-m", "healmpi", *arguments, "--hosts", listed]
        return [
            launching.start_forked([*self.on(name), *command], cwd) for name in order or self.names
        ]

    def with_own_disk(self, disks: Path, place: Path) -> list[str]:
        """Return the first words of a command that sees the folder `disks`/HOST at `place`.

        The command works in that folder, in a mount namespace of its own.
        """
        line = 'mount --bind "$1/$(hostname)" "$2" && cd "$2" && shift 2 && exec "$@"'
        return ["unshare", "--mount", "sh", "-c", line, "sh", str(disks), str(place)]

    # Firewalls.

    def drop_inbound(self, host: str) -> None:
        """From now on, a host drops all packets but those of connections that it has opened."""
        _require("nft")
        command = [*self.on(host), "nft"]
        if subprocess.run([*command, "list", "tables"], capture_output=True).returncode:
            raise Unavailable("firewalls of test hosts need a kernel with nftables")
        subprocess.run([*command, "--file", "-"], input=FIREWALL, text=True, check=True)

    def dropped_calls(self, host: str) -> int:
        """The number of packets that tried to open a connection through a host's firewall."""
        listing = subprocess.check_output([*self.on(host), "nft", "list", "counters"], text=True)
        return int(re.search(r"packets (\d+)", listing)[1])

    # Faults.

    def crash(self, host: str) -> None:
        """Kill all programs on a host, including the launcher's. The host can be used again."""
        holder = self._holders[host].pid
        space = os.readlink(f"/proc/{holder}/ns/net")
        assert space != os.readlink("/proc/self/ns/net")
        for place in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):  # the process has ended
                if int(place.name) != holder and os.readlink(place / "ns" / "net") == space:
                    os.kill(int(place.name), signal.SIGKILL)

    @contextlib.contextmanager
    def cut_off(self, host: str) -> Iterator[None]:
        """Context manager: all packets from and to a host are lost."""
        self.ip(SWITCH, f"link set {host} nomaster")
        try:
            yield
        finally:
            bridge = f"{host}-br" if host in self._delayed else "net"
            self.ip(SWITCH, f"link set {host} master {bridge}")

    def limit(self, host: str, mbit_per_s: float) -> None:
        """Limit the link of a host in each direction. Packets wait in a queue, and none is lost."""
        shaper = f"root tbf rate {mbit_per_s}mbit burst 16kb limit 100mb".split()
        for where, link in (host, "eth0"), (SWITCH, host):
            change = ["tc", "qdisc", "replace", "dev", link]
            subprocess.run([*self.on(where), *change, *shaper], check=True)

    def delay(self, host: str, ms: float) -> None:
        """Delay all packets from and to a host. Can be called once for each host."""
        begin = self.prepare_delay(host, ms)
        begin()

    def prepare_delay(self, host: str, ms: float) -> Callable[[], None]:
        """Do the slow part of `delay`, and return a function that makes the delay begin.

        Not every kernel has netem, so packets take a detour through the program wirefilter:
        host - bridge - tap - vde_switch - wirefilter - tap - the bridge of all hosts.
        """
        _require("vde_switch", "wirefilter")
        if not Path("/dev/net/tun").exists():
            raise Unavailable("delays between test hosts need /dev/net/tun")
        near, far, bridge = f"{host}-a", f"{host}-b", f"{host}-br"
        self.ip(
            SWITCH,
            *(f"tuntap add {tap} mode tap" for tap in (near, far)),
            f"link add {bridge} up type bridge",
            f"link set {near} master {bridge} up",
            f"link set {far} master net up",
        )
        socket, started = self._folder / host, self._delayed.setdefault(host, [])

        def start(*command: str | Path) -> None:
            # Both programs end when their standard input is closed.
            quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
            started.append(
                subprocess.Popen([*self.on(SWITCH), *command], stdin=subprocess.PIPE, **quiet)
            )

        def is_ready() -> bool:
            # wirefilter ends at once if the switch does not listen yet.
            if len(started) == 1 or started[-1].poll() is not None:
                start("wirefilter", "-v", f"{socket}:tap://{far}", "-d", str(ms))
            return self._is_up(near) and self._is_up(far)

        start("vde_switch", "--hub", "--tap", near, "--sock", socket)
        launching.wait_until(is_ready, 30, "wirefilter has started")
        return lambda: self.ip(SWITCH, f"link set {host} master {bridge}")

    def _is_up(self, link: str) -> bool:
        command = [*self.on(SWITCH), "bridge", "link", "show", "dev", link]
        return "forwarding" in subprocess.run(command, capture_output=True, text=True).stdout
