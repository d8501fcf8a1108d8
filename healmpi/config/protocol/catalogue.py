"""Finds the topologies, rules, averages and algorithms that an option can name.

Shipped classes are collected from the files that declare them:

    TOPOLOGIES  healmpi/overlay/*.py
    RULES       healmpi/algorithms/*.py
    AVERAGES    healmpi/algorithms/averages/*.py
    ALGORITHMS  healmpi/algorithms/algorithms.toml: named algorithms, each a topology and a rule

A custom class is named as "module:Name".
"""

import contextlib
import functools
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, fields
from importlib import resources
from pathlib import Path
from typing import Any, NamedTuple

from healmpi import algorithms, overlay
from healmpi.algorithms import ask_for_model, averages
from healmpi.algorithms.averaging import Average
from healmpi.algorithms.participation import MODEL_REQUEST, participation_of
from healmpi.messages import MODEL, PROOF, Kind
from healmpi.node import ALONE, HUBS, PEERS, MixingRule, Rule
from healmpi.node.hubs import CONTRIBUTION
from healmpi.node.rule import DrawnRounds
from healmpi.node.synchronizers import ROUND_NOTICE
from healmpi.overlay.standby import Standby
from healmpi.overlay.static import Graph
from healmpi.overlay.topology import Topology
from healmpi.plugins.finding import (
    NO_SOURCE,
    Source,
    check_settings,
    discover,
    file_source,
    find,
    source_of,
)
from healmpi.settings import NoSettings, Section, UsageError, from_table, full_name, read_toml

CUSTOM = "custom"
"""Name of a custom class in `name` options, and of an algorithm that is not in ALGORITHMS."""

AUTO = "auto"
"""Value of an option that is derived from other options."""

# Elevator imports its vectorized form itself, in the runs that use it.
TOPOLOGIES = discover(overlay, Topology, skipped=["healmpi.overlay.elevator.arrays"])
# Only the compiler's process imports the kernel, and with it numba.
RULES = discover(algorithms, Rule, skipped=["healmpi.algorithms.codecs.kernel"])
AVERAGES = discover(averages, Average)

INHERITABLE: dict[str, Mapping[str, Any]] = {"topology": TOPOLOGIES, "rule": RULES}
"""By section: the shipped classes whose options a custom class takes from their usual sections."""


def ancestors_of(title: str, settings: type[Section]) -> dict[str, type[Section]]:
    """The shipped classes whose Settings these are or derive from: name -> their Settings.

    - title: the section that names the class
    """
    return {
        name: shipped.Settings
        for name, shipped in INHERITABLE.get(title, {}).items()
        if fields(shipped.Settings) and issubclass(settings, shipped.Settings)
    }


def inherited_by(title: str, settings: type[Section]) -> dict[str, str]:
    """The options that Settings have from shipped classes: field -> 'section.field'."""
    return {
        item.name: full_name(ancestor, item)
        for ancestor in ancestors_of(title, settings).values()
        for item in fields(ancestor)
    }


class Algorithm(NamedTuple):
    """A named algorithm.

    - options: section -> field -> value; fields that the user sets take precedence
    - timed: further options, in the same form, in simulated and real time
    """

    topology: str
    rule: str
    doc: str
    options: Mapping[str, Mapping[str, Any]] = {}
    timed: Mapping[str, Mapping[str, Any]] = {}

    def options_if(self, is_timed: bool) -> Mapping[str, Mapping[str, Any]]:
        """All options that the algorithm sets on such a clock."""
        if not is_timed:
            return self.options
        timed = {title: {**self.options[title], **more} for title, more in self.timed.items()}
        return {**self.options, **timed}


_FILE = resources.files("healmpi") / "algorithms" / "algorithms.toml"

ALGORITHMS = {name: Algorithm(**table) for name, table in read_toml("algorithms", _FILE).items()}


def name_of(topology: str, rule: str) -> str:
    """The name of the algorithm with this topology and rule, else 'topology+rule'."""
    for name, algorithm in ALGORITHMS.items():
        if algorithm.topology == topology and algorithm.rule == rule:
            return name
    return f"{topology}+{rule}"


class NamedFile:
    """A file that an option names, and that affects the results. It is hashed on first use."""

    def __init__(self, path: Path):
        self._path = path

    @functools.cached_property
    def source(self) -> Source:
        """Its path and hash."""
        return file_source(self._path)


@dataclass(frozen=True, slots=True)
class Choice:
    """A class or function that an option names.

    - option: the option, for error messages
    - label: its name, or "module:Name"
    - chosen: the class or function
    - settings: its options
    - own: whether it is custom
    - source: the file of a custom one
    - inherited: the options that a custom one has from a shipped one: field -> 'section.field'
    - names: what messages call the options of a custom one, by field
    """

    option: str
    label: str
    chosen: Any
    settings: Any
    own: bool = False
    source: Source | NamedFile = NO_SOURCE
    inherited: Mapping[str, str] = field(default_factory=dict)
    names: Mapping[str, str] = field(default_factory=dict)

    def refusal(self, allowed: str) -> UsageError:
        """The exception to raise if the class cannot be used."""
        return UsageError(self.option, self.label, allowed)

    @contextlib.contextmanager
    def called(self, call: str, *passed: type[Exception]) -> Iterator[None]:
        """Context manager: errors of custom code become a UsageError that names the option.

        - call: what is called, for the message
        - passed: exceptions that are not changed
        """
        if not self.own:
            yield
            return
        try:
            with naming_options(type(self.settings), self.names):
                yield
        except Exception as error:
            if isinstance(error, (UsageError, *passed)):
                raise
            reason = f"its {call} failed ({type(error).__name__}: {error})"
            raise self.refusal(reason) from error


def settings_class(option: str, text: str, base: type | None) -> type[Section]:
    """The Settings of the custom class or function that an option names. Raises UsageError."""
    kind = getattr(find(option, text, base), "Settings", NoSettings)
    check_settings(option, text, kind)
    return kind


def own(
    option: str,
    text: str,
    base: type | None,
    table: dict[str, Any],
    options: str,
    elsewhere: Mapping[str, str] = {},
) -> Choice:
    """The custom class or function that an option names.

    - text: value of the option, "module:Name"
    - base: class that it must inherit from; None: any
    - table: values of its options
    - options: name of the option that contains `table`
    - elsewhere: the names of the options that are not written there, by field

    Raises UsageError.
    """
    custom = find(option, text, base)
    kind = settings_class(option, text, base)
    names = {item.name: f"{options}.{item.name}" for item in fields(kind)} | dict(elsewhere)
    with naming_options(kind, names):
        settings = from_table(kind, table, options)
    # The file is read now, since it may change while the run is in progress.
    return Choice(option, text, custom, settings, True, source_of(custom, text), names=names)


@contextlib.contextmanager
def naming_options(kind: type[Section], names: Mapping[str, str]) -> Iterator[None]:
    """Context manager: errors about custom options name them as the user wrote them.

    - names: these names, by field
    """
    written = {full_name(kind, item): names[item.name] for item in fields(kind)}
    try:
        yield
    except UsageError as error:
        name, value, allowed = error.args
        raise UsageError(written.get(name, name), value, allowed) from None


def _has_one_server_each(topology: Topology) -> bool:
    """Whether each client of a static graph is linked to one server, and that server to it."""
    if not isinstance(topology, Graph):
        return False
    clients_of = {server: set(topology.links(server)) for server in topology.servers}
    for client in set(range(topology.nodes)).difference(clients_of):
        servers = [link for link in topology.links(client) if link in clients_of]
        if len(servers) != 1 or client not in clients_of[servers[0]]:
            return False
    return True


@dataclass(frozen=True, slots=True, kw_only=True)
class ChosenProtocol:
    """The objects that decide what nodes send, and to whom.

    - topology, average: created for this run
    - rule, rule_settings: the class and its resolved options
    - choices: what each option names, for the results file
    - given: the sections by title, before anything was filled in
    - has_ledger: whether nodes keep a ledger
    - restarts_ask: whether nodes that restart or join can ask others for a model
    - churn_asks: whether the newcomers of churn do, since their rule would not fetch one
    - renews_ids: whether the newcomers of churn get new ids
    - self_timed: whether, if anything takes time, a node begins its rounds as soon as it can
    - drawn_rounds: what the rule needs if only drawn clients get the server's model; else None
    """

    topology: Topology
    rule: type[Rule]
    rule_settings: Any
    average: Average
    choices: dict[str, Choice]
    given: Mapping[str, Any]
    has_ledger: bool = False
    restarts_ask: bool = False
    churn_asks: bool = False
    renews_ids: bool = False
    self_timed: bool = False
    drawn_rounds: DrawnRounds | None = None

    @property
    def usual_names(self) -> dict[str, str]:
        """For each inherited option, such as 'rule.options.fanout', its usual name: 'rule.fanout'."""
        return {
            f"{title}.options.{name}": option
            for title in INHERITABLE
            for name, option in self.choices[title].inherited.items()
        }

    @property
    def server_draws(self) -> bool:
        """Whether only the clients of a round get the model of a server."""
        return self.drawn_rounds is not None

    @property
    def server_begins_rounds(self) -> bool:
        """Whether a server sends its model to the clients of a round, and waits for them."""
        return self.drawn_rounds is not None and self.drawn_rounds.by_server

    @property
    def open_membership(self) -> bool:
        """Whether topology and rule cope with ids that did not exist when the run began."""
        # Shipped rules without hubs know only the ids of their views.
        follows_view = self.rule.needs in (PEERS, ALONE) and not self.choices["rule"].own
        return self.topology.open_membership and (self.rule.open_membership or follows_view)

    @property
    def fetches_model(self) -> bool:
        """Whether the rule has its own way to get a model for a newcomer."""
        return self.server_begins_rounds or self.rule.fetches_model(self.rule_settings)

    @property
    def kinds(self) -> tuple[Kind, ...]:
        """Kinds of messages that this run sends, in the order in which results list them."""
        asks = self.participation < 1.0 or any(
            getattr(self.rule_settings, name, False) for name in ("newcomers_ask", "trains_ahead")
        )
        kinds = [*self.topology.sent_kinds, *self.rule.kinds]
        if self.rule.needs == HUBS and asks:
            kinds.append(MODEL_REQUEST)
        if self.rule.weighs_clients():
            kinds.append(CONTRIBUTION)
        if self.self_timed and issubclass(self.rule, MixingRule):
            kinds.append(ROUND_NOTICE)
        if self.drawn_rounds is not None:
            kinds += self.drawn_rounds.kinds
        if self.has_ledger:
            kinds.append(PROOF)
        if self.restarts_ask:
            kinds += ask_for_model.KINDS
        return tuple(dict.fromkeys(kinds))

    @property
    def has_servers(self) -> bool:
        """Whether clients send their models to fixed servers, or to one with standbys."""
        is_given = self.topology.static or isinstance(self.topology, Standby)
        return is_given and self.rule.needs == HUBS and MODEL in self.rule.kinds

    @property
    def participation(self) -> float:
        """Share of the clients that take part in a round; without hubs, share of all nodes."""
        return participation_of(self.rule_settings)

    def possible_drawn_rounds(self) -> DrawnRounds | None:
        """Return the value of `drawn_rounds` with `rule.server_draws`."""
        if self.participation == 1.0 or not self.has_servers:
            return None
        if self.topology.static and not _has_one_server_each(self.topology):
            return None
        return self.rule.drawn_rounds(self.topology)

    @property
    def overlay_ticks(self) -> int:
        """Ticks that the overlay step of a cycle takes."""
        return self.topology.ticks

    @property
    def round_ticks(self) -> int:
        """Largest number of ticks that a learning round takes."""
        asking = ask_for_model.ASK_TICKS if self.restarts_ask else 0
        drawing = 0 if self.drawn_rounds is None else self.drawn_rounds.ticks
        return max(self.rule.round_ticks(self.rule_settings) + drawing, asking)

    def vector_size(self, model_size: int) -> int:
        """Number of floats in a model message; `model_size` is that of the model."""
        return self.rule.vector_size(self.rule_settings, model_size)
