"""The options that a custom topology or rule inherits from a shipped one.

They are read from their usual sections, as in `elevator.hub_count`, and their resolved values are
stored there. So whatever reads a configuration finds them where it finds those of the shipped class.

Users may also write them in `options`, beside the further options of the class. A value stays there
only if its usual section cannot hold it, because the class has redeclared the option with other
limits or another type.
"""

import dataclasses
from collections.abc import Collection, Mapping
from typing import Any

from healmpi.config.protocol.catalogue import ALGORITHMS, CUSTOM, Choice
from healmpi.config.protocol.sections import TIMED
from healmpi.settings import UsageError, table_of

Sections = Mapping[str, Any]
"""The sections of a configuration by title."""


def options_of_algorithm(sections: Sections) -> Mapping[str, Mapping[str, Any]]:
    """The options that `run.algorithm` sets: section -> field -> value."""
    algorithm = ALGORITHMS.get(sections["run"].algorithm)
    return algorithm.options_if(sections["clock"].kind in TIMED) if algorithm else {}


def values_set(
    sections: Sections, inherited: Mapping[str, str], given: Collection[str]
) -> dict[str, Any]:
    """The inherited options that are set in their usual sections, by field.

    The others keep the defaults of the custom class, which may have redeclared them.

    - inherited: field -> its usual name, 'section.field'
    - given: the options that the user has set
    """
    implied = options_of_algorithm(sections)
    values = {}
    for field, option in inherited.items():
        title = _title(option)
        is_named = option in given or field in implied.get(title, {})
        if is_named or not _is_default(sections[title], field):
            values[field] = getattr(sections[title], field)
    return values


def check_one_value(sections: Sections, title: str, choice: Choice, given: Collection[str]) -> None:
    """Raise UsageError if the user has set an option to one value in `options` and to another here.

    - title: 'topology' or 'rule'
    """
    # A stored or printed configuration lists all options, so its defaults are nobody's choice.
    lists_defaults = sections[title].name == CUSTOM
    for field, value in sections[title].options.items():
        option = choice.inherited.get(field)
        if option is None or option not in given:
            continue
        section = sections[_title(option)]
        usual = getattr(section, field)
        if usual == getattr(choice.settings, field):
            continue
        if not (lists_defaults and _is_default(section, field)):
            both = f"{choice.label} inherits this option, and {option} sets it to {usual!r}"
            raise UsageError(f"{title}.options.{field}", value, f"{both}; set only {option}")


def with_values(
    sections: Sections, title: str, inherited: Mapping[str, str], values: Mapping[str, Any]
) -> dict[str, Any]:
    """A copy of the sections, with the values of a custom class each in its place.

    - title: 'topology' or 'rule'; the `options` of this section are replaced
    - values: by field
    """
    changed = dict(sections)
    further = dict(values)
    for field in inherited.keys() & values.keys():
        place = _title(inherited[field])
        try:
            changed[place] = dataclasses.replace(changed[place], **{field: values[field]})
        except UsageError:  # only the redeclared option allows this value
            default = getattr(type(changed[place])(), field)
            changed[place] = dataclasses.replace(changed[place], **{field: default})
        else:
            del further[field]
    changed[title] = dataclasses.replace(changed[title], options=further)
    return changed


def with_settings(sections: Sections, title: str, choice: Choice) -> dict[str, Any]:
    """A copy of the sections, with all options of a custom class each in its place."""
    return with_values(sections, title, choice.inherited, table_of(choice.settings))


def _title(option: str) -> str:
    return option.partition(".")[0]


def _is_default(section: Any, field: str) -> bool:
    return bool(getattr(section, field) == section.__dataclass_fields__[field].default)
