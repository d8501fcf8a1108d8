"""What surrounds each call of the API: the ranks, the exceptions of users, temporary folders."""

import contextlib
import numbers
import os
import re
import secrets
import shutil
import socket
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from healmpi.api import hygiene, running, world
from healmpi.engine.guard import RunFailed
from healmpi.engine.stop_conditions import Limits, Stopped
from healmpi.job import process
from healmpi.job.ranks import Ranks, Refused
from healmpi.machine import signals
from healmpi.option_tables import File
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError

ARGUMENTS = {
    "-o": "out=",
    "--force": "force=True",
    "--resume": "resume=True",
    "--keep-state": "keep_state=True",
    "--time-limit": "time_limit=",
    "--checkpoint-every": "checkpoint_every=",
    "--only": "only=",
    "--node": "node=",
    "--world": "world=",
    "--spread": "spread=",
}
"""The flags that messages mention, and what they are called in Python."""


@contextlib.contextmanager
def alone() -> Iterator[None]:
    """Context manager around a call that involves no other rank."""
    with hygiene.like_a_command():
        try:
            try:
                yield
            except Refused as error:
                # The cause is the exception of the user's own code, if there was one.
                raise UsageError(str(error)) from error.__cause__
        except UsageError as error:
            words = re.findall(r"(?<![\w-])--?[a-z-]+", str(error))
            if used := [f"{flag} is {name}" for flag, name in ARGUMENTS.items() if flag in words]:
                error.add_note(f"In Python, {' and '.join(used)}")
            raise


@contextlib.contextmanager
def together(world_name: str, arguments: Mapping[str, Any]) -> Iterator[Ranks]:
    """Context manager around a call that all ranks make.

    - world_name: the argument `world`
    - arguments: values that must be the same on all ranks
    """
    with alone(), _interrupt_for_stop(), signals.passed_on():
        ranks = world.ranks_of(world_name)
        try:
            ranks.check_same(process.comparable(arguments))
            yield ranks
        except Refused, RunFailed, Stopped:  # raised on all ranks
            raise
        except BaseException as error:
            if ranks.size > 1:
                world.give_up(error)
            raise


@contextlib.contextmanager
def _interrupt_for_stop() -> Iterator[None]:
    """Context manager: a KeyboardInterrupt that follows Stopped takes its place and its words."""
    try:
        yield
    except KeyboardInterrupt as interrupt:
        if isinstance(stop := interrupt.__context__, Stopped):
            interrupt.add_note(". ".join([f"healmpi: stopped {stop}", *stop.__notes__]))
            interrupt.__suppress_context__ = True
        raise


def path_or_none(name: str, given: File | None) -> Path | None:
    """The path in an argument. Raises UsageError."""
    if given is None:
        return None
    if not isinstance(given, str | os.PathLike):
        raise UsageError(name, given, "expected a path")
    return path_of(os.fspath(given))


def limits(time_limit: float | str | None, every: int, keep: bool = False) -> Limits:
    """When to stop and to save. Raises UsageError."""
    every = int(every) if isinstance(every, numbers.Integral) else every
    return running.limits(None if time_limit is None else str(time_limit), every, keep)


def check_needs_out(arguments: Mapping[str, Any]) -> None:
    """For a call without `out`: raise UsageError if one of these has a true value."""
    for name, value in arguments.items():
        if value:
            raise UsageError(name, value, "it needs `out`, since nothing is kept without it")


@contextlib.contextmanager
def temporary_folder(ranks: Ranks) -> Iterator[Path]:
    """Context manager: a folder that all ranks see, and that is deleted at the end.

    Hosts rarely share their folder for temporary files, so several of them use the current one.
    """
    is_one_host = len(set(ranks.of_all(socket.gethostname()))) == 1

    def create() -> Path:
        place = Path(tempfile.gettempdir()) if is_one_host else Path.cwd()
        folder = place / f".healmpi-{secrets.token_hex(8)}"
        folder.mkdir(mode=0o700)
        return folder

    folder = ranks.of_first(create)
    try:
        yield folder
        ranks.allgather(None)  # all have read what they need
    finally:
        shutil.rmtree(folder, ignore_errors=True)
