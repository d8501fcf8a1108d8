"""Notes on options that are set but have no effect, for one run and for a suite.

An option counts as set if it differs from its default, or from what `run.algorithm` makes it.
"""

from __future__ import annotations

import functools
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from healmpi.config.catalogue import ALGORITHMS
from healmpi.config.configuration import Config
from healmpi.config.effects.conditions import Condition, OneOf, Run, listed
from healmpi.config.effects.idle_faults import missing_target, why_idle
from healmpi.config.effects.needs import needs_of
from healmpi.config.sections import SECTIONS
from healmpi.faults import plan
from healmpi.faults.behaviours import kinds_of
from healmpi.faults.kinds import Byzantine
from healmpi.settings import Section, field_names


def notes_on(configs: Iterable[Config]) -> list[str]:
    """The notes on resolved configurations that run together, each note once.

    A suite sets options for all of its algorithms, so an option gets a note only if it has an
    effect in none of the runs that set it. A fault gets one if it spares any run, since that run
    would look robust.
    """
    unmet: dict[str, Condition | None] = {}
    on_faults: list[str] = []
    for config in configs:
        for option, condition in unmet_conditions(config).items():
            if condition is None or option not in unmet:
                unmet[option] = condition
        on_faults += _on_faults(config)
    return [*notes_on_options(unmet), *dict.fromkeys(on_faults)]


def notes_on_options(unmet: Mapping[str, Condition | None]) -> list[str]:
    """One note for each condition in the result of `unmet_conditions`."""
    options_by_need: dict[str, list[str]] = {}
    for option, condition in unmet.items():
        if condition is not None:
            need = f"runs with {condition.text}" if isinstance(condition, OneOf) else condition.text
            options_by_need.setdefault(need, []).append(option)
    return [_on_options(options, need) for need, options in options_by_need.items()]


def unmet_conditions(config: Config) -> dict[str, Condition | None]:
    """For each option that is set: the first of its conditions that is not met, or None."""
    run = Run(config.sections, config.chosen)
    return {
        option: next((need for need in needs_of(option) if not need.holds(run)), None)
        for option in _set_options(config.chosen.given)
    }


def _set_options(sections: Mapping[str, Any]) -> Iterator[str]:
    algorithm = ALGORITHMS.get(sections["run"].algorithm)
    for title, section in sections.items():
        implied = algorithm.options.get(title, {}) if algorithm else {}
        for name in field_names(type(section)):
            if getattr(section, name) != implied.get(name, getattr(_defaults(title), name)):
                yield f"{title}.{name}"


@functools.cache
def _defaults(title: str) -> Section:
    return SECTIONS[title]()


def _on_options(options: list[str], need: str) -> str:
    if len(options) == 1:
        return f"{options[0]} has no effect: it applies only to {need}"
    return f"{listed(options, 'and')} have no effect: they apply only to {need}"


def _on_faults(config: Config) -> Iterator[str]:
    run = Run(config.sections, config.chosen)
    for event in config.fault_events():
        if reason := why_idle(event, run):
            yield f"the fault {plan.wording(event)!r} has no effect on {config.title}: {reason}"
        elif event.kind == Byzantine.name:
            for behaviour in kinds_of(event.behaviour):
                if target := missing_target(behaviour, run):
                    attack = f"the Byzantine behaviour {behaviour.name!r}"
                    yield f"{attack} has no effect on {config.title}: it alters only {target}"
