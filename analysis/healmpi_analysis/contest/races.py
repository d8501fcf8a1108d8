"""Sort runs in simulated time into races.

A *race* is what an algorithm cannot choose: the task, the number of nodes, the network, the
machines and the faults. Every other option, such as the period, the learning rate and the number of
cycles, belongs to the algorithm and may differ within a race.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass

from healmpi_analysis.groups import Group, Task, differences, group_records, is_central
from healmpi_analysis.records import CHURN, Record, by, options_of
from healmpi_analysis.recovery import HIT_NOBODY, RESTART
from healmpi_analysis.results.caveats import as_it_ran
from healmpi_analysis.scenario import FAULT_FREE, scenario_labels

UNREACHABLE = "network.unreachable"

_OF_NODES = ("crash", CHURN)
"""The kinds of faults that take a node away."""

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

    @property
    def runs(self) -> list[Record]:
        return [run for group in self.groups for run in group.one_of_each_seed if len(run.main)]

    @property
    def surroundings(self) -> tuple:
        """The options that races share if they differ only in faults and lost messages."""
        options = options_of(self.runs[0], without=(_LOSS, _BURSTS))
        return tuple((name, value) for name, value in options if is_surrounding(name))

    @property
    def faults_per_s(self) -> float:
        """Nodes that crash or are replaced in a second, over all runs."""
        faults = sum(run.faults["kind"].isin(_OF_NODES).sum() for run in self.runs)
        return float(faults / sum(run.series["elapsed"].iloc[-1] for run in self.runs))

    @property
    def has_random_faults(self) -> bool:
        """Whether nodes crash or are replaced whatever their role, and nothing else goes wrong."""
        first = self.runs[0]
        section = first.facts.config.get("faults", {})
        crash = {name.removeprefix("crash_"): value for name, value in section.items()}
        is_aimed = any(
            event.get("hubs", "none") != "none" or event.get("best_connected")
            for event in (crash, *section.get("plan", ()))
        )
        loses_messages = _with_loss(FAULT_FREE, first.config) != FAULT_FREE
        if self.plan == FAULT_FREE or is_aimed or loses_messages:
            return False
        kinds = {kind for run in self.runs for kind in run.faults["kind"]} - {RESTART, HIT_NOBODY}
        return bool(kinds) and kinds.issubset(_OF_NODES)


def is_surrounding(option: str) -> bool:
    """Whether an option defines a race, as those of the task and the faults also do."""
    # An algorithm with a server brings the server's link along.
    is_own = option == "network.server_mbit"
    return option.startswith(("run.nodes", "network.", "compute.")) and not is_own


def races_of(task: Task) -> list[Race]:
    """Return the races of a task, sorted by network and faults. Some may have only one group."""
    groups = [
        group
        for group in task.groups
        if group.config.get("clock.kind") == "simulated"
        and any(len(run.main) for run in group.runs)
        and not is_central(group)
    ]
    fields = list(by(groups, _key).values())
    firsts = [field[0].runs[0] for field in fields]
    words = scenario_labels([(run.scenario, run.facts.config.get("faults", {})) for run in firsts])
    provenances = [group.runs[0].facts.provenance for group in groups]
    plans = [
        _with_loss(as_it_ran(text, *provenances), run.config)
        for text, run in zip(words, firsts, strict=True)
    ]
    alike = by(set(plans), _in_short)
    faults = [_in_short(one) if len(alike[_in_short(one)]) == 1 else one for one in plans]
    networks = _networks([run.config for run in firsts], faults)
    groups_of = [group_records([run for one in field for run in one.runs]) for field in fields]
    found = zip(networks, faults, plans, map(tuple, groups_of), strict=True)
    races = [Race(task.name, *one) for one in found]

    def order(race: Race) -> tuple:
        config = race.groups[0].config
        place = str(config.get(_PROFILE)), config.get(_SIZE) or 0, race.network
        return *place, race.faults != FAULT_FREE, race.faults_per_s, race.faults

    return sorted(races, key=order)


def _key(group: Group) -> tuple:
    """Return what the groups of a race share. Without faults, the fault section does not count."""
    run = group.runs[0]
    has_faults = run.scenario != FAULT_FREE
    return tuple(
        (name, value)
        for name, value in options_of(run)
        if is_surrounding(name) or (has_faults and name.startswith("faults."))
    )


# Names.


def _in_short(plan: str) -> str:
    """Shorten 'all hubs crash every 40 s from 20 s (restart after 30 s)' to its victims and kind."""

    def shortened(found: re.Match) -> str:
        if rate := re.search(r"every \S+ s on average", found[2]):
            return f"{found[1]} {rate[0]}"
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


def _network(config: dict) -> str:
    parts = ["no network" if config.get(_PROFILE) == "none" else str(config.get(_PROFILE))]
    if config.get(_SIZE):
        parts.append(f"{config[_SIZE]:g} MB")
    if config.get(UNREACHABLE):
        parts.append(f"{100 * config[UNREACHABLE]:.3g}% unreachable")
    return ", ".join(parts)


def _networks(configs: Sequence[dict], faults: Sequence[str]) -> list[str]:
    """Name the network and the size of a model, and the options that make a race's name unique."""
    names = [_network(config) for config in configs]
    for option in differences(configs):
        if is_surrounding(option):
            alike = by(range(len(configs)), lambda place: (names[place], faults[place]))
            for places in alike.values():
                if len({repr(configs[place].get(option)) for place in places}) > 1:
                    for place in places:
                        names[place] += f", {short_name(option)}={configs[place].get(option)}"
    return names


def short_name(option: str) -> str:
    """Return 'quorum' for rule.quorum, and 'compute' for compute.profile."""
    return option.removesuffix(".profile").rpartition(".")[2]
