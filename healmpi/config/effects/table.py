"""A table of the conditions of options: how it is written, and which ones a run does not meet."""

import functools
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, fields
from typing import Any

from healmpi.algorithms.averages.robust_base import Centred
from healmpi.config.effects.conditions import Condition, OneOf, ProtocolRun, listed
from healmpi.config.resolution.inheritance import options_of_algorithm
from healmpi.settings import Section, field_names, full_name

Needs = tuple[Condition, ...]

ALWAYS: Needs = ()
"""Nothing but what the section needs."""


@dataclass(frozen=True)
class NeedsTable:
    """For the options of these sections, the conditions that must all be met for an effect.

    - of_section: what all options of a section need
    - declared: for the options that classes declare, that such a class is chosen
    - stated: the conditions that are not derived
    """

    sections: Mapping[str, type[Section]]
    of_section: Mapping[str, Needs]
    declared: Mapping[str, Needs]
    stated: Mapping[str, Needs]

    @property
    def options(self) -> tuple[str, ...]:
        return tuple(
            f"{title}.{name}" for title, kind in self.sections.items() for name in field_names(kind)
        )

    def of(self, option: str) -> Needs:
        """The conditions of 'section.field', the most general one first."""
        title, _, _ = option.rpartition(".")
        return (
            *self.of_section.get(title, ()),
            *self.declared.get(option, ()),
            *self.stated.get(option, ()),
        )

    @functools.cached_property
    def required(self) -> list[tuple[str, OneOf]]:
        """The options that are refused if a condition is not met, each with that condition."""
        return [
            (option, need)
            for option in self.options
            for need in self.of(option)
            if isinstance(need, OneOf) and need.refuses
        ]

    def unmet(self, run: ProtocolRun) -> dict[str, Condition | None]:
        """For each option that is set: the first of its conditions that is not met, or None."""
        return {
            option: next((need for need in self.of(option) if not need.holds(run)), None)
            for option in _set_options(run.chosen.given)
        }


def each(title: str, names: str | Iterable[str], *needs: Condition) -> dict[str, Needs]:
    """The same conditions for several options of a section. names: a list, or words."""
    words = names.split() if isinstance(names, str) else names
    return {f"{title}.{name}": needs for name in words}


def declared_in(
    catalogues: Mapping[str, Mapping[str, Any]], chosen: Callable[[str, tuple[str, ...]], Condition]
) -> dict[str, Needs]:
    """The options that classes declare, and the condition that one of these classes is chosen.

    - catalogues: the options that choose a class, and these classes by name
    - chosen: returns the condition that such an option has one of these names
    """
    needs: dict[str, Needs] = {}
    for chooser, catalogue in catalogues.items():
        takers: dict[str, list[str]] = {}
        for name, kind in catalogue.items():
            for option in _options_of(kind):
                takers.setdefault(option, []).append(name)
        for option, names in takers.items():
            is_general = len(names) == len(catalogue)
            needs[option] = ALWAYS if is_general else (chosen(chooser, tuple(names)),)
    return needs


def _options_of(kind: Any) -> list[str]:
    """The options that a class declares and uses. `unused` lists those that it only inherits."""
    settings = getattr(kind, "Event", None) or kind.Settings  # a fault has an Event
    unused = {*getattr(settings, "unused", ()), "codec"}  # a rule declares `codec` to refuse it
    if issubclass(kind, Centred):
        unused.add("before")
    return [full_name(settings, item) for item in fields(settings) if item.name not in unused]


def notes_on_options(unmet: Mapping[str, Condition | None]) -> list[str]:
    """One note for each condition in the result of `NeedsTable.unmet`."""
    options_by_need: dict[str, list[str]] = {}
    for option, condition in unmet.items():
        if condition is not None:
            options_by_need.setdefault(applies_to(condition), []).append(option)
    return [_on_options(options, need) for need, options in options_by_need.items()]


def applies_to(condition: Condition) -> str:
    """A noun phrase that continues "it applies only to"."""
    return f"runs with {condition.text}" if isinstance(condition, OneOf) else condition.text


def _set_options(sections: Mapping[str, Any]) -> Iterator[str]:
    options = options_of_algorithm(sections)
    for title, section in sections.items():
        implied = options.get(title, {})
        kind: type = type(section)
        for name in field_names(kind):
            if getattr(section, name) != implied.get(name, getattr(_defaults(kind), name)):
                yield f"{title}.{name}"


@functools.cache
def _defaults(kind: type[Section]) -> Section:
    return kind()


def _on_options(options: list[str], need: str) -> str:
    if len(options) == 1:
        return f"{options[0]} has no effect: it applies only to {need}"
    return f"{listed(options, 'and')} have no effect: they apply only to {need}"
