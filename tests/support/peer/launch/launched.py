"""Starts `healmpi launch` as a user does. Its script needs a Python that is not forked."""

import os
import signal

from support.launch import finish, processes, python, start
from support.peer.peers import free_address

DEADLINE_S = 280


def start_launcher(folder, *words, on=(), **environment):
    """A new team stays on loopback, unless `on` leads to a test host."""
    is_first = not on and not (folder / "team.toml").exists()
    listen = ["--listen", free_address()] if is_first and "--listen" not in words else []
    # A shell that runs the tests in the background may ignore some signals.
    command = ["env", "--default-signal", *on, python(), "-m", "healmpi", "launch", *listen, *words]
    return start(
        command, folder, **{"GLOO_SOCKET_IFNAME": "lo", "PYTHONUNBUFFERED": "1"} | environment
    )


def run_launcher(folder, *words, **environment):
    return finish(start_launcher(folder, *words, **environment), DEADLINE_S)


def neighbouring_ports():
    """The first of two, at an address of loopback that is this process's alone."""
    return ".".join(map(str, (127, *os.getpid().to_bytes(3)))) + ":19000"


def kill_all(launcher, folder):
    """As if the machine had died."""
    for process in processes(launcher, folder):
        os.kill(process, signal.SIGKILL)
    return finish(launcher, DEADLINE_S)
