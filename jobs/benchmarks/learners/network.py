"""A network for one team, in namespaces that end with its processes. Nothing else is reachable.

The processes share loopback, or each has a namespace of its own with a slow link to a switch.
"""

import os
import socket
import subprocess
from pathlib import Path

FIRST_PORT = 7460
COMMAND_S = 30

FAST_MBIT = 10_000
"""The rate of a slow link while nothing is measured."""

LEAST_BURST_BYTES = 4096
BURST_S = 0.005
"""A link may send ahead for this long. With less, the timers of a fast link cannot keep its rate."""


def _execute(command: str) -> None:
    subprocess.run(command.split(), check=True, timeout=COMMAND_S)


def _new_namespace() -> int:
    """Move this process to a network that has only loopback, and return its file descriptor."""
    os.unshare(os.CLONE_NEWNET)
    _execute("ip link set lo up")
    return os.open("/proc/self/ns/net", os.O_RDONLY)


def _become_root() -> None:
    """Enter a user namespace, in which an ordinary user may create networks."""
    user = os.getuid()
    group = os.getgid()
    os.unshare(os.CLONE_NEWUSER)
    Path("/proc/self/setgroups").write_text("deny")
    Path("/proc/self/uid_map").write_text(f"0 {user} 1")
    Path("/proc/self/gid_map").write_text(f"0 {group} 1")


def isolate() -> None:
    """Leave this process only loopback, also under the host's name, which torchft hands out."""
    _become_root()
    os.close(_new_namespace())
    os.unshare(os.CLONE_NEWUTS)
    socket.sethostname("localhost")
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    os.environ["no_proxy"] = "*"


class Network:
    """Moves the process that creates it into a new network. Its children then call `enter`."""

    def __init__(self, processes: int, link_mbit: float) -> None:
        _become_root()
        self._switch = _new_namespace()
        self._namespaces: list[int] = []
        self.hosts = ["127.0.0.1"] * processes
        if link_mbit:
            _execute("ip link add name switch up type bridge")
            self.hosts = [self._add_host(index) for index in range(processes)]
            self.limit(link_mbit)
        self.addresses = [f"{host}:{FIRST_PORT + index}" for index, host in enumerate(self.hosts)]

    def _add_host(self, index: int) -> str:
        host = f"10.0.0.{index + 1}"
        switch = f"/proc/{os.getpid()}/fd/{self._switch}"

        self._namespaces.append(_new_namespace())
        _execute(f"ip link add name uplink type veth peer name port{index} netns {switch}")
        _execute(f"ip address add {host}/24 dev uplink")
        _execute("ip link set uplink up")

        os.setns(self._switch, os.CLONE_NEWNET)
        _execute(f"ip link set port{index} master switch up")
        return host

    def limit(self, link_mbit: float) -> None:
        """Set the rate of all links, in both directions. Any of the processes may call this."""
        burst_bytes = max(LEAST_BURST_BYTES, round(link_mbit * 1e6 / 8 * BURST_S))
        limit = f"root tbf rate {link_mbit}mbit burst {burst_bytes} latency 100ms"
        home = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        for index, namespace in enumerate(self._namespaces):
            os.setns(namespace, os.CLONE_NEWNET)
            _execute(f"tc qdisc replace dev uplink {limit}")
            os.setns(self._switch, os.CLONE_NEWNET)
            _execute(f"tc qdisc replace dev port{index} {limit}")
        os.setns(home, os.CLONE_NEWNET)
        os.close(home)

    def enter(self, index: int) -> None:
        """Move this process to its host."""
        if self._namespaces:
            os.setns(self._namespaces[index], os.CLONE_NEWNET)
        os.environ["GLOO_SOCKET_IFNAME"] = "uplink" if self._namespaces else "lo"

    def bytes_sent(self) -> int:
        """Return what all hosts have sent so far: what loopback or the switch's ports have got."""
        lines = Path("/proc/self/net/dev").read_text().splitlines()
        interfaces = [line.replace(":", " ").split() for line in lines]
        return sum(int(fields[1]) for fields in interfaces if fields[0].startswith(("lo", "port")))
