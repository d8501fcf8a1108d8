"""Resolves the protocol: by itself for a Peer, and as the first step of a run's configuration."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from healmpi.config.effects.conditions import ProtocolRun
from healmpi.config.protocol import checks
from healmpi.config.protocol.catalogue import CUSTOM, Choice, ChosenProtocol
from healmpi.config.protocol.sections import PROTOCOL_SECTIONS, sections_of
from healmpi.config.resolution.algorithm import resolve_rule, resolve_topology, topology_choice
from healmpi.config.resolution.averages import resolve_average
from healmpi.config.resolution.draft import Draft
from healmpi.files.stored_options import by_name
from healmpi.plugins.finding import beside
from healmpi.settings import UsageError

DEFAULT_NODES = 8


@dataclass(frozen=True, slots=True)
class ProtocolConfig(ProtocolRun):
    """The resolved options of a protocol around the user's own loop.

    Each section is an attribute: `config.run.nodes`.
    """

    def __getattr__(self, title: str) -> Any:
        if title not in PROTOCOL_SECTIONS:
            raise AttributeError(title)
        return self.sections[title]

    @staticmethod
    def resolved(
        table: Mapping[str, Any], folder: Path | None, given: Collection[str] | None = None
    ) -> ProtocolConfig:
        """Resolve nested tables. Raises UsageError.

        - folder: that of their file
        - given: the options in them that the user has set; None: all
        """
        sections = sections_of(table, PROTOCOL_SECTIONS)
        draft = Draft(sections, None, by_name(table) if given is None else given)
        with beside(folder):
            topology = topology_choice(draft)
            draft.set("run", nodes=count_nodes(draft.sections["run"].nodes, topology))
            chosen = resolve_protocol(draft, topology)
            checks.check_protocol(draft, chosen)
        return ProtocolConfig(draft.sections, chosen)


def resolve_protocol(draft: Draft, choice: Choice) -> ChosenProtocol:
    """The topology of this class, the rule and its averages, once `run.nodes` is settled."""
    topology = resolve_topology(draft, choice, draft.sections["run"].nodes)
    rule, rule_settings = resolve_rule(draft, topology)
    average = resolve_average(draft, topology, rule, rule_settings)
    if draft.choices["topology"].own or draft.choices["rule"].own:
        draft.set("run", algorithm=CUSTOM)
    chosen = ChosenProtocol(
        topology=topology,
        rule=rule,
        rule_settings=rule_settings,
        average=average,
        choices=draft.choices,
        given=draft.given,
    )
    if not draft.sections["rule"].server_draws:
        return chosen
    return replace(chosen, drawn_rounds=chosen.possible_drawn_rounds())


def count_nodes(given: int, topology: Choice, ranks: int = 1, owners: int = 0) -> int:
    """The number of nodes. given: the value of `run.nodes`."""
    fixed = topology.chosen.fixed_nodes
    if fixed and given not in (0, fixed):
        allowed = (
            f"topology {topology.label!r} needs exactly {fixed}; set {fixed}, or 0 (automatic)"
        )
        raise UsageError("run.nodes", given, allowed)
    nodes = fixed or given or owners or max(ranks, DEFAULT_NODES)
    if nodes < 2 and not fixed:
        raise UsageError(
            "run.nodes",
            nodes,
            "expected at least 2, or 0 for the number of ranks or 8, whichever is larger",
        )
    if ranks > nodes:
        allowed = f"at least one node per rank is needed, and this job has {ranks} ranks"
        raise UsageError("run.nodes", nodes, allowed)
    return nodes
