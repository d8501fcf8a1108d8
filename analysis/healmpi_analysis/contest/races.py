"""Sort runs in simulated time into races.

A *race* is what an algorithm cannot choose: the task, the number of nodes, the network, the
machines and the faults. Every other option, such as the period, the learning rate and the number of
cycles, belongs to the algorithm and may differ within a race.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from healmpi_analysis.groups import Group, Task, differences, group_records, is_central
from healmpi_analysis.records import by, options_of
from healmpi_analysis.scenario import FAULT_FREE, scenario_labels

SURROUNDINGS = ("run.nodes", "network.", "compute.")
"""Prefixes of the options that define a race, besides those of the task and the faults."""

_PROFILE, _SIZE, _LOSS, _BURSTS = (
    f"network.{name}" for name in ("profile", "model_mb", "loss", "gemodel")
)


@dataclass(frozen=True, slots=True)
class Race:
    """Runs that compete with each other.

    - network: the network, the size of a model, and what else tells the race from others
    - faults: the faults, including lost messages; without their times if these do not differ
    - plan: the faults in full
    - groups: one for each algorithm or variant, named by their differences within the race
    """

    task: str
    network: str
    faults: str
    plan: str
    groups: tuple[Group, ...]


def races_of(task: Task) -> list[Race]:
    """Return the races of a task, sorted by network and faults. Some may have only one group."""
    groups = [
        group
        for group in task.groups
        if group.config.get("clock.kind") == "virtual"
        and any(len(run.main) for run in group.runs)
        and not is_central(group)
    ]
    fields = list(by(groups, _key).values())
    firsts = [field[0].runs[0] for field in fields]
    words = scenario_labels([(run.scenario, run.facts.config.get("faults", {})) for run in firsts])
    plans = [_with_loss(text, run.config) for text, run in zip(words, firsts, strict=True)]
    alike = by(set(plans), _in_short)
    faults = [_in_short(one) if len(alike[_in_short(one)]) == 1 else one for one in plans]
    networks = _networks([run.config for run in firsts], faults)
    groups_of = [group_records([run for one in field for run in one.runs]) for field in fields]
    found = zip(networks, faults, plans, map(tuple, groups_of), strict=True)
    races = [Race(task.name, *one) for one in found]

    def order(race: Race) -> tuple:
        config = race.groups[0].config
        place = str(config.get(_PROFILE)), config.get(_SIZE) or 0, race.network
        return *place, race.faults != FAULT_FREE, race.faults

    return sorted(races, key=order)


def _key(group: Group) -> tuple:
    """Return what the groups of a race share. Without faults, the fault section does not count."""
    run = group.runs[0]
    shared = SURROUNDINGS if run.scenario == FAULT_FREE else (*SURROUNDINGS, "faults.")
    return tuple(one for one in options_of(run) if one[0].startswith(shared))


# Names.


def _in_short(plan: str) -> str:
    """Shorten 'all hubs crash every 40 s from 20 s (restart after 30 s)' to its victims and kind."""

    def shortened(found: re.Match) -> str:
        return found[1] + " repeatedly" * (found[1] == "crash" and "every" in found[2])

    return re.sub(
        r"\b(crash|churn|loss|partition|byzantine)( (?:[^,(]|\([^)]*\))*)", shortened, plan
    )


def _with_loss(scenario: str, config: dict) -> str:
    found = [scenario] if scenario != FAULT_FREE else []
    if config.get(_LOSS):
        found.append(f"{100 * config[_LOSS]:.3g}% loss")
    if config.get(_BURSTS, "[]") != "[]":
        found.append(f"loss in bursts {config[_BURSTS]}")
    return ", ".join(found) or FAULT_FREE


def _networks(configs: Sequence[dict], faults: Sequence[str]) -> list[str]:
    """Name the network and the size of a model, and the options that make a race's name unique."""
    names = [
        ("no network" if one.get(_PROFILE) == "none" else str(one.get(_PROFILE)))
        + (f", {one[_SIZE]:g} MB" if one.get(_SIZE) else "")
        for one in configs
    ]
    for option in differences(configs):
        if option.startswith(SURROUNDINGS):
            alike = by(range(len(configs)), lambda place: (names[place], faults[place]))
            for places in alike.values():
                if len({repr(configs[place].get(option)) for place in places}) > 1:
                    for place in places:
                        names[place] += f", {short_name(option)}={configs[place].get(option)}"
    return names


def short_name(option: str) -> str:
    """Return 'quorum' for rule.quorum, and 'compute' for compute.profile."""
    return option.removesuffix(".profile").rpartition(".")[2]
