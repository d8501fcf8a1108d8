"""Earlier names of options and experiments, which configurations and commands may still use."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from healmpi.settings import RENAMED_VALUES, UsageError

SECTIONS = {"heal": "rule"}
OPTIONS = {"elevator.view_size": "topology.view_size"}
"""Earlier names in a configuration, and today's."""

HEAL, STORED_HEAL = "heal", "central"
"""Both are names of HEAL's rule. Results and hashes of configurations contain the earlier one."""

VALUES = RENAMED_VALUES | {"rule.name": (STORED_HEAL, HEAL)}
"""Option -> the stored name of one of its values, and the other name."""

EXPERIMENTS = {
    "S": (r"(spambase-\w+-\w+)-s1", r"\1"),
    "elevator": (r"(\w+-\w+)-lockstep-(n\d+-s[123])", r"\1-\2"),
}
"""For each shipped suite: a pattern for names of experiments, and their earlier names."""

REMOVED_EXPERIMENTS = {
    "S": """
        [base]
        run = { nodes = 20, cycles = 5 }
        data.dataset = "mnist10k"
        faults.crash_cycle = 3
        evaluation.nodes = 5
        results.views_every = 5
        [axes]
        task.mnist10k = {}
        algorithm = ["federated", "gossip", "epidemic", "fedlay", "heal"]
        scenario = { none = {}, hubs = { faults.crash_hubs = "all" } }
        [[exclude]]
        algorithm = ["gossip", "epidemic", "fedlay"]
        scenario = "hubs"
    """,
}
"""For each shipped suite: a suite file of the experiments that now run only if they are named."""


def option_name(name: str) -> str:
    """Today's name of the option 'section.field'."""
    title, dot, rest = name.partition(".")
    return OPTIONS.get(name, SECTIONS.get(title, title) + dot + rest)


def renamed(table: Mapping[str, Any]) -> dict[str, Any]:
    """A configuration's tables with today's names, and values as stored. `table` is not changed.

    Raises UsageError if an option has different values under its two names.
    """
    found = {title: dict(one) if isinstance(one, dict) else one for title, one in table.items()}
    for title, values in table.items():
        if not isinstance(values, dict):
            if title in SECTIONS:
                raise UsageError(title, values, f"expected a table, as for {SECTIONS[title]!r}")
            continue
        for name, value in values.items():
            old = f"{title}.{name}"
            if (new := option_name(old)) == old:
                continue
            section, _, field = new.partition(".")
            there = found.setdefault(section, {})
            if not isinstance(there, dict):
                raise UsageError(section, there, "expected a table")
            if there.setdefault(field, value) != value:
                allowed = f"it is an earlier name of {new}, which is {there[field]!r}; set only one"
                raise UsageError(old, value, allowed)
            del found[title][name]
        if title in SECTIONS:
            del found[title]
    _use_stored_values(found)
    return found


def _use_stored_values(table: dict[str, Any]) -> None:
    """Give each value that has two names the one that results and hashes contain."""
    for option, (stored, written) in VALUES.items():
        title, _, name = option.partition(".")
        values = table.get(title)
        if isinstance(values, dict) and values.get(name) == written:
            values[name] = stored


def experiment_name(suite: str, name: str) -> str:
    """The earlier name of an experiment of a shipped suite; the current name if it has no other."""
    pattern, older = EXPERIMENTS.get(suite, ("", ""))
    found = re.fullmatch(pattern, name)
    return found.expand(older) if found else name
