"""What `healmpi suite` says at the end of a benchmark class (docs/classes.md)."""

import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from healmpi.config.configuration import Config
from healmpi.results import class_claim
from healmpi.results.class_claim import Claim
from healmpi.suites import classes
from healmpi.suites.run_suite import Outcome
from healmpi.suites.suite_file import ALWAYS, Suite


class Call(NamedTuple):
    """How `healmpi suite` was called.

    - folder: that of the results
    - overrides: the values of `--set`
    - ranks: the number of ranks of the job
    """

    suite: Suite
    folder: Path
    overrides: Sequence[str]
    ranks: int


def of_suite(
    call: Call, outcomes: Sequence[Outcome], claims: Mapping[str, Claim | None]
) -> list[str]:
    """Lines that say whether the selected experiments are their class; none for another suite.

    - claims: what each results file records, by the name of its experiment
    """
    name = call.suite.shipped_name
    if name not in classes.REVISIONS:
        return []
    revision = classes.REVISIONS[name]
    unknown = Claim(name, revision, run="", runs=0)
    judged = [unknown.breaking("the run has failed") for one in outcomes if one.failure is not None]
    for claim in claims.values():
        if claim is not None and (claim.name, claim.revision) == (name, revision):
            judged.append(claim)
        else:
            why = f"the results were not started as revision {revision} of it (use a new folder)"
            judged.append(unknown.breaking(why))
    lines = [class_claim.statement(judged)] if judged else []
    if call.ranks > 1 and call.suite.spread != ALWAYS:
        alone = "a run that one rank has taken has the speed of one process"
        lines.append(f"note: with --spread {call.suite.spread}, {alone}")
    return lines


def how_to_run_longer(call: Call, config: Config) -> str:
    """Advice with a command that doubles the timed cycles of a run, and keeps its class."""
    longer = classes.longer(config)
    overrides = [text for text in call.overrides if text.partition("=")[0].strip() not in longer]
    overrides += [f"{option}={value}" for option, value in longer.items()]
    folder = f"{call.folder.absolute()}-{longer[classes.CYCLES]}-cycles"
    command = ["healmpi", "suite", call.suite.shipped_name, "-o", folder]
    for text in overrides:
        command += ["--set", text]
    advice = f"a longer run that keeps the class, to be started on {config.run.nodes} ranks:"
    return f"{advice}\n    {shlex.join(command)}"
