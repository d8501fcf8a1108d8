"""The arguments that several commands share."""

import argparse
import contextlib
import time
from collections.abc import Callable
from pathlib import Path

from healmpi.api import running
from healmpi.engine.stop_conditions import Limits
from healmpi.job import process
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError, toml_value

AS_WRITTEN = argparse.RawDescriptionHelpFormatter
"""Help formatter that keeps the line breaks of a text."""


def add_no_verify(parser: argparse.ArgumentParser) -> None:
    text = "do not check the digests of existing files: faster, but damage goes unnoticed"
    parser.add_argument("--no-verify", action="store_false", dest="verify", help=text)


def add_overrides(parser: argparse.ArgumentParser, text: str) -> None:
    name = "SECTION.FIELD=VALUE"
    parser.add_argument(
        "--set", action="append", default=[], metavar=name, dest="overrides", help=text
    )


def add_edited(parser: argparse.ArgumentParser) -> None:
    text = (
        "you have edited this file of custom code since the run began, and it computes the same, as "
        "after an import has moved (repeatable)"
    )
    parser.add_argument("--edited", action="append", default=[], metavar="FILE.py", help=text)


def overrides_of(options: argparse.Namespace) -> list[str]:
    """The values of --set, and --edited as one of them."""
    edited = [f"run.edited_files={toml_value(options.edited)}"] if options.edited else []
    return [*options.overrides, *edited]


def add_world(parser: argparse.ArgumentParser) -> None:
    text = "whether to use MPI; auto uses it if an MPI launcher started this process"
    parser.add_argument("--world", choices=("auto", "local", "mpi"), default="auto", help=text)
    text = (
        "connect the ranks by TCP instead of MPI, so that the run survives the death of hosts; "
        "needs clock.kind=realtime. Start the same command once for each entry of this list, on "
        "the host of that entry"
    )
    parser.add_argument("--hosts", metavar="HOST[:PORT],...", help=text)
    text = (
        "how long ranks wait for each other at the start; with --hosts also how long a host may "
        f"be silent until it counts as dead (default: {process.HOST_TIMEOUT_S:g})"
    )
    default = process.HOST_TIMEOUT_S
    parser.add_argument(
        "--host-timeout", type=_host_timeout, default=default, metavar="SECONDS", help=text
    )


def _host_timeout(text: str) -> float:
    with contextlib.suppress(ValueError):
        if 2 <= float(text) <= 86400:
            return float(text)
    raise argparse.ArgumentTypeError(f"{text!r} is not allowed: expected 2 to 86400 seconds")


def key_file_of(options: argparse.Namespace, beside: Callable[[Path], Path]) -> Path | None:
    """The file through which the ranks of --hosts get their key; None without --hosts.

    - beside: returns that file, given the value of -o
    """
    if options.hosts is None:
        return None
    if options.out is None or not options.out.absolute().name:
        raise UsageError("-o", "", "with --hosts, expected a path in a folder that all hosts share")
    return beside(options.out.absolute())


def add_exit_file(parser: argparse.ArgumentParser) -> None:
    text = (
        "write the exit code to this file at the end, after any results or state have been "
        "saved. Scripts should read it, because mpirun can report success for a job that has "
        "died"
    )
    parser.add_argument("--exit-file", type=path_of, metavar="FILE", help=text)


def add_limits(parser: argparse.ArgumentParser, file: str) -> None:
    text = (
        "save the state and stop (exit code 75) within this time: seconds, 30m, 2h or HH:MM:SS. "
        "The run also stops before its Slurm job ends (SLURM_JOB_END_TIME). To stop after "
        f"the current cycle, press Ctrl-C, send SIGTERM or create the file {file}"
    )
    parser.add_argument("--time-limit", metavar="TIME", help=text)
    text = "save the state every CYCLES cycles, and not only every few minutes"
    parser.add_argument("--checkpoint-every", type=int, default=0, metavar="CYCLES", help=text)


def limits_of(options: argparse.Namespace) -> Limits:
    """Return when to stop and to save. Raises UsageError."""
    keep = getattr(options, "keep_state", False)  # suites have no such option
    used_s = time.time() - options.begun_at if options.rejoins else 0.0
    return running.limits(options.time_limit, options.checkpoint_every, keep, used_s)
