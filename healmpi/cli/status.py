"""The command `healmpi status`: show how a team of peers is doing."""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import select
import sys
import time
from typing import TYPE_CHECKING

from healmpi.cli.first_rank import by_first_rank
from healmpi.job.process import FAULT, VALID, say
from healmpi.settings import UsageError

if TYPE_CHECKING:
    from healmpi.peer.status import Inquiry

WATCH_S = 2.0
LONGEST_S = 3600

CLEAR = "\x1b[H\x1b[J"


def add_parser(commands: argparse._SubParsersAction) -> None:
    text = (
        "Asks one member of a team of healmpi.Peer for the members, their roles, speeds, last "
        "averages, saves, errors and traffic, and the team's progress. That changes nothing in the "
        "team. Without an answer the exit code is 1."
    )
    status = commands.add_parser("status", help="show the members of a team", description=text)
    status.add_argument("address", metavar="ADDRESS", help="HOST:PORT of a hub or a peer")
    text = "the file that `healmpi key` or `healmpi team` has written"
    status.add_argument("--key", required=True, metavar="FILE", help=text)
    status.add_argument("--json", action="store_true", help="print each answer as a line of JSON")
    text = f"ask every {WATCH_S:g} s until Ctrl-C, also while there is no answer"
    status.add_argument("--watch", action="store_true", help=text)
    text = "longest wait for an answer (default: 5)"
    status.add_argument("--timeout", type=float, default=5.0, metavar="SECONDS", help=text)


@by_first_rank
def execute(options: argparse.Namespace) -> int:
    from healmpi.peer.status import Inquiry

    if not 0 < options.timeout <= LONGEST_S:
        raise UsageError("--timeout", options.timeout, f"expected more than 0, up to {LONGEST_S}")
    with contextlib.closing(Inquiry(options.address, options.key)) as inquiry:
        if not options.watch:
            return _show(inquiry, options)
        # After a failed write, the first descriptor is no longer the pipe (standard_streams.py).
        with contextlib.suppress(KeyboardInterrupt), open(os.dup(1), "wb") as output:
            while _is_read(output.fileno()):
                _show(inquiry, options)
                time.sleep(WATCH_S)
    return VALID


def _show(inquiry: Inquiry, options: argparse.Namespace) -> int:
    try:
        status = inquiry.ask(options.timeout)
    except ConnectionError as error:
        say(str(error))
        return FAULT
    if options.json:
        print(json.dumps(status), flush=True)
    elif options.watch:
        print(f"{CLEAR}{status}" if sys.stdout.isatty() else f"{status}\n", flush=True)
    else:
        print(status)
    return VALID


def _is_read(file: int) -> bool:
    """False once the program behind a pipe has ended, as `head` does."""
    output = select.poll()
    output.register(file, 0)
    return not output.poll(0)
