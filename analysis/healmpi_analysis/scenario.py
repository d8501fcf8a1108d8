"""Flatten configurations, and describe the faults of a run in a few words (its *scenario*).

Since schema 1.2, results files contain their scenario. For older files, the scenario is a list of
the options of the fault section that are switched on. An unknown option therefore never looks like
a run without faults.
"""

import json
import re
from collections.abc import Sequence

from healmpi_analysis.files import stored_options

FAULT_FREE = "no faults"
"""Scenario of a run without faults."""

MOST_ENTRIES = 3
"""A scenario lists up to this many entries of a fault plan one by one."""

MOST_LETTERS = 60
"""Maximum length of an option in the label of a scenario."""

_ENTRY = re.compile(
    r"(?P<whom>node \d+|(?P<count>\d+) nodes|.*?) ?(?P<kind>[a-z_]+) (?P<at>at )?(?P<first>\d+)(?:-(?P<last>\d+|end))?"
    r"(?P<rest>(?: \(.*\))?(?:, hubs spared)?)"
)
"""An entry of a fault plan as healmpi words it: 'node 3 crash at 4', '10% churn 20-40, hubs
spared'."""

_OFF = ("", "none", "start", "random", "state", "reused", "auto", "overall", "each")
"""Values of fault options that do not switch a fault on."""

_DETAIL_OF = {"newcomer": "churn"}
"""First word of an option's name -> the fault without which the option has no effect."""


def flatten(config: dict, prefix: str = "") -> dict:
    """Return 'section.field' -> value.

    Lists become JSON text, so that values can be compared and grouped.
    """
    found: dict = {}
    for name, value in config.items():
        if isinstance(value, dict):
            found |= flatten(value, f"{prefix}{name}.")
        else:
            found[prefix + name] = (
                json.dumps(value, sort_keys=True) if isinstance(value, list) else value
            )
    return found


def scenario_of(faults: dict) -> str:
    """List the options of a stored fault section that are switched on, with their cycles.

    For example 'crash_fraction=0.2, spare_hubs=true, crash_cycle=10'. Returns FAULT_FREE if no
    option is on.
    """
    changed = stored_options.changed({"faults": faults}).get("faults", {})
    cycles = {name: value for name, value in faults.items() if name.endswith("cycle")}
    entries = zip(faults.get("plan", []), changed.get("plan", []), strict=True)
    plan = [{"kind": whole["kind"], "cycle": whole["cycle"]} | own for whole, own in entries]
    return ", ".join(_active(cycles | changed | {"plan": plan})) or FAULT_FREE


def _active(faults: dict) -> list[str]:
    """Return 'name=value' for each fault option that is switched on.

    An option such as `crash_cycle` is included if an option with the same first word is on.
    """
    words = {name: name.partition("_")[0] for name in faults}
    cycles = [name for name in faults if name.endswith("cycle")]
    on = [name for name, value in faults.items() if _is_on(value) and name not in cycles]
    main = [name for name in on if words[name] not in _DETAIL_OF]
    kinds = {words[name] for name in main}
    planned = {event.get("kind") for event in faults.get("plan", []) if isinstance(event, dict)}
    details = [name for name in on if _DETAIL_OF.get(words[name], "") in kinds | planned]
    cycles = [name for name in cycles if words[name] in kinds]
    return [f"{name}={_shown(faults[name])}" for name in (*main, *details, *cycles)]


def scenario_labels(runs: Sequence[tuple[str, dict]]) -> list[str]:
    """Return a label for each run; different scenarios get different labels.

    runs: the scenario in words and the stored fault section of each run. The words can be too short
    to distinguish two scenarios ('2 nodes crash at 10', but different nodes). Then the options that
    differ are added in parentheses. All runs without faults have the same label.
    """
    named = [(summary(words), _active(faults)) for words, faults in runs]
    by_words: dict[str, list[list[str]]] = {}
    for words, options in named:
        by_words.setdefault(words, []).append(options)
    labels = []
    for words, options in named:
        alike = by_words[words]
        common = set(options).intersection(*alike)
        differing = [_in_short(one, alike) for one in options if one not in common]
        some = differing and words != FAULT_FREE
        labels.append(f"{words} ({', '.join(differing)})" if some else words)
    return labels


def _in_short(option: str, alike: Sequence[Sequence[str]]) -> str:
    """Shorten a long option, such as a whole plan, to its name and a number."""
    if len(option) <= MOST_LETTERS:
        return option
    name = option.partition("=")[0]
    same = [one for options in alike for one in options if one.startswith(f"{name}=")]
    return f"{name} {list(dict.fromkeys(same)).index(option) + 1}"


def summary(words: str) -> str:
    """Summarize a scenario with many similar entries: '16 nodes crash at 3-18'."""
    entries = [_ENTRY.fullmatch(one) for one in re.split(r", (?!hubs spared)", words)]
    if len(entries) <= MOST_ENTRIES or not all(entries):
        return words
    found: dict[tuple[str, ...], list[re.Match]] = {}
    for one in filter(None, entries):
        whom = "some" if one["count"] else re.sub(r"^(node )\d+$", r"\1", one["whom"])
        found.setdefault((whom, one["kind"], one["rest"]), []).append(one)
    return ", ".join(mine[0][0] if len(mine) == 1 else _together(mine) for mine in found.values())


def _together(entries: Sequence[re.Match]) -> str:
    """Combine entries of one kind, given in order."""
    first, different = entries[0], len({one["whom"] for one in entries})
    if first["count"]:
        whom = f"{sum(int(one['count']) for one in entries)} nodes"
    elif different > 1:
        whom = f"{different} nodes"
    else:
        whom = f"{len(entries)} times {first['whom']}".rstrip()
    ends = [one["last"] or one["first"] for one in entries]
    begin = min(int(one["first"]) for one in entries)
    end = "end" if "end" in ends else max(map(int, ends))
    when = f"{begin}" if begin == end else f"{begin}-{end}"
    return f"{whom} {first['kind']} {first['at'] or ''}{when}{first['rest']}"


def _is_on(value: object) -> bool:
    if isinstance(value, (int, float)):
        return value > 0
    return value not in _OFF if isinstance(value, str) else bool(value)


def _shown(value: object) -> str:
    """Format a value. For the events of a plan, show only the fields that are switched on."""
    if isinstance(value, list) and any(isinstance(one, dict) for one in value):
        on = [{name: one for name, one in event.items() if _is_on(one)} for event in value]
        events = (" ".join(f"{name}={_shown(one)}" for name, one in event.items()) for event in on)
        return f"[{'; '.join(events)}]"
    return value if isinstance(value, str) else json.dumps(value)
