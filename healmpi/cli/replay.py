"""The command `healmpi replay`: recompute a real-time run, and compare the models."""

import argparse

from healmpi.cli.first_rank import by_first_rank
from healmpi.job.process import INVALID, VALID
from healmpi.plugins.finding import path_of


def add_parser(commands: argparse._SubParsersAction) -> None:
    text = (
        "Feeds the recorded events of a run with clock.kind = 'realtime' to its nodes again, and "
        "checks whether all models are the same bit by bit. If so, every average of the run was "
        "right. Needs neither MPI nor the cluster."
    )
    codes = "0 all models are the same, 2 wrong usage, 3 models differ, or the record is incomplete"
    title = "recompute a real-time run, and compare the models"
    replay = commands.add_parser(
        "replay", help=title, description=text, epilog=f"exit codes: {codes}"
    )
    text = "the results file; the recorded events are in OUT.h5.journal"
    replay.add_argument("file", type=path_of, metavar="OUT.h5", help=text)


@by_first_rank
def execute(options: argparse.Namespace) -> int:
    from healmpi.finished_runs.replay_run import replay

    found = replay(options.file)
    print(found.text)
    return VALID if found.good else INVALID
