"""The command `healmpi info`: summarize a results file."""

import argparse

from healmpi.cli.arguments import add_no_verify
from healmpi.cli.first_rank import by_first_rank
from healmpi.job.process import VALID
from healmpi.plugins.finding import path_of


def add_parser(commands: argparse._SubParsersAction) -> None:
    info = commands.add_parser("info", help="summarize a results file")
    info.add_argument("file", type=path_of, metavar="OUT.h5")
    add_no_verify(info)


@by_first_rank
def execute(options: argparse.Namespace) -> int:
    from healmpi.results import info

    print(info.describe(options.file, verify=options.verify))
    return VALID
