"""The lines at the end of a training, which say what each machine has added."""

from collections.abc import Sequence

from healmpi.peer.board import Contribution
from healmpi.settings import plural

MOST_LISTED = 16
"""Of the machines. The status and the logs have all."""

LEAST_AWAY_S = 3
"""Machines that begin together differ by less."""


def summary_of(
    contributions: Sequence[Contribution], global_step: int, progress: int, is_divided: bool
) -> list[str]:
    """is_divided: this peer has divided its batches with others that had the same."""
    head = f"the training has ended at step {global_step:,}"
    if progress <= global_step:
        head += ", with the batches of one machine"
    else:
        head += f", with {progress:,} steps in all: {progress / global_step:.1f} times"
        head += " the batches of one machine"
    by_steps = sorted(contributions, key=lambda machine: -machine.steps)
    lines = [head, *map(_line_of, by_steps[:MOST_LISTED])]
    if unlisted := by_steps[MOST_LISTED:]:
        steps = sum(machine.steps for machine in unlisted)
        lines.append(f"  {plural(len(unlisted), 'further machine')}: {steps:,} steps")
    if (earlier := progress - sum(machine.steps for machine in contributions)) > 0:
        lines.append(f"  {earlier:,} steps were made before these machines began or restarted")
    if is_divided:
        lines.append("  peers had the same batches, so they have divided them")
    return lines


def _line_of(machine: Contribution) -> str:
    away = f"away for {machine.away_s:,.0f} s" if machine.away_s >= LEAST_AWAY_S else "never away"
    name = f"rank {machine.name}" if machine.name.isdigit() else machine.name
    steps = "1 step" if machine.steps == 1 else f"{machine.steps:,} steps"
    line = f"  {name}: {steps}, {away}"
    return f"{line}, {machine.interval:.1f} steps between averages" if machine.interval else line
