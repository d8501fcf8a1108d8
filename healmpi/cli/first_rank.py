"""Lets one process execute a command that only reads and writes files."""

import argparse
from collections.abc import Callable

from healmpi.job import process
from healmpi.job.process import VALID, complain

Command = Callable[[argparse.Namespace], int]


def by_first_rank(read: Command) -> Command:
    """Decorator: only one process executes the command, even if a launcher has started several."""

    def execute(options: argparse.Namespace) -> int:
        from healmpi.results.schema import ResultsError

        if process.launched_rank() != 0:
            return VALID
        try:
            return read(options)
        except ResultsError as error:
            return complain(error)

    return execute
