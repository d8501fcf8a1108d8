"""Notes on options that have no effect or a harmful one, for one run and for a suite.

An option counts as set if it differs from its default, or from what `run.algorithm` makes it.
"""

from collections.abc import Iterable, Iterator

from healmpi.config.configuration import Config
from healmpi.config.effects.conditions import Condition
from healmpi.config.effects.handicaps import handicaps_of
from healmpi.config.effects.idle_faults import missing_target, why_idle
from healmpi.config.effects.needs import NEEDS
from healmpi.config.effects.run import Run
from healmpi.config.effects.table import notes_on_options
from healmpi.faults import plan
from healmpi.faults.behaviours import kinds_of
from healmpi.faults.kinds import Byzantine


def notes_on(configs: Iterable[Config]) -> list[str]:
    """The notes on resolved configurations that run together, each note once.

    A suite sets options for all of its algorithms, so an option gets a note only if it has an
    effect in none of the runs that set it. A fault gets one if it spares any run, since that run
    would look robust. A single run is refused instead, see refusals.py.
    """
    unmet: dict[str, Condition | None] = {}
    on_faults: list[str] = []
    handicaps: list[str] = []
    for config in configs:
        for option, condition in unmet_conditions(config).items():
            if condition is None or option not in unmet:
                unmet[option] = condition
        on_faults += _on_faults(config)
        handicaps += handicaps_of(config)
    return [*notes_on_options(unmet), *dict.fromkeys(on_faults + handicaps)]


def unmet_conditions(config: Config) -> dict[str, Condition | None]:
    """For each option that is set: the first of its conditions that is not met, or None."""
    return NEEDS.unmet(Run(config.sections, config.chosen))


def _on_faults(config: Config) -> Iterator[str]:
    run = Run(config.sections, config.chosen)
    for event in config.fault_events():
        if idle := why_idle(event, run):
            fault = plan.wording(event)
            yield f"the fault {fault!r} has no effect on {config.title}: {idle.reason}"
        elif event.kind == Byzantine.name:
            for behaviour in kinds_of(event.behaviour):
                if target := missing_target(behaviour, run):
                    attack = f"the Byzantine behaviour {behaviour.name!r}"
                    yield f"{attack} has no effect on {config.title}: it alters only {target}"
