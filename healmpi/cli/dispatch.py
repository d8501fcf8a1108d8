"""Parses the command line, executes one of COMMANDS, and turns errors into exit codes.

Exit codes: 0 valid; 1 an error of healmpi or of the machine; 2 wrong usage; 3 the run is complete
but not valid; 75 (EX_TEMPFAIL) stopped early with its state saved, so that the same command can
continue it. Under mpirun only rank 0 prints.
"""

import argparse
import atexit
import contextlib
import gc
import os
import sys
import time
from collections.abc import Iterable, Sequence
from importlib import import_module
from types import ModuleType

from healmpi.api.hygiene import borrowed_process
from healmpi.engine.stop_conditions import Rejoining
from healmpi.files.standard_streams import guard_output
from healmpi.job import process
from healmpi.job.process import STOPPED, USAGE, VALID, complain
from healmpi.job.ranks import Refused
from healmpi.machine import frame_modules, signals
from healmpi.network.urls import without_secrets
from healmpi.results.commit import with_commit
from healmpi.settings import UsageError
from healmpi.version import __version__

COMMANDS = (
    "run",
    "suite",
    "info",
    "export-model",
    "verify",
    "merge",
    "replay",
    "ledger",
    "bench",
    "pattern",
    "check-reference",
    "jobs",
    "demo",
    "launch",
    "key",
    "team",
    "hub",
    "status",
    "predict",
)
"""The commands, in the order of `--help`. Each has a file of its name in this folder."""

FOR_PEERS = ("launch", "key", "team", "hub", "status", "predict")
"""Commands that are parsed without the others, whose files load the benchmark and its data sets."""


def main(given: Sequence[str] | None = None) -> int:
    """Run a command and return its exit code. The settings of the process are left as they were.

    - given: the arguments; None: those of sys.argv
    """
    if given is None:
        _own_process()
        return _in_turn([None])
    with signals.passed_on():
        return _in_turn([given])


def main_of_several(commands: Iterable[Sequence[str]]) -> int:
    """Like `main` for a whole program: run commands on the same ranks, until one of them fails."""
    _own_process()
    return _in_turn(commands)


def _own_process() -> None:
    guard_output()
    frame_modules.find_by_name()
    atexit.register(_skip_last_collection)


def _skip_last_collection() -> None:
    """Searching torch's objects for garbage takes almost half a second when Python ends.

    triton, which torch's build for GPUs may import, would report its frozen objects as leaks.
    """
    if "triton" not in sys.modules:
        gc.freeze()


def _in_turn(commands: Iterable[Sequence[str] | None]) -> int:
    code, exit_file = VALID, None
    environment = dict(os.environ)  # without healmpi's own settings, for a user's script
    try:
        for given in commands:
            with borrowed_process():
                options = _parsed(given)
                options.is_called = given is not None
                if options.command == "launch":  # ranks compare and show the options of others
                    options.environment = environment
                exit_file = getattr(options, "exit_file", None)
                if exit_file is not None:  # an earlier code must not remain if this job dies
                    with contextlib.suppress(OSError):
                        os.truncate(exit_file, 0)
                code = _execute(options)
            if code != VALID:
                break
        return process.leave(code, exit_file)
    except Refused as error:  # raised on all ranks
        return process.leave(complain(error), exit_file)
    except BaseException as error:
        return process.fail(error)


def _execute(options: argparse.Namespace) -> int:
    """Execute the command, and again whenever dead ranks of --hosts have returned."""
    options.begun_at, options.rejoins = time.time(), False
    while True:
        try:
            return _module(options.command).execute(options)
        except Rejoining as pause:
            if process.leads():
                process.say(f"dead ranks are back; the state {pause} is saved, and they join")
            process.admit_returned()
            options.rejoins = options.resume = True
        except (UsageError, Refused, ConnectionError) as error:
            # Subclasses of ConnectionError say that this rank itself must end.
            is_own = isinstance(error, ConnectionError) and type(error) is not ConnectionError
            if not options.rejoins or is_own:
                raise
            if process.has_returned():
                process.say(f"this rank cannot join the run, which goes on without it: {error}")
                return USAGE
            if process.turn_away_returned():
                process.say(f"the run goes on without the ranks that came back: {error}")
                continue
            if process.leads():
                again = "start the command again on all hosts; `healmpi run` needs --resume"
                process.say(f"the ranks cannot join: {error}. The state is saved: {again}")
            return STOPPED


def _parsed(given: Sequence[str] | None) -> argparse.Namespace:
    """Parse the arguments. Raises Refused."""
    arguments = sys.argv[1:] if given is None else given
    is_for_peers = bool(arguments) and arguments[0] in FOR_PEERS
    try:
        chosen = _parser_of(FOR_PEERS) if is_for_peers else parser()
        return chosen.parse_args(arguments)
    except BadArguments as error:
        if process.launched():
            # The other ranks may have valid arguments and wait.
            process.join(argparse.Namespace(), lambda: "", str(error))
        raise Refused(str(error)) from None


class BadArguments(Exception):
    """The command line is wrong. The text says why."""


class _Parser(argparse.ArgumentParser):
    """Raises BadArguments instead of printing, so that only one process prints the error."""

    def error(self, message: str):
        raise BadArguments(f"{without_secrets(message)}; see `{self.prog} --help`")


def parser() -> argparse.ArgumentParser:
    """Return the parser of all commands.

    The attribute `command` of its result names the command.
    """
    return _parser_of(COMMANDS, _module("run").EXAMPLES)


def _parser_of(names: Sequence[str], examples: str | None = None) -> argparse.ArgumentParser:
    made = _Parser(
        prog="healmpi",
        description="Benchmarks decentralized learning under node failures, over MPI.",
        epilog=examples,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    version = f"healmpi {with_commit(__version__)}"
    made.add_argument("--version", action="version", version=version)
    commands = made.add_subparsers(required=True, metavar="COMMAND", dest="command")
    for name in names:
        _module(name).add_parser(commands)
    return made


def _module(command: str) -> ModuleType:
    return import_module(f"healmpi.cli.{command.replace('-', '_')}")
