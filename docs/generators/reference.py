"""Generates docs/reference.md from the code that declares options, suites, figures and datasets.

python docs/generators/reference.py write     update the page
python docs/generators/reference.py show      print it
"""

from __future__ import annotations

import dataclasses
import sys
import tomllib
import types
import typing
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from healmpi.config.effects.conditions import Condition, OneOf
from healmpi.config.effects.needs import CATALOGUES, OF_SECTION, needs_of
from healmpi.config.sections import SECTIONS
from healmpi.faults.plan import FaultEvent
from healmpi.files.stored_options import RENAMED_VALUES
from healmpi.network import profiles
from healmpi.results.schema import FIGURES, MEANINGS, TABLES, Column
from healmpi.settings import Section, hints_of, toml_value
from healmpi.suites import suite_file

DOCUMENT = Path(__file__).resolve().parents[1] / "reference.md"

INTRODUCTION = """# Reference

All options, suites, figures of merit and datasets. This page is generated from the code that declares them.

- [Options](#options): {options}
- [Suites](#suites)
- [Figures of merit](#figures-of-merit)
- [Datasets of a results file](#datasets-of-a-results-file): {groups}
"""

OPTIONS = """An option is set in a TOML file (`[section]`, `option = value`) or by `--set section.option=value`. `healmpi run --dry-run`
prints the values that a run would use. An option has the type of its default, but an integer may stand for a float.

An option has an effect only if all conditions in the column *applies to* are met. If it is set otherwise, the run prints a
note, or is refused, as it is if it would lack a fault or a skew. A suite notes an option only if it has an effect in none of the
experiments that set it. An option at its default counts as not set.

Some values have an earlier name, which may be written too. Only the attributes `json` and `changed` of a results file have it.
"""

DATASETS_TEXT = """[The results file](results.md) explains units, missing values, booleans and strings. Each dimension is also a dataset of
its group.
"""


def page() -> str:
    """Return the whole page."""
    sections: dict[str, type[Section]] = {}
    for title, kind in SECTIONS.items():
        sections |= {title: kind} | ({"faults.plan": FaultEvent} if title == "faults" else {})
    options = ", ".join(f"[{title}](#section-{title.replace('.', '')})" for title in sections)
    groups = ", ".join(f"[/{name}](#group-{name})" for name in TABLES if name != "summary")
    lines = [INTRODUCTION.format(options=options, groups=groups), "## Options", "", OPTIONS]
    lines += _renamed_values()
    for title, kind in sections.items():
        lines += _section(title, kind)
    lines += [
        "## Suites",
        "",
        "`healmpi suite NAME -o FOLDER` runs a suite, `healmpi suite NAME --list` names its experiments.",
        "",
    ]
    lines += _table(
        ("suite", "content"), ((f"`{name}`", _title(name)) for name in suite_file.shipped())
    )
    lines += [
        "## Figures of merit",
        "",
        "Printed at the end of a run as `FOM name value unit`, and stored in the group `/summary`.",
        "",
    ]
    lines += _table(
        ("figure", "unit", "meaning"),
        ((f"`{one.name}`", one.unit, one.doc) for one in FIGURES.values()),
    )
    lines += ["## Datasets of a results file", "", DATASETS_TEXT]
    for name, columns in TABLES.items():
        lines += _group(name, columns) if name != "summary" else []
    return "\n".join(lines).rstrip() + "\n"


def _table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> list[str]:
    first, *others = (
        "| " + " | ".join(cell.replace("|", "\\|") for cell in line) + " |"
        for line in [head, *rows]
    )
    return [first, "|---" * len(head) + "|", *others, ""]


def _title(name: str) -> str:
    return tomllib.loads((suite_file.SHIPPED / f"{name}.toml").read_text(encoding="utf-8"))["title"]


# Options.


def _renamed_values() -> list[str]:
    rows = [
        (f"`{option}`", f"`{shown}`", f"`{stored}`")
        for option, (stored, shown) in RENAMED_VALUES.items()
    ]
    return _table(("option", "value", "earlier name"), rows)


def _section(title: str, kind: type[Section]) -> list[str]:
    items, hints = dataclasses.fields(kind), hints_of(kind)
    only = {item.name: _applies_to(title, item.name) for item in items}
    has_conditions = any(only.values())
    head = ["option", "default", "allowed", *(["applies to"] if has_conditions else []), "meaning"]
    rows = []
    for item in items:
        allowed = [_type(hints[item.name]), _allowed(item.metadata)]
        cells = [f"`{item.name}`", f"`{_default(item)}`", ", ".join(filter(None, allowed))]
        if has_conditions:
            cells.append(only[item.name])
        rows.append([*cells, _meaning(title, item)])
    lines = [
        f"### Section `{title}`",
        "",
        (kind.__doc__ or "").strip().splitlines()[0] + _for_all_options(title),
        "",
        *_table(head, rows),
    ]
    for item in items:
        option = f"{title}.{item.name}"
        if values := item.metadata.get("meanings") or _values(option):
            lines += _table(
                (f"`{option}`", "meaning"),
                ((f"`{name}`", text) for name, text in values.items()),
            )
    return lines


def _values(name: str) -> dict[str, str]:
    """Return choice -> meaning for an option whose choices are not declared with it."""
    if name == "network.profile":
        return {
            one: tomllib.loads((profiles.SHIPPED / f"{one}.toml").read_text(encoding="utf-8"))[
                "title"
            ]
            for one in profiles.shipped()
        }
    return {
        one: getattr(kind, "doc", None) or (kind.__doc__ or "").splitlines()[0].rstrip(".")
        for one, kind in CATALOGUES.get(name, {}).items()
    }


def _default(item: dataclasses.Field) -> str:
    return "{}" if item.default is dataclasses.MISSING else toml_value(item.default)


def _meaning(title: str, item: dataclasses.Field) -> str:
    """Return what an option means. A short option of a fault refers to the entry of the plan."""
    doc = item.metadata["doc"]
    if title == "faults":
        for entry in dataclasses.fields(FaultEvent):
            if entry.metadata["doc"] == doc:
                return f"As `{entry.name}` in [the plan](#section-faultsplan)."
    return doc


def _type(hint: Any) -> str:
    """Return the type of an option if its default does not show it, and otherwise ""."""
    is_list = typing.get_origin(hint) is tuple
    if is_list:
        hint = typing.get_args(hint)[0]
    elif not isinstance(hint, types.UnionType):
        return ""
    plural = {int: "integers", float: "numbers", str: "strings", bool: "booleans"}
    return " or ".join(plural.get(one, "tables") for one in typing.get_args(hint) or [hint])


def _allowed(limits: Mapping[str, Any]) -> str:
    if "choices" in limits:
        shown = (f"`{one}`" if one else '`""`' for one in limits["choices"])
        return "below" if "meanings" in limits else ", ".join(shown)
    low, high, above = (limits.get(name) for name in ("low", "high", "above"))
    if low is not None and high is not None:
        return f"{_number(low)} to {_number(high)}"
    ends = (("> ", above), ("≥ ", low), ("≤ ", high))
    return ", ".join(f"{sign}{_number(end)}" for sign, end in ends if end is not None)


def _number(value: float) -> str:
    return (
        "2^63 - 1"
        if value == 2**63 - 1
        else f"{value:g}"
        if value != int(value)
        else f"{int(value):,}"
    )


def _for_all_options(title: str) -> str:
    """Return a sentence with the conditions of a whole section, or "" if it has none."""
    needs = "; ".join(_condition(title, need) for need in OF_SECTION.get(title, ()))
    return f" All options apply only to {needs}." if needs else ""


def _applies_to(title: str, name: str) -> str:
    """Return the conditions of an option besides those of its section, or "" if it has none."""
    needs = [need for need in needs_of(f"{title}.{name}") if need not in OF_SECTION.get(title, ())]
    return "; ".join(_condition(title, need) for need in needs)


def _condition(title: str, need: Condition) -> str:
    if isinstance(need, OneOf):
        return f"`{need.option.removeprefix(f'{title}.')}`: {', '.join(need.values)}"
    return need.text


# Datasets.


def _group(name: str, columns: Sequence[Column]) -> list[str]:
    scales = [one for one in columns if one.is_scale]
    others = [one for one in columns if not one.is_scale]
    lines = [
        f"### Group `/{name}`",
        "",
        *_table(
            ("dimension", "type", "meaning"),
            ((f"`{one.name}`", _stored(one), one.doc) for one in scales),
        ),
    ]
    cells = (
        (f"`{one.name}`", _stored(one), ", ".join(one.dims), one.unit, one.doc) for one in others
    )
    lines += _table(("dataset", "type", "dimensions", "unit", "meaning"), cells)
    for values, where in (("phase", "cycles"), ("outcomes", "groups"), ("states", "ranks")):
        if where == name:
            lines += _table(
                (f"`{values}`", "meaning"),
                ((f"`{one}`", text) for one, text in MEANINGS[values].items()),
            )
    return lines


def _stored(column: Column) -> str:
    return (
        f"string, ≤ {column.dtype[1:]} bytes"
        if column.dtype.startswith("S")
        else np.dtype(column.dtype).name
    )


if __name__ == "__main__":
    if sys.argv[1:] == ["write"]:
        DOCUMENT.write_text(page(), encoding="utf-8")
    elif sys.argv[1:] == ["show"]:
        print(page(), end="")
    else:
        sys.exit(__doc__)
