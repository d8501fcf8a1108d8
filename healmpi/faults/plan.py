"""The fault plan of a run: its entries, the victims of each, and short descriptions.

The plan is the same on all ranks. `Plan.due` computes the victims of a cycle from the seed, the
live nodes and, where needed, the current hubs and the number of views that contain each node. It
knows no algorithm: a server is a node that reports itself as a hub. What a fault does is
implemented by its kind (kinds.py).

With `spare_hubs`, hubs still count in the total: a `fraction` of 0.1 hits 10 of 100 live nodes. In
real time the hubs, and so the victims, can differ between runs with the same seed.
"""

import math
import random
from bisect import bisect_left
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from healmpi import streams
from healmpi.faults import entries_in_seconds
from healmpi.faults.behaviours import kinds_of
from healmpi.faults.kinds import (
    ALL,
    ANY,
    ASK,
    AUTO,
    CHECKED,
    FAULTS,
    NEW,
    NO_END,
    OUTAGES,
    OVERALL,
    REUSED,
    SHORTEST,
    STATE,
    TRAIN,
    UNCHECKED,
    Byzantine,
    Churn,
    Common,
    Injector,
    ShortFields,
    described,
    target_count,
)
from healmpi.faults.outages import Outages, PathOf, of_entry
from healmpi.settings import Section, UsageError, assemble, field_names, option, plural

ANY_NUMBER = 2**31
"""The number of nodes to pass to `check` if the plan hits nobody: any node id is then accepted."""

FAULT_FREE = "no faults"
"""The description of an empty plan."""

USUAL_CYCLES = 30
"""The length of the run for which the default cycles of the short options are chosen."""


def fields_of_kind(kind: str) -> set[str]:
    """The fields of an entry of the plan that apply to this kind of fault."""
    return {*field_names(Common), *field_names(FAULTS[kind].Event)}


def _check_event(event: Any) -> None:
    Section.__post_init__(event)
    if event.kind not in FAULTS:
        raise event.refusal("kind", "expected one of " + ", ".join(map(repr, FAULTS)))
    kind = FAULTS[event.kind]
    # Reject fields of other kinds: they would have no effect.
    own = fields_of_kind(event.kind)
    for name in described(event):
        if name not in own:
            others = ", ".join(
                other for other, one in FAULTS.items() if name in field_names(one.Event)
            )
            allowed = f"it does not apply to kind = {event.kind!r}, only to {others}"
            raise event.refusal(name, allowed)
    if kind.hits_nodes:
        _check_victims(event)
    kind.check(event)
    entries_in_seconds.check(event)
    if event.last_cycle and event.last_cycle < event.cycle:
        raise event.refusal("last_cycle", f"it must not be before the first cycle ({event.cycle})")


def _check_victims(event: Any) -> None:
    """Raise UsageError unless an entry chooses its victims in exactly one way.

    A crash at random moments (`mtbf_s`) need not choose: its victim is then a random node.
    """
    if target_count(event) != 1 and not (event.mtbf_s and target_count(event) == 0):
        allowed = "select the victims with exactly one of fraction, nodes, hubs and best_connected"
        raise UsageError("faults.plan", described(event), allowed)
    if event.spare_hubs and event.hubs != ANY:
        raise event.refusal("spare_hubs", "expected false if `hubs` is 'one' or 'all'")
    if event.dose and event.hubs == ANY:
        raise event.refusal("dose", "expected 0 unless `hubs` is 'one' or 'all'")


FaultEvent: Any = assemble(
    "faults.plan",
    "One entry of the fault plan.",
    Common,
    [one.Event for one in FAULTS.values()],
    checked_by=_check_event,
)


@dataclass(frozen=True, slots=True)
class GeneralOptions(ShortFields):
    """Faults. The options below describe one event of each kind; `plan` lists further events."""

    cycle_s: float = option(
        -1.0,
        "The seconds that a cycle in the options above stands for, so that faults do not depend on "
        f"the period. 0: they count the run's own cycles. -1: `run.seconds` / {USUAL_CYCLES}, unless "
        "a cycle of a fault is given; else 0.",
        low=-1.0,
        high=1e9,
    )
    spare_hubs: bool = option(
        False,
        "Whether crash_fraction, crash_nodes and churn_fraction exclude the current "
        "hubs or servers.",
    )
    real: bool = option(
        False,
        "A crash kills the rank of the victim with SIGKILL, and with it all nodes of that rank. "
        "Needs real time, and either --hosts or Open MPI's `mpirun --with-ft ulfm`.",
    )
    tables: str = option(
        CHECKED,
        "How traces and the table in compute.availability are read.",
        choices=(CHECKED, UNCHECKED),
        meanings={
            CHECKED: "by the names of their columns; each node gets a machine of a trace",
            UNCHECKED: "for stored runs that began so: columns are guessed, units are ignored, "
            "and nodes beyond the machines of a trace never fail",
        },
    )
    plan: tuple[FaultEvent, ...] = option(
        (), "Further events: a list of tables, see faults.plan in docs/reference.md."
    )


FaultsSection: Any = assemble(
    "faults",
    GeneralOptions.__doc__ or "",
    None,
    [*(one.Short for one in FAULTS.values()), GeneralOptions],
)


def events_of(section: Any) -> tuple[Any, ...]:
    """Return the whole plan: the entries of the short options, then `plan`. Raises UsageError."""
    short = short_entries(section)
    if section.cycle_s > 0:
        short = [entries_in_seconds.converted(event, section.cycle_s) for event in short]
    return (*short, *section.plan)


def short_entries(section: Any) -> list[Any]:
    """Return the entries of the short options, in cycles. Raises UsageError."""
    return [
        FaultEvent(kind=name, **values)
        for name, kind in FAULTS.items()
        for values in kind.short(section)
    ]


def named_events(section: Any) -> Iterator[tuple[str, Any]]:
    """Yield each entry of the whole plan, after the prefix with which the user names its fields."""
    events = events_of(section)
    for index, event in enumerate(events, len(section.plan) - len(events)):
        yield f"faults.plan[{index}]." if index >= 0 else f"faults.{event.kind}_", event


def as_given(section: Any, prefix: str, event: Any, field: str) -> tuple[str, Any]:
    """Return the option and the value from which a field of an entry comes."""
    if prefix.startswith("faults.plan"):
        return prefix + field, getattr(event, field)
    option = prefix + (FAULTS[event.kind].first_field if field in ("cycle", "at_s") else field)
    return option, getattr(section, option.removeprefix("faults."))


def cycle_s_of(section: Any, run_s: float, given: Collection[str]) -> float:
    """Return `faults.cycle_s`, resolved. Raises UsageError.

    - run_s: `run.seconds`
    - given: the options that the user has set
    """
    if section.cycle_s == 0 or section.cycle_s >= SHORTEST:
        return float(section.cycle_s)
    if section.cycle_s != -1:
        raise section.refusal("cycle_s", f"expected -1, 0, or at least {SHORTEST}")
    in_cycles = [*filter(entries_in_seconds.counts_cycles, short_entries(section))]
    for event in in_cycles:
        names = FAULTS[event.kind].first_field, "last_cycle"
        is_placed = any(f"faults.{event.kind}_{name}" in given for name in names)
        if is_placed or event.restart_after:
            return 0.0
    return math.ceil(1000 * run_s / USUAL_CYCLES) / 1000 if in_cycles else 0.0


def has_churn(section: Any) -> bool:
    return any(event.kind == Churn.name for event in events_of(section))


def wants_new_ids(section: Any) -> bool:
    """Whether the plan has churn whose newcomers are to get new ids."""
    return has_churn(section) and section.churn_ids == NEW


def wants_asking(section: Any) -> bool:
    """Whether the plan has churn whose newcomers are to fetch a model."""
    return has_churn(section) and section.newcomer_start == ASK


def check(section: Any, nodes: int, rule: Any, cycles: int, regions: Sequence[str] = ()) -> None:
    """Raise UsageError for an entry that is impossible with these nodes, rule and cycles.

    - rule: the class of the rule; None: not checked
    - regions: names of the regions of the network
    """
    for where, event in named_events(section):
        if rule is not None:
            FAULTS[event.kind].check_rule(event, rule)
        for node in event.nodes:
            if node >= nodes:
                raise UsageError(f"{where}nodes", node, f"expected a node id: 0 to {nodes - 1}")
        if event.region and event.region not in regions:
            allowed = (
                f"expected one of {', '.join(regions)}"
                if regions
                else "expected empty, because the network has no regions (network.profile)"
            )
            raise UsageError(f"{where}region", event.region, allowed)
        for name in ("best_connected", "dose"):
            if getattr(event, name) > nodes:
                allowed = f"expected at most run.nodes ({nodes})"
                raise UsageError(f"{where}{name}", getattr(event, name), allowed)
        if event.cycle > cycles:
            allowed = f"expected at most run.cycles ({cycles})"
            raise UsageError(*as_given(section, where, event, "cycle"), allowed)


def check_without_time(section: Any, why: str) -> None:
    """Raise UsageError if the plan needs seconds. why: the end of the sentence 'expected 0'."""
    for name in ("cycle_s", "crash_mtbf_s", "crash_restart_after_s"):
        if getattr(section, name):
            raise section.refusal(name, f"expected 0{why}")
    for event in section.plan:
        for name in ("mtbf_s", "restart_after_s", *entries_in_seconds.FIELDS):
            if getattr(event, name):
                raise event.refusal(name, f"expected 0{why}")


def check_needs(section: Any, sections: Mapping[str, Any]) -> None:
    """Raise UsageError if an option that an entry needs is not set.

    sections: the configuration, by title of the section.
    """
    for event in events_of(section):
        for title, name in FAULTS[event.kind].needs(event):
            title = title or next(one for one, other in sections.items() if hasattr(other, name))
            if not getattr(sections[title], name):
                cure = "set it to true or to a value above 0"
                allowed = f"the fault {wording(event)!r} needs this option; {cure}"
                raise UsageError(f"{title}.{name}", getattr(sections[title], name), allowed)


def poisonings(events: Sequence[Any]) -> set[str]:
    """How the entries of a plan alter training samples: values of `Behaviour.poison`."""
    attacks = [event for event in events if event.kind == Byzantine.name]
    return {kind.poison for one in attacks for kind in kinds_of(one.behaviour)} - {""}


# Wording.


def whom(event: Any) -> str:
    """Return which nodes, or what share of them, an entry hits."""
    if event.nodes:
        return f"node {event.nodes[0]}" if len(event.nodes) == 1 else f"{len(event.nodes)} nodes"
    if event.best_connected:
        count = f"{event.best_connected} " if event.best_connected > 1 else ""
        return f"{count}best connected"
    if event.hubs != ANY:
        hubs = "all hubs" if event.hubs == ALL else "one hub"
        return f"{plural(event.dose, 'node')} with {hubs}" if event.dose else hubs
    if event.fraction:
        return f"{100 * event.fraction:.3g}%"
    return "one node" if event.mtbf_s and event.kind not in OUTAGES else ""


def when(event: Any) -> str:
    """Return the cycles or seconds of an entry, for example 'at 10', '10-20' or 'at 30 s'."""
    if entries_in_seconds.is_timed(event):
        return entries_in_seconds.wording(event)
    endless = event.mtbf_s or (event.mtbf_cycles and not event.last_cycle)
    last = NO_END if endless else max(event.cycle, event.last_cycle)
    if last == event.cycle:
        return f"at {event.cycle}"
    return f"{event.cycle}-{'end' if last == NO_END else last}"


_NEWCOMERS = {NEW: "new ids", ASK: "asking", TRAIN: "not asking"}


def wording(event: Any, churn_ids: str = REUSED, start: str = AUTO) -> str:
    """Return an entry in a few words, for example '20% crash at 10, hubs spared'."""
    spared = ", hubs spared" if event.spare_hubs else ""
    where = FAULTS[event.kind].where(event)
    newcomers = [_NEWCOMERS[value] for value in (churn_ids, start) if value in _NEWCOMERS]
    if event.kind == Churn.name and newcomers:
        where = f" ({'; '.join(newcomers)})"
    return f"{whom(event)} {event.kind} {when(event)}{where}{spared}".lstrip()


def scenario(events: Sequence[Any], churn_ids: str = REUSED, start: str = AUTO) -> str:
    """Return the whole plan in a few words."""
    return ", ".join(wording(event, churn_ids, start) for event in events) or FAULT_FREE


# The victims.

_IN_CYCLES, _IN_SECONDS = 2**32, 2**33
"""Added to a cycle, or to the number of an occurrence, in the key of a random stream."""


class Surroundings(NamedTuple):
    """What the choice of victims depends on.

    - live: ids of live nodes, ascending
    - hubs: ids of nodes that consider themselves hubs, ascending
    - degrees: for each node, the number of views that contain it
    """

    live: Sequence[int]
    hubs: Sequence[int] = ()
    degrees: Mapping[int, int] = {}


class Plan:
    """The entries of a run and their victims.

    - spared: whether no node is ever hit
    - cycle_s: seconds from the beginning of a cycle to the beginning of the next; 0 in lockstep
    - nodes, path_of: the number of nodes, and where files are; only for traces and bursts
    - rounding: `faults.churn_rounding`
    - end_s: the second since cycle 1 began at which the run ends, if seconds end it
    - tables: `faults.tables`
    """

    def __init__(
        self,
        events: Sequence[Any],
        seed: int,
        spared: bool = False,
        cycle_s: float = 0.0,
        nodes: int = 0,
        path_of: PathOf = Path,
        rounding: str = OVERALL,
        end_s: float = math.inf,
        tables: str = CHECKED,
    ):
        self._events, self._seed, self._spared = tuple(events), seed, spared
        self._cycle_s, self._rounding, self._end_s = cycle_s, rounding, end_s
        self._outages = {
            index: Outages(event, of_entry(event, index, seed, nodes, path_of, tables), cycle_s)
            for index, event in enumerate(events)
            if event.kind in OUTAGES and not spared
        }

    def has_faults(self, cycle: int) -> bool:
        """Whether any entry is due in this cycle."""
        return any(True for _ in self._due(cycle))

    def needs_hubs(self, cycle: int) -> bool:
        """Whether the victims of this cycle depend on the current hubs."""
        return any(event.hubs != ANY or event.spare_hubs for _, event, _ in self._due(cycle))

    def needs_degrees(self, cycle: int) -> bool:
        """Whether the victims of this cycle depend on how many views contain each node."""
        return any(event.best_connected for _, event, _ in self._due(cycle))

    def due(self, cycle: int, surroundings: Surroundings) -> list[tuple[Any, list[int]]]:
        """Return the entries that are due in a cycle, each with its victims.

        No node is hit twice: later entries choose from those that earlier ones have left.
        """
        found: list[tuple[Any, list[int]]] = []
        hit: set[int] = set()
        if self._spared:
            surroundings = Surroundings(())
        unhit_before: dict[int, int] = {}  # by position of the entry
        for key, event, times in self._due(cycle):
            rng = streams.picker(self._seed, "faults", *key)
            # A trace yields many entries that name a node. They must not go through all nodes.
            among = _among(event.nodes, surroundings.live) if event.nodes else surroundings.live
            for _ in range(times):
                victims: list[int] = []
                if FAULTS[event.kind].hits_nodes:
                    spared = hit.union(surroundings.hubs) if event.spare_hubs else hit
                    free = [node for node in among if node not in spared]
                    # A share refers to all live nodes, spared ones included.
                    unhit, turn = len(surroundings.live) - len(hit), 0
                    if self._keeps_rate(event):
                        unhit, turn = unhit_before.setdefault(key[1], unhit), _turn(key, event)
                    count = _of_turn(event.fraction * unhit, turn) if event.fraction else 1
                    if unhit and not count and self._keeps_rate(event):
                        continue  # a small share has victims only in some turns
                    victims = _pick(event, free, surroundings, count, rng)
                hit.update(victims)
                found.append((event, victims))
        return found

    def _keeps_rate(self, event: Any) -> bool:
        return bool(event.kind == Churn.name and self._rounding == OVERALL)

    def _due(self, cycle: int) -> Iterator[tuple[tuple[int, int], Any, int]]:
        """The entries that are due in a cycle: key of the random stream, entry, number of times."""
        for index, event in enumerate(self._events):
            if event.kind in OUTAGES:
                crashes = self._outages[index].crashes(cycle) if index in self._outages else {}
                for node, after in crashes.items():
                    source = event.restart_from if after else STATE
                    fields = {"cycle": cycle, "restart_after": after, "restart_from": source}
                    yield (cycle, index), FaultEvent(nodes=(node,), **fields), 1
            elif entries_in_seconds.is_timed(event):
                # The stream does not depend on the cycle, so all periods have the same victims.
                end_s = self._end_s if self._keeps_rate(event) else math.inf
                for number, placed in entries_in_seconds.due(
                    event, cycle, self._cycle_s, self._seed, index, end_s
                ):
                    yield (number + _IN_SECONDS, index), placed, 1
            elif times := self._times(index, event, cycle):
                yield (cycle + _IN_CYCLES, index), event, times

    def _times(self, index: int, event: Any, cycle: int) -> int:
        """Return how many times an entry is due in a cycle.

        For a crash at random moments, this is the number of moments in the previous cycle. The
        moments depend on the seed, not on the length of cycles, so that they are the same for
        algorithms with longer cycles.
        """
        if not event.mtbf_s:
            return int(FAULTS[event.kind].is_due(event, cycle))
        end = (cycle - event.cycle) * self._cycle_s
        rng, moment, found = streams.picker(self._seed, "failures", index), 0.0, 0
        while end > 0 and (moment := moment + rng.expovariate(1.0 / event.mtbf_s)) <= end:
            found += moment > end - self._cycle_s
        return found


def remarks(cycle: int, due: Sequence[tuple[Any, list[int]]]) -> list[tuple[str, str]]:
    """Return remarks on a cycle for the record of faults, as (kind, sentence).

    First come the entries that hit nobody, or not the number of nodes that `dose` asks for. Then
    come the entries that begin in this cycle and whose kind has no victims.
    """
    missed, begun = [], []
    for event, victims in due:
        count = len(victims)
        if not FAULTS[event.kind].hits_nodes:
            begun += [(event.kind, wording(event))] if event.cycle == cycle else []
        elif not count or event.dose not in (0, count):
            hit = plural(count, "node") if count else "nobody"
            missed.append(("none", f"{wording(event)}: hit {hit}"))
    return missed + begun


def carry_out(due: Sequence[tuple[Any, list[int]]], injector: Injector) -> None:
    """Apply the faults of a cycle: kind by kind, victims by ascending id."""
    for name, kind in FAULTS.items():
        mine = [(event, victims) for event, victims in due if event.kind == name]
        for event, victims in mine:
            kind.begin(event, injector, sorted(victims))
        hits = {node: event for event, victims in mine for node in victims}
        if hits:
            kind.hit({node: hits[node] for node in sorted(hits)}, injector)


def _among(nodes: Sequence[int], live: Sequence[int]) -> list[int]:
    """Return those of the nodes that are alive. live: ascending."""
    places = ((node, bisect_left(live, node)) for node in nodes)
    return [node for node, at in places if at < len(live) and live[at] == node]


def _turn(key: tuple[int, int], event: Any) -> int:
    """Return how often an entry has been due before. key: that of its random stream."""
    return key[0] - (_IN_SECONDS if key[0] >= _IN_SECONDS else _IN_CYCLES + event.cycle)


def _of_turn(mean: float, turn: int) -> int:
    """Return the number of victims in a turn, such that the total is the nearest whole one."""
    return round(mean * (turn + 1)) - round(mean * turn)


def _pick(
    event: Any, free: list[int], surroundings: Surroundings, count: int, rng: random.Random
) -> list[int]:
    """Return the victims of an entry.

    - free: nodes that it may hit
    - count: how many it hits if it chooses at random
    """
    if event.nodes:
        return [node for node in dict.fromkeys(event.nodes) if node in free]
    if event.best_connected:
        ranked = sorted(free, key=lambda node: (-surroundings.degrees.get(node, 0), node))
        return ranked[: event.best_connected]
    if event.hubs != ANY:
        return _pick_hubs(event, free, surroundings.hubs, rng)
    return rng.sample(free, min(len(free), count))


def _pick_hubs(event: Any, free: list[int], hubs: Sequence[int], rng: random.Random) -> list[int]:
    """Return one or all hubs that may be hit, and random other nodes up to `dose` victims."""
    standing = [hub for hub in hubs if hub in free]
    chosen = standing if event.hubs == ALL or not standing else [rng.choice(standing)]
    others = [node for node in free if node not in hubs]
    return chosen + rng.sample(others, min(len(others), max(0, event.dose - len(chosen))))
