"""The command `healmpi launch`: run a training script as a peer of a team."""

from __future__ import annotations

import argparse
import os
import shlex
import shutil
import socket
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

from healmpi.job.process import say
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError

if TYPE_CHECKING:
    from healmpi.peer.launch.machine import Machine

MOST_LOCAL_PEERS = 64
MOST_PEERS = 1024
MOST_RESTARTS = 10**6
LONGEST_S = 10**6


def add_parser(commands: argparse._SubParsersAction) -> None:
    text = (
        "Runs a training script as a peer of a team. On the first machine it writes the team's "
        "file, which has a key and that machine's address. With a copy of the file, the same command "
        "joins on any other machine. A Hugging Face Trainer and a Lightning Trainer need no edit; a "
        "loop of your own calls healmpi.Peer(model, optimizer=optimizer). The exit code is the "
        "script's, or 2 if it has made no peer, is refused, or cannot reach the team."
    )
    launch = commands.add_parser("launch", help="run a script as a peer", description=text)
    text = "a Python file, or a program such as torchrun, with its arguments"
    launch.add_argument("script", nargs=argparse.REMAINDER, metavar="SCRIPT ...", help=text)
    text = "the team's file; a new one begins a new training (default: team.toml)"
    launch.add_argument("--team", type=path_of, default="team.toml", metavar="FILE", help=text)
    text = "go on from the checkpoints, although the command or its files have changed"
    launch.add_argument("--resume", action="store_true", help=text)
    text = "wait for so many peers before the first step (default: --local-peers)"
    launch.add_argument("--min-peers", type=int, metavar="N", help=text)
    text = "start so many peers on this machine; {peer} in the command is their number (default: 1)"
    launch.add_argument("--local-peers", type=int, default=1, metavar="N", help=text)
    text = "start a script that has crashed again so often (default: 3)"
    launch.add_argument("--max-restarts", type=int, default=3, metavar="N", help=text)
    text = "HOST:PORT at which this machine accepts peers (default: its network address, port 7460)"
    launch.add_argument("--listen", metavar="ADDRESS", help=text)
    text = "HOST:PORT under which others reach it (default: that of --listen)"
    launch.add_argument("--advertise", metavar="ADDRESS", help=text)
    text = "open no port; otherwise a peer only dials out if the team cannot call it"
    launch.add_argument("--dial-out", action="store_true", help=text)
    text = "each peer keeps its checkpoint in a folder inside (default: beside the team's file)"
    launch.add_argument("--checkpoint", type=path_of, metavar="FOLDER", help=text)
    text = "time between two checkpoints (default: 60)"
    launch.add_argument("--checkpoint-every", type=float, metavar="SECONDS", help=text)
    text = "a TOML file with a peer's options, which must be the same on all machines"
    launch.add_argument("--options", type=path_of, metavar="FILE", help=text)
    text = "whether each step waits for its average, as in DDP (default: where that pays)"
    launch.add_argument("--wait", action=argparse.BooleanOptionalAction, help=text)
    text = "longest wait for the team, and for --min-peers (default: 600)"
    launch.add_argument("--timeout", type=float, metavar="SECONDS", help=text)


def execute(options: argparse.Namespace) -> int:
    from healmpi.peer.launch.machine import Machine, Wishes
    from healmpi.peer.launch.supervisor import Supervision, supervise

    if "TORCHELASTIC_RUN_ID" in os.environ:
        raise UsageError("torchrun comes after this command: healmpi launch torchrun ... train.py")
    _check_range("--local-peers", options.local_peers, 1, MOST_LOCAL_PEERS)
    _check_range("--max-restarts", options.max_restarts, 0, MOST_RESTARTS)
    words = options.script[1:] if options.script[:1] == ["--"] else options.script
    command = _command_of(words)
    if "--help" in command or command[-1] == "-h":  # that needs no team
        return subprocess.call(command, env=options.environment)
    wishes = Wishes(
        script=words,
        resumes=options.resume,
        team=options.team,
        listen=options.listen,
        advertise=options.advertise,
        dials_out=options.dial_out,
        local_peers=options.local_peers,
        checkpoint=options.checkpoint,
        options=options.options,
        defaults=_peer_arguments(options),
    )
    machine = Machine(wishes)
    for line in _introduction(machine, options):
        say(line)
    machine.check_folders()
    if options.local_peers > 1:  # or their threads would compete for the cores
        threads = max(1, len(os.sched_getaffinity(0)) // options.local_peers)
        options.environment.setdefault("OMP_NUM_THREADS", str(threads))
    numbers = map(str, machine.numbers)
    commands = [[word.replace("{peer}", number) for word in command] for number in numbers]
    supervision = Supervision(options.environment, options.max_restarts, say)
    return supervise(commands, machine.peers, supervision)


def _check_range(option: str, value: float | None, least: int, most: int) -> None:
    if value is not None and not least <= value <= most:
        raise UsageError(option, value, f"expected a number from {least} to {most}")


def _peer_arguments(options: argparse.Namespace) -> dict[str, Any]:
    """Raises UsageError."""
    from healmpi.peer.checkpoint.writer import interval_of
    from healmpi.peer.options import read_plan

    _check_range("--min-peers", options.min_peers, 1, MOST_PEERS)
    _check_range("--timeout", options.timeout, 0, LONGEST_S)
    interval_of("--checkpoint-every", options.checkpoint_every, options.team)
    if options.options is not None:
        read_plan(options.options)
    return {
        "min_peers": options.min_peers or options.local_peers,
        "checkpoint_every": options.checkpoint_every,
        "timeout": options.timeout,
        "wait": options.wait,
    }


def _command_of(words: list[str]) -> list[str]:
    """A Python file runs in healmpi's Python. Raises UsageError."""
    if not words:
        raise UsageError("the script is missing, as in: healmpi launch train.py --epochs 3")
    first, *arguments = words
    if os.path.basename(first) == "srun":
        raise UsageError("srun comes before this command: srun healmpi launch train.py")
    if first.endswith(".py") and os.path.isfile(first):
        return [sys.executable, first, *arguments]
    beside = os.path.dirname(sys.executable)
    program = shutil.which(first) or shutil.which(first, path=beside)
    if program is None:
        raise UsageError("SCRIPT", first, "expected a Python file that exists, or a program")
    return [program, *arguments]


def _introduction(machine: Machine, options: argparse.Namespace) -> list[str]:
    """What this machine does, and what its user may do next."""
    file: Path = options.team
    first = machine.team.addresses[0]
    host = socket.gethostname()
    kept = f"its checkpoints are in {machine.folder}"
    if not machine.is_new:
        role = "is the first machine of" if machine.peers[0].is_first else "joins"
        return [f"{host} {role} the team of {file}, at {first}; {kept}"]
    lines = [f"wrote {file}: {host} founds a new team at {first}; {kept}"]
    if first.is_in_numbers and first.ip.is_loopback:
        return [*lines, "only this machine can reach that address; --listen chooses another"]
    copy = shlex.join(["scp", "-p", str(file), "MACHINE:FOLDER"])
    return [
        *lines,
        f"to add a machine, copy that file, which has the team's key:  {copy}",
        "then run the same command there, without --listen and --advertise"
        if options.listen
        else "then run the same command there",
    ]
