"""The command `healmpi demo`: show `healmpi.Peer` on one machine."""

from __future__ import annotations

import argparse
import signal
import time
from pathlib import Path
from typing import TYPE_CHECKING

from healmpi.cli.first_rank import by_first_rank
from healmpi.job.process import VALID, say
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError

if TYPE_CHECKING:
    from healmpi.peer.demo.story import Outcome

SECONDS = 45
FEWEST_SECONDS = 5
MOST_SECONDS = 3600
SEEDS = 2**32
ENDINGS = (".png", ".svg", ".pdf")

INTRODUCTION = """\
Four peers on loopback train a small transformer on Shakespeare. Beside them,
one process trains it alone. Each step is stretched to 50 ms, as if every
process had a machine of its own.
"""


def add_parser(commands: argparse._SubParsersAction) -> None:
    text = (
        "Shows healmpi.Peer in about a minute. Four peers on loopback train a small transformer. "
        "One is killed and returns, then all are killed and return. It ends with a picture of "
        "their loss beside that of one process alone."
    )
    demo = commands.add_parser("demo", help="watch four peers survive kills", description=text)
    text = "the picture: a new .png, .svg or .pdf file (default: demo-<time>.png)"
    demo.add_argument("-o", "--output", type=path_of, metavar="FILE", help=text)
    text = f"how long they train (default: {SECONDS})"
    demo.add_argument("--seconds", type=int, default=SECONDS, metavar="N", help=text)
    text = "of the first model and the batches (default: 1)"
    demo.add_argument("--seed", type=int, default=1, metavar="N", help=text)


@by_first_rank
def execute(options: argparse.Namespace) -> int:
    output = options.output or Path(time.strftime("demo-%Y%m%d-%H%M%S.png"))
    _check(output, options.seconds, options.seed)
    signals: list[int] = []
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, lambda number, _: signals.append(number))
    print(INTRODUCTION, flush=True)

    from healmpi.peer.demo import loops, picture, story

    loops.prepare()
    try:
        outcome = story.play(options.seconds, options.seed, must_stop=lambda: bool(signals))
    except story.Interrupted:
        say("the demo was stopped, and all its processes have ended")
        return 128 + signals[0]
    _print_losses(outcome)
    picture.draw(outcome).savefig(output)
    print(f"The picture: {output}")
    return VALID


def _check(output: Path, seconds: int, seed: int) -> None:
    if not FEWEST_SECONDS <= seconds <= MOST_SECONDS:
        raise UsageError("--seconds", seconds, f"expected {FEWEST_SECONDS} to {MOST_SECONDS}")
    if not 0 <= seed < SEEDS:
        raise UsageError("--seed", seed, f"expected 0 to {SEEDS - 1}")
    if output.suffix.lower() not in ENDINGS:
        raise UsageError(
            "--output", str(output), f"expected one of the endings {', '.join(ENDINGS)}"
        )
    try:
        output.touch(exist_ok=False)
    except OSError as error:
        allowed = f"expected a new file in a folder that can be written ({error.strerror})"
        raise UsageError("--output", str(output), allowed) from None
    output.unlink()


def _print_losses(outcome: Outcome) -> None:
    alone = outcome.alone[-1]
    losses = ", ".join(f"{report.loss:.3f}" for report in outcome.last_of_peers)
    steps = max(report.steps for report in outcome.last_of_peers)
    print("\nLoss on held-out text (lower is better):")
    print(f"  one process: {alone.loss:.3f} after {alone.steps} steps")
    print(f"  four peers:  {losses} after {steps} steps together")
    if outcome.was_machine_busy:
        print("This machine was too busy for a step every 50 ms, which slows peers most.")
