"""The command `healmpi verify`: check results files and parts for damage."""

import argparse

from healmpi.cli.first_rank import by_first_rank
from healmpi.job import process
from healmpi.job.process import INVALID, USAGE, VALID
from healmpi.plugins.finding import path_of


def add_parser(commands: argparse._SubParsersAction) -> None:
    text = (
        "Checks that results files, part files and OUT.h5.parts folders are intact, "
        "and names the first damaged table of each. Exit codes: 0 all are intact, 2 a file does "
        "not exist, 3 a file is damaged."
    )
    verify = commands.add_parser("verify", help="check files for damage", description=text)
    text = "OUT.h5, OUT.h5.parts, or a part"
    verify.add_argument("files", type=path_of, nargs="+", metavar="FILE", help=text)


@by_first_rank
def execute(options: argparse.Namespace) -> int:
    from healmpi.results import printable, verify

    code = VALID
    for path in options.files:
        try:
            for found in verify.look(path):
                print(printable(found.line, most=None), flush=True)
                code = code if found.good else INVALID
        except OSError as error:
            process.say(str(error))
            code = code or USAGE
    return code
