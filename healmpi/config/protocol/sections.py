"""The sections that the protocol reads, and how any sections are made from tables.

Those of the algorithm consist of the general options below and of those that topologies, rules and
averages declare (catalogue.py).
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

from healmpi.algorithms.codecs.codec import codec_option, share_option
from healmpi.config.protocol.catalogue import ALGORITHMS, AUTO, AVERAGES, RULES, TOPOLOGIES
from healmpi.files.stored_options import with_todays_values
from healmpi.learning.learners.local_steps import local_steps_option
from healmpi.learning.privacy.options import PrivacySettings
from healmpi.settings import LENGTH, Section, UsageError, assemble, field_names, from_table, option

LOCKSTEP = "lockstep"
SIMULATED = "simulated"
REALTIME = "realtime"

TIMED = (SIMULATED, REALTIME)
"""Clocks in which messages and training take time."""

MOST_CYCLES = 10_000_000

COMMON = "common"
RANDOM = "random"

OWN = "a custom one, given in `factory`"


def choices_of(catalogue: Mapping[str, Any], **more: str) -> dict[str, Any]:
    """The choices of an option with a short explanation of each.

    - catalogue: shipped classes by name
    - more: further choices and their explanations
    """
    meanings = {
        name: getattr(kind, "doc", None) or (kind.__doc__ or "").splitlines()[0].rstrip(".")
        for name, kind in catalogue.items()
    }
    return {"choices": (*meanings, *more), "meanings": meanings | more}


@dataclass(frozen=True, slots=True)
class RunSection(Section):
    """The algorithm, the number of nodes and the length of the run."""

    title: ClassVar[str] = "run"
    algorithm: str = option(
        "heal",
        "The algorithm: a combination of a topology and a rule.",
        **choices_of(ALGORITHMS, custom="the combination of topology.name and rule.name"),
    )
    nodes: int = option(
        0,
        "Number of nodes. 0: one per MPI rank, but at least 8; with data.partition = 'natural', "
        "one per data owner.",
        low=0,
        high=1_000_000,
    )
    cycles: int = option(
        30,
        "Number of learning cycles. They are numbered from 1. Ignored if `seconds` or `megabytes` "
        "is set.",
        low=1,
        high=MOST_CYCLES,
        decides=LENGTH,
    )
    seconds: float = option(
        0.0,
        "Simulated and real time: the run ends after this time, warm-up included. 0: no such limit.",
        low=0.0,
        high=1e9,
    )
    megabytes: float = option(
        0.0,
        "The run ends with the cycle in which all nodes together have sent this much, with models "
        "counted as in network.model_mb. Not available in real time. 0: no such limit.",
        low=0.0,
        high=1e12,
    )
    until_goal: bool = option(
        False,
        "The run ends early, with the first evaluation at which the averaged models have reached "
        "the hardest of task.goals. Not available in real time.",
    )
    give_up_after: float = option(
        0.0,
        "With `until_goal`, the run also ends with the first evaluation after this many seconds or, "
        "in lockstep, cycles. Up to there it is the same run. 0: no such limit.",
        low=0.0,
    )
    warmup_cycles: int = option(
        0,
        "Number of cycles before cycle 1 in which only the overlay runs. The last one "
        "has number 0.",
        low=0,
        high=1_000_000,
    )
    seed: int = option(1, "Seed of all random numbers of the run.", low=0, high=2**63 - 1)


@dataclass(frozen=True, slots=True)
class TopologySection(Section):
    """Which nodes know each other."""

    title: ClassVar[str] = "topology"
    name: str = option(
        AUTO,
        "The topology.",
        **choices_of(
            TOPOLOGIES, custom=OWN, auto="from `factory` if set, otherwise from run.algorithm"
        ),
    )
    factory: str = option("", "'module:Class' of a custom topology, see docs/extending.md.")
    options: dict[str, Any] = option({}, "Options of the custom topology.")
    heals: bool = option(
        True,
        "Whether the overlay comes together again after faults, and Elevator keeps its hubs while "
        "nothing fails. If false, Elevator and Newscast are as published: the sides of a partition "
        "can stay apart for good.",
    )


@dataclass(frozen=True, slots=True)
class RuleSection(Section):
    """The learning round: which nodes train, and which models are averaged."""

    title: ClassVar[str] = "rule"
    name: str = option(
        AUTO,
        "The rule.",
        **choices_of(RULES, custom=OWN, auto="from `factory` if set, otherwise from run.algorithm"),
    )
    factory: str = option("", "'module:Class' of a custom rule, see docs/extending.md.")
    options: dict[str, Any] = option({}, "Options of the custom rule.")
    average: str = option(
        "mean",
        f"How models are averaged: {', '.join(map(repr, AVERAGES))}, or 'module:Class' "
        "of a custom averaging rule.",
    )
    average_options: dict[str, Any] = option({}, "Options of the custom averaging rule.")
    hub_average: str = option(
        "", "Averaging rule that hubs use among themselves. Empty: the same as `average`."
    )
    hub_average_options: dict[str, Any] = option(
        {},
        "Options of `hub_average`, for example {tolerated = 1}. Omitted options are taken from "
        "`average`.",
    )
    client_average: str = option(
        "",
        "Averaging rule of a client that receives models from several hubs. Empty: the "
        "same as `average`.",
    )
    client_average_options: dict[str, Any] = option({}, "Options of `client_average`.")
    codec: str = codec_option()
    codec_share: float = share_option()
    server_draws: bool = option(
        True,
        "Whether only the clients of a round get the global model, as in FedAvg. If false, the "
        "other clients request it in each round, as they do from Elevator's hubs.",
    )
    failures_abort: bool = option(
        True,
        "Whether a node that crashes, leaves or is absent loses the queue of its uplink, and "
        "aborts the reduction that it is in. So does a partition. If false, both complete.",
    )


@dataclass(frozen=True, slots=True)
class ClockSection(Section):
    """How time passes."""

    title: ClassVar[str] = "clock"
    kind: str = option(
        LOCKSTEP,
        "What drives the nodes, see docs/clocks.md.",
        choices=(LOCKSTEP, SIMULATED, REALTIME),
        meanings={
            LOCKSTEP: "supersteps; a message takes one superstep, and training takes no time",
            SIMULATED: (
                "simulated time; `network` sets how long messages take, `compute` how "
                "long training takes"
            ),
            REALTIME: (
                "the wall clock; ranks do not wait for each other, and `network` and "
                "`compute` add delays"
            ),
        },
    )
    period_s: float = option(
        0.0,
        "Seconds between the starts of a node's cycles. A node begins at most one round in a cycle. "
        "0: with `run.seconds`, so short that no node waits for it; otherwise a whole round. See "
        "docs/clocks.md.",
        low=0.0,
        high=1e6,
    )
    phases: str = option(
        COMMON,
        "'common': all nodes start their cycles together; 'random': each node has its "
        "own random offset.",
        choices=(COMMON, RANDOM),
    )
    patience: float = option(
        0.9,
        "Share of the nodes whose training a hub waits for. Slower nodes are late.",
        above=0.0,
        high=1.0,
    )
    slack_ms: float = option(
        0.0,
        "Extra time that nodes wait for a message, on top of the network delay. In real time, 0 "
        "selects 200, or more if training steps are long, or less if `period_s` is short.",
        low=0.0,
        high=1e6,
    )


def local_option() -> Any:
    return option(
        (),
        "Patterns for the names of parameters and buffers that stay on their node, such as "
        "'head.*' (FedPer, FedBN). They are trained, but never sent.",
    )


@dataclass(frozen=True, slots=True)
class LoopModelSection(Section):
    """What remains of `model` if the user's own loop has the network."""

    title: ClassVar[str] = "model"
    local: tuple[str, ...] = local_option()


@dataclass(frozen=True, slots=True)
class LoopLearnerSection(Section):
    """What remains of `learner` if the user's own loop has the optimizer."""

    title: ClassVar[str] = "learner"
    local_steps: int = local_steps_option()


def with_declared(general: type[Section], shipped: Iterable[Any]) -> type[Section]:
    """A section of general options, followed by those that these classes declare in it."""
    declared = [kind.Settings for kind in shipped]
    return assemble(general.title, general.__doc__ or "", general, declared)


def _algorithm_sections() -> list[type[Section]]:
    shipped = [*TOPOLOGIES.values(), *RULES.values(), *AVERAGES.values()]
    sections = [with_declared(TopologySection, shipped), with_declared(RuleSection, shipped)]
    # A topology can declare a section with its own name.
    for name, topology in TOPOLOGIES.items():
        settings = topology.Settings
        if settings.title == name:
            sections.append(assemble(name, settings.__doc__ or "", None, [settings]))
    return sections


ALGORITHM_SECTIONS = _algorithm_sections()

_IN_ORDER: list[type[Section]] = [
    RunSection,
    LoopModelSection,
    LoopLearnerSection,
    *ALGORITHM_SECTIONS,
    PrivacySettings,
    ClockSection,
]

PROTOCOL_SECTIONS = {kind.title: kind for kind in _IN_ORDER}
"""The sections by title. Peers compare their options in this order, also with other releases."""


def sections_of(table: Mapping[str, Any], kinds: Mapping[str, type[Section]]) -> dict[str, Any]:
    """Create all these sections from nested tables, as TOML returns them. Raises UsageError."""
    sections = {title: kind() for title, kind in kinds.items()}
    for title, values in _with_options_of_algorithm(with_todays_values(table), kinds).items():
        if title not in kinds:
            known = ", ".join(kinds)
            raise UsageError(title, values, f"unknown section; known sections are {known}")
        if not isinstance(values, dict):
            known = ", ".join(field_names(kinds[title]))
            raise UsageError(title, values, f"expected a table of {known}")
        sections[title] = from_table(kinds[title], values, title)
    return sections


def _with_options_of_algorithm(
    table: Mapping[str, Any], kinds: Mapping[str, type[Section]]
) -> Mapping[str, Any]:
    """The table with those options of its algorithm that the sections have.

    Options in the table take precedence.
    """
    run = table.get("run")
    algorithm = run.get("algorithm") if isinstance(run, dict) else None
    if not (isinstance(algorithm, str) and algorithm in ALGORITHMS):
        return table
    completed, clock = dict(table), table.get("clock")
    is_timed = isinstance(clock, dict) and clock.get("kind") in TIMED
    for title, options in ALGORITHMS[algorithm].options_if(is_timed).items():
        given = table.get(title, {})
        if title in kinds and isinstance(given, dict):
            known = field_names(kinds[title])
            implied = {name: value for name, value in options.items() if name in known}
            completed[title] = implied | given
    return completed
