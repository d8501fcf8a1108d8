"""The command `healmpi key`: write the key of a team of peers."""

import argparse

from healmpi.cli.first_rank import by_first_rank
from healmpi.job.process import VALID
from healmpi.plugins.finding import path_of
from healmpi.transport.tcp.key import write_key


def add_parser(commands: argparse._SubParsersAction) -> None:
    text = (
        "Writes a new key for healmpi.Peer, which only you can read. Whoever has the key can join "
        "the team, and read and change its model. `healmpi team` gives each member a key of its own."
    )
    key = commands.add_parser("key", help="write the key of a team of peers", description=text)
    key.add_argument("file", type=path_of, metavar="FILE")


@by_first_rank
def execute(options: argparse.Namespace) -> int:
    write_key(options.file)
    print(f"wrote {options.file}; copy it to each peer in a safe way, such as scp")
    return VALID
