"""The configuration as results, checkpoints and journals store it, and the hash that names it.

`read` is the door for stored configurations: it gives that of any version today's form. What a
file lacks comes from first_defaults.toml, and never from the options' present defaults. So a
default can change, and stored runs stay what they were.

The analysis shares this module, so it imports nothing else of healmpi.
"""

import copy
import functools
import hashlib
import json
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from .nesting import parse_toml

Table = Mapping[str, Mapping[str, Any]]
"""A configuration as nested dictionaries: section -> field -> value."""

PLAN = "faults.plan"
"""The only option whose value is a list of tables."""

GIVEN, UNUSED = "options_given", "options_unused"
"""Attributes of /provenance: the options that the user has set, and those without an effect."""

RENAMED_VALUES = {
    "clock.kind": ("virtual", "simulated"),
    "elevator.backward_contacts": ("peers", "neighbours"),
    "network.profile": ("peers", "homes"),
    "rule.name": ("central", "heal"),
}
"""Option -> one of its values as files and hashes spell it, and as the code does."""

PUBLIC_DATA = (
    "cifar",
    "fashion-mnist",
    "mnist",
    "mnist10k",
    "shakespeare",
    "spambase",
    "synthetic",
)
"""Data sets that everybody has, so that their statistics tell nothing."""

_USED_BY = {
    "topology.view_size": ("elevator", "newscast", "uniform"),
    "topology.degree": ("random-regular",),
    "topology.servers": ("multi-star",),
    "elevator.hub_count": ("elevator",),
    "rule.fanout": ("heal", "epidemic", "gossip"),
    "rule.group_attempts": ("heal",),
}
"""Options that schema 1.1 filled in for all runs, and the topologies and rules that used them."""


@functools.cache
def first_defaults() -> Table:
    """The first default of each option, and under PLAN those of an entry of the fault plan."""
    return parse_toml(Path(__file__).with_name("first_defaults.toml").read_text("utf-8"))


def read(stored: Table) -> dict[str, dict[str, Any]]:
    """A stored configuration of any version in today's form. Options of later versions stay."""
    table = {title: dict(values) for title, values in stored.items()}
    if "heal" in table:
        _from_schema_1_0(table)
    is_up_to_1_1 = "topology" in table and "factory" not in table["topology"]
    for title, defaults in first_defaults().items():
        if title != PLAN:
            table[title] = {**defaults, **table.get(title, {})}
    entry = first_defaults()[PLAN]
    table["faults"]["plan"] = [_sorted({**entry, **event}) for event in table["faults"]["plan"]]
    _without_idle_options(table["rule"])
    table = with_todays_values(table)
    if has_open_noise(table):  # up to 0.6.0, since later runs store 'system'
        table["privacy"]["randomness"] = "seed"
    if is_up_to_1_1:
        _clear_unused(table)
    return {title: _sorted(table[title]) for title in sorted(table)}


def has_open_noise(table: Table) -> bool:
    """Whether a private run on samples of the user leaves it to healmpi where its noise comes from."""
    privacy, data = table["privacy"], table["data"]
    is_open = privacy["unit"] != "none" and privacy["randomness"] == "auto"
    return is_open and data["dataset"] not in PUBLIC_DATA and not data["local"]


def _sorted(values: Mapping[str, Any]) -> dict[str, Any]:
    """The options in the order of a file, in which labels and summaries name them."""
    return dict(sorted(values.items()))


def of_file(file: Any) -> dict[str, dict[str, Any]]:
    """The configuration of an open results file or part, in today's form."""
    return read(json.loads(file["config"].attrs["json"]))


def _from_schema_1_0(table: dict[str, dict[str, Any]]) -> None:
    """Schema 1.0 had only HEAL on Elevator, each with a section of its name."""
    table["rule"] = {"name": "heal", **table.pop("heal")}
    view_size = table.get("elevator", {}).pop("view_size", 0)
    table["topology"] = {"name": "elevator", "view_size": view_size}


def _without_idle_options(rule: dict[str, Any]) -> None:
    """Drop former options that had no effect, also those that custom rules have inherited."""
    rule.pop("keeps_slices", None)
    # The option, and another one of the same rule.
    for name, sibling in (("keeps_slices", "exact_copies"), ("failures_abort", "outer_momentum")):
        if sibling in rule["options"]:
            rule["options"] = {key: one for key, one in rule["options"].items() if key != name}


def _clear_unused(table: dict[str, dict[str, Any]]) -> None:
    for option, users in _USED_BY.items():
        if table["topology"]["name"] not in users and table["rule"]["name"] not in users:
            title, _, name = option.partition(".")
            table[title][name] = first_defaults()[title][name]


def with_todays_values(table: Mapping[str, Any]) -> dict[str, Any]:
    """A copy of stored or given options, with RENAMED_VALUES as the code spells them."""
    return _replaced(table, RENAMED_VALUES)


def with_stored_values(table: Table) -> dict[str, Any]:
    """A copy of a configuration, with RENAMED_VALUES as files spell them."""
    return _replaced(table, {option: (new, old) for option, (old, new) in RENAMED_VALUES.items()})


def _replaced(table: Mapping[str, Any], pairs: Mapping[str, tuple[str, str]]) -> dict[str, Any]:
    # A custom topology that inherits from Elevator has Elevator's options as its own.
    inherited = {"topology.options.backward_contacts": pairs["elevator.backward_contacts"]}
    for option, (before, after) in {**pairs, **inherited}.items():
        table = _with_value(table, option.split("."), before, after)
    return dict(table)


def _with_value(table: Any, path: list[str], before: str, after: str) -> Any:
    if not path:
        return after if isinstance(table, str) and table == before else table
    if not isinstance(table, Mapping) or path[0] not in table:
        return table
    return {**table, path[0]: _with_value(table[path[0]], path[1:], before, after)}


def text_of(table: Table) -> str:
    """A configuration as files store it: canonical JSON, with sorted keys and no white space."""
    return json.dumps(with_stored_values(table), sort_keys=True, separators=(",", ":"))


def changed(table: Table) -> dict[str, dict[str, Any]]:
    """The options that differ from their first default. So a new option changes no hash."""
    defaults = first_defaults()
    found = {title: _differing(values, defaults.get(title, {})) for title, values in table.items()}
    if plan := found.get("faults", {}).get("plan"):
        found["faults"]["plan"] = [_differing(event, defaults[PLAN]) for event in plan]
    return {title: values for title, values in found.items() if values}


def _differing(values: Mapping[str, Any], defaults: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in values.items() if value != defaults.get(name)}


def hash_of(text: str) -> str:
    """The first 16 hexadecimal digits of the SHA-256 of a text."""
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def config_hash(table: Table) -> str:
    """The hash that names a configuration."""
    return hash_of(text_of(changed(table)))


def by_name(table: Table) -> dict[str, Any]:
    """Each value by a name such as 'run.nodes', 'rule.options.share' or 'faults.plan[0].cycle'.

    PLAN itself has only the kinds of its entries.
    """
    found = {
        f"{place}.{name}": value
        for place, values in _places(table).items()
        for name, value in values.items()
        if not isinstance(value, dict) or place not in table
    }
    if PLAN in found:
        found[PLAN] = [event.get("kind") for event in found[PLAN]]
    return found


def with_values(table: Table, values: Mapping[str, Any]) -> Table:
    """A copy of a configuration with other values, which are named as in `by_name`."""
    found = copy.deepcopy(table) if values else table
    places = _places(found)
    for option, value in values.items():
        place, _, name = option.rpartition(".")
        places[place][name] = value
    return found


def with_usual_names(table: Table, usual_names: Mapping[str, str]) -> Table:
    """A copy of a configuration, with the options that custom classes inherit in their sections.

    - usual_names: 'rule.options.fanout' -> 'rule.fanout', and so on
    """
    found = copy.deepcopy(table) if usual_names else table
    places = _places(found)
    for option, usual in usual_names.items():
        place, _, name = option.rpartition(".")
        if name in places.get(place, ()):
            places[usual.partition(".")[0]][name] = places[place].pop(name)
    return found


def _places(table: Table) -> dict[str, Any]:
    """The sections, the options that are tables, and the entries of the fault plan, by name."""
    places = dict(table)
    for title, values in table.items():
        places |= {f"{title}.{name}": one for name, one in values.items() if isinstance(one, dict)}
    events = table.get("faults", {}).get("plan", ())
    return places | {f"{PLAN}[{index}]": event for index, event in enumerate(events)}


def facts_of(given: Iterable[str], unused: Iterable[str]) -> dict[str, str]:
    """The attributes GIVEN and UNUSED."""
    return {GIVEN: " ".join(sorted(given)), UNUSED: " ".join(sorted(unused))}


def given_in(provenance: Mapping[str, Any], table: Table) -> frozenset[str]:
    """The options that the user has set in a stored run.

    Files before schema 1.20 do not say. In them, a first default counts as not set.
    """
    if GIVEN in provenance:
        return frozenset(str(provenance[GIVEN]).split())
    values = by_name(changed(table))
    for name, first in first_defaults()["rule"].items():  # a custom rule may have inherited it
        if values.get(f"rule.options.{name}", ()) == first:
            del values[f"rule.options.{name}"]
    return frozenset(name for name in values if not was_default(table, name, values[name]))


def was_default(table: Table, option: str, value: Any) -> bool:
    """Whether 0.6.0 may have chosen this value by itself, for an option that is automatic today."""
    if option in ("topology.view_size", "topology.options.view_size"):
        return table["topology"]["name"] != "uniform" and value == min(
            20, table["run"]["nodes"] - 1
        )
    if option != "learner.weight_decay":
        return (option, value) in [("learner.learning_rate", 0.001), ("privacy.randomness", "seed")]
    task, model = table["task"]["name"], table["model"]
    if model["pretrained"] and not model["lora_rank"] and table["learner"]["optimizer"] == "adam":
        return value == 0
    # A custom task had the decay of classification if it was derived from that.
    return value in {"classification": [0.01], "custom": [0, 0.01]}.get(task, [0])


def unused_in(provenance: Mapping[str, Any]) -> frozenset[str]:
    """The options that are known to have had no effect on a stored run."""
    return frozenset(str(provenance.get(UNUSED, "")).split())
