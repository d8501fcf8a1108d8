"""Options with limits, sections that check their values, and conversion from and to TOML.

A topology, rule, data set and so on declares its options in its own file, as a `Section`:

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        title: ClassVar[str] = "topology"
        degree: int = option(0, "Links of a node. 0: 10.", low=0, high=100_000)

`assemble` creates the sections of the configuration from these declarations. An option that several
classes declare, such as `topology.view_size`, is one object that they share. Of healmpi, this
module imports only files/nesting.py.

msgspec, attrs or pydantic would replace about a sixth of this file, and delay the start of each
rank by 16 to 93 ms. OmegaConf reads YAML, so `--set` could not take the values of a TOML file.
"""

import codecs
import dataclasses
import functools
import json
import math
import operator
import re
import shlex
import sys
import textwrap
import tomllib
import types
import typing
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, fields
from datetime import date, time
from typing import Any, ClassVar

from healmpi.files.nesting import DEEPEST, TooDeep, TooLarge, parse_toml, toml_bytes

COLUMNS = 80
"""Width of text for people, in characters."""

RESULTS, RECORD, LENGTH, NOTHING = "results", "record", "length", "nothing"
"""What an option affects.

- RESULTS: the results
- RECORD: only which data are recorded
- LENGTH: only the number of cycles
- NOTHING: nothing in the results file
"""

_LIST = "a list in brackets"


class UsageError(ValueError):
    """A value from the user that cannot be used: name of the option, value, what is allowed.

    The message is "NAME = VALUE is not allowed: ALLOWED". ALLOWED is a limit, a whole sentence, or
    a phrase that begins with "expected". Without it, NAME is the whole message.
    """

    def __init__(self, name: str, value: Any = None, allowed: str | None = None):
        super().__init__(name, value, allowed)

    def __str__(self) -> str:
        name, value, allowed = self.args
        if allowed is None:
            return name
        return f"{name} = {value!r} is not allowed: {allowed}{_quotes_missing(value, allowed)}"


def _quotes_missing(value: Any, allowed: str) -> str:
    """A hint if the value is a text that was probably meant as a list of texts, such as `[age]`."""
    if not isinstance(value, str) or not re.fullmatch(r"\[[^\[\]{}\"']+\]", value):
        return ""
    if allowed.startswith((f"expected {_LIST}", "expected one of")):
        return ""
    texts = [text.strip() for text in value[1:-1].split(",") if text.strip()]
    listed = [text if text.isdecimal() else json.dumps(text, ensure_ascii=False) for text in texts]
    return f". Strings in a list need quotation marks: [{', '.join(listed)}]"


def installing(extra: str) -> str:
    """How to install an extra of pyproject.toml, for the end of a message.

    The command names the extra's packages, so it works however healmpi itself was installed.
    """
    if packages := _packages_of(extra):
        return f"to install it, run `{shlex.join([sys.executable, '-m', 'pip', 'install', *packages])}`"
    return f"install the packages of the extra {extra!r} in healmpi's pyproject.toml"


def _packages_of(extra: str) -> list[str]:
    """The requirements of an extra and of those that it includes; none if healmpi is not installed."""
    from importlib import metadata

    try:
        lines = metadata.requires("healmpi") or []
    except metadata.PackageNotFoundError:
        return []
    found: list[str] = []
    for package, _, marker in (line.partition(";") for line in lines):
        if re.search(rf"extra == ['\"]{extra}['\"]", marker):
            if own := re.match(r"healmpi\[(.*)\]", package):
                found += [one for name in own[1].split(",") for one in _packages_of(name)]
            else:
                found.append(package.strip())
    return list(dict.fromkeys(found))


class Misuse(ValueError):
    """Custom code that violates the plug-in interface. The message is a complete sentence."""


def option(default: Any, doc: str, **limits: Any) -> Any:
    """Declare an option of a section.

    - default: its default; a dict makes the option a table with any content
    - doc: one sentence that explains it
    - limits: `low` and `high` (inclusive), `above` (exclusive), `choices`

    `limits` can also contain:

    - meanings: choice -> short explanation
    - section: title of another section that the option belongs to
    - decides: RECORD, LENGTH or NOTHING if the results do not depend on the option; it may then
      differ when a run is resumed (config/identity.py)
    """
    metadata = {"doc": doc, **limits}
    if isinstance(default, dict):
        return field(default_factory=dict, metadata=metadata)
    if isinstance(default, list):
        raise TypeError("defaults must be immutable")
    return field(default=default, metadata=metadata)


_VALID_DEFAULTS: set[dataclasses.Field] = set()
"""Options whose default has passed all checks. Checking it in each section would double the time to
load a suite.
"""


@dataclass(frozen=True, slots=True)
class Section:
    """A group of options. Each value is checked against its annotation and limits on creation.

    - title: title of the section in the configuration

    Raises UsageError.
    """

    title: ClassVar[str] = ""

    def __post_init__(self) -> None:
        hints = hints_of(type(self))
        for item in fields_of(type(self)).values():
            given = getattr(self, item.name)
            if given is item.default and item in _VALID_DEFAULTS:
                continue
            name = full_name(type(self), item)
            value = _coerced(name, given, hints[item.name])
            _check_limits(name, value, item.metadata)
            object.__setattr__(self, item.name, value)
            if value is item.default:
                _VALID_DEFAULTS.add(item)

    def refusal(self, name: str, allowed: str, value: Any = None) -> UsageError:
        """The exception to raise if the value of the option `name` cannot be used.

        - allowed: what is allowed
        - value: the value to report; None: that of the option
        """
        item = fields_of(type(self))[name]
        return UsageError(
            full_name(type(self), item), getattr(self, name) if value is None else value, allowed
        )


@dataclass(frozen=True, slots=True)
class NoSettings(Section):
    """A section without options."""


def title_of(kind: type[Section], item: dataclasses.Field) -> str:
    """The section of the configuration that contains an option of `kind`."""
    return item.metadata.get("section", kind.title)


def full_name(kind: type[Section], item: dataclasses.Field) -> str:
    """The option as the user writes it: 'section.field'."""
    title = title_of(kind, item)
    return f"{title}.{item.name}" if title else item.name


def field_names(kind: type) -> list[str]:
    """The names of a section's options."""
    return list(fields_of(kind))


_FIELDS: dict[type, dict[str, dataclasses.Field]] = {}
_HINTS: dict[type, dict[str, Any]] = {}


def fields_of(kind: type) -> Mapping[str, dataclasses.Field]:
    """The options by name. Cached, since each configuration asks hundreds of times."""
    if kind not in _FIELDS:
        _FIELDS[kind] = {item.name: item for item in fields(kind)}
    return _FIELDS[kind]


def hints_of(kind: type) -> dict[str, Any]:
    """The type of each option, by name."""
    # Cached, since resolving annotations takes longer than all checks.
    if kind not in _HINTS:
        _HINTS[kind] = typing.get_type_hints(kind)
    return _HINTS[kind]


def defaults_of(kind: type) -> dict[str, Any]:
    """The default of each option, by name, as JSON represents it."""
    defaults = {item.name: item.default for item in fields(kind)}
    return json.loads(json.dumps(defaults, default=lambda missing: {}))


# Check a value.


_PLAIN = (int, float, str, bool)


def can_be_option(hint: Any) -> bool:
    """Whether options can have this type."""
    hint = dict if typing.get_origin(hint) is dict else hint
    if typing.get_origin(hint) is tuple:
        inner = typing.get_args(hint)
        return len(inner) == 2 and inner[1] is Ellipsis and can_be_option(inner[0])
    if isinstance(hint, types.UnionType):
        inner = typing.get_args(hint)
        return all(one in _PLAIN or typing.get_origin(one) is tuple for one in inner)
    return hint in (*_PLAIN, dict) or (isinstance(hint, type) and issubclass(hint, Section))


def _coerced(name: str, value: Any, hint: Any) -> Any:
    """The value converted to the annotated type.

    An int is accepted as a float, and a list as a tuple. Nothing else is converted.
    """
    if typing.get_origin(hint) is tuple:
        inner = typing.get_args(hint)[0]
        if isinstance(inner, (type, types.UnionType)) and isinstance(value, inner):
            value = (value,)  # as users write it after --set
        if not isinstance(value, (list, tuple)):
            allowed = (
                f"expected {_LIST}, separated by commas; each entry must be {_type_name(inner)}"
            )
            raise UsageError(name, value, allowed)
        return tuple(_coerced(f"{name}[{i}]", one, inner) for i, one in enumerate(value))
    if typing.get_origin(hint) is dict:
        hint = dict
    plain = hint
    if isinstance(hint, types.UnionType):
        lists = [one for one in typing.get_args(hint) if typing.get_origin(one) is tuple]
        if lists and isinstance(value, (list, tuple)):
            return _coerced(name, value, lists[0])
        plain = tuple(one for one in typing.get_args(hint) if one not in lists)
    if isinstance(hint, type) and issubclass(hint, Section):
        if isinstance(value, hint):
            return value
        if not isinstance(value, dict):
            raise UsageError(name, value, f"expected a table of {', '.join(field_names(hint))}")
        return from_table(hint, value, name)
    if hint is float and isinstance(value, int) and not isinstance(value, bool):
        try:
            return float(value)
        except OverflowError:
            raise UsageError(name, value, "expected a number that fits into a float") from None
    if not isinstance(value, plain) or (isinstance(value, bool) and hint is not bool):
        allowed = f"expected {_type_name(hint)}, not {_type_name(type(value))}"
        if hint is str and isinstance(value, (int, float)):
            allowed += "; put the value in quotes"
        raise UsageError(name, value, allowed)
    if hint is float and not math.isfinite(value):
        raise UsageError(name, value, "expected a finite number")
    if isinstance(value, str) and not _is_unicode(value):
        allowed = "expected text in UTF-8, since it is stored with the results"
        raise UsageError(name, value, f"{allowed}; rename the file if its name is not UTF-8")
    return value


def _is_unicode(text: str) -> bool:
    """Whether the text can be encoded. Python represents undecodable bytes as surrogates."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def _type_name(kind: Any) -> str:
    plain = {
        int: "a whole number",
        float: "a number",
        str: "a string",
        bool: "true or false (lowercase)",
        list: "a list",
        dict: "a table",
    }
    if isinstance(kind, types.UnionType):
        return " or ".join(_type_name(one) for one in typing.get_args(kind))
    if typing.get_origin(kind) is tuple:
        return plain[list]
    return plain.get(kind, getattr(kind, "__name__", str(kind)))


_RANGES = {
    "low": ("at least", operator.ge),
    "above": ("more than", operator.gt),
    "high": ("at most", operator.le),
}
"""Limits of numbers: how they are worded and compared."""


def _check_limits(name: str, value: Any, limits: types.MappingProxyType) -> None:
    ranges = [(*how, limits[one]) for one, how in _RANGES.items() if limits.get(one) is not None]
    for one in value if isinstance(value, tuple) else (value,):
        if "choices" in limits and one not in limits["choices"]:
            choices = map(repr, limits["choices"])
            raise UsageError(name, one, f"expected one of {', '.join(choices)}")
        if not all(holds(one, limit) for _, holds, limit in ranges):
            allowed = " and ".join(f"{word} {limit}" for word, _, limit in ranges)
            raise UsageError(name, one, allowed)


def from_table[SectionType: Section](
    kind: type[SectionType], table: Mapping[str, Any], title: str
) -> SectionType:
    """Create a section from a TOML table.

    - title: name of the table, for error messages

    Raises UsageError.
    """
    for key in table:
        if key not in field_names(kind):
            allowed = f"unknown key; known keys are {', '.join(field_names(kind)) or 'none'}"
            raise UsageError(f"{title}.{key}" if title else key, table[key], allowed)
    return kind(**table)


# Assemble sections.


def assemble(
    title: str,
    doc: str,
    own: type[Section] | None,
    declared: Iterable[type[Section]],
    checked_by: Callable[[Any], None] = Section.__post_init__,
) -> type[Section]:
    """Create the section `title` of the configuration.

    - doc: its docstring
    - own: its general options, which come first
    - declared: sections of topologies, rules and so on; their options with this title follow
    - checked_by: function that checks each instance

    Raises TypeError if two sections declare an option differently.
    """
    found: dict[str, tuple[str, Any, Any]] = {}
    for kind in [*([own] if own else []), *declared]:
        for item in fields(kind):
            if title_of(kind, item) != title:
                continue
            # A Field object belongs to the dataclass that it was created for.
            copied = field(
                default=item.default, default_factory=item.default_factory, metadata=item.metadata
            )
            hint = hints_of(kind)[item.name]
            _, known_hint, known = found.setdefault(item.name, (item.name, hint, copied))
            if (known_hint, known.default, known.metadata) != (hint, item.default, item.metadata):
                raise TypeError(
                    f"{title}.{item.name} is declared in two different ways: share one option"
                )
    return dataclasses.make_dataclass(
        "".join(part.title() for part in title.split(".")) + "Section",
        found.values(),
        bases=(Section,),
        frozen=True,
        slots=True,
        namespace={"title": title, "__doc__": doc, "__post_init__": checked_by},
    )


def pick[SectionType: Section](kind: type[SectionType], sections: Mapping[str, Any]) -> SectionType:
    """Create a declared section from the sections of the configuration, given by title."""
    return kind(
        **{item.name: getattr(sections[title_of(kind, item)], item.name) for item in fields(kind)}
    )


def put_back(settings: Section, sections: dict[str, Any]) -> None:
    """Write the values of a declared section back to the sections of the configuration."""
    values: dict[str, dict[str, Any]] = {}
    for item in fields(settings):
        title = title_of(type(settings), item)
        values.setdefault(title, {})[item.name] = getattr(settings, item.name)
    for title, changed in values.items():
        sections[title] = dataclasses.replace(sections[title], **changed)


# Read and write TOML.


def override(table: dict[str, Any], text: str, sections: Mapping[str, type[Section]]) -> None:
    """Set `section.field=value` in a configuration table.

    The value is TOML. A bare word is a text. If the option is a text, values such as `nan`, `1e3`
    and `true` are texts, too. `section.field.inner=value` sets an entry of an option that is a
    table.

    - table: the table, which is changed
    - text: `section.field=value`
    - sections: the sections of the configuration by title

    Raises UsageError.
    """
    if not _is_unicode(text):
        allowed = "expected text in UTF-8, since the configuration is stored with the results"
        raise UsageError("--set", text, f"{allowed}; rename the file or use a link")
    path, equals, raw = text.partition("=")
    section, *names = path.strip().split(".")
    if not equals or not section or not names or not all(names):
        allowed = "expected section.field=value, for example faults.crash_fraction=0.2"
        raise UsageError("--set", text, allowed)
    if len(names) >= DEEPEST:
        raise UsageError("--set", f"{text:.40}...", str(TooDeep()))
    is_text = section in sections and hints_of(sections[section]).get(".".join(names)) is str
    is_number = re.fullmatch(r"\s*[+-]?(\.\d+|\d+\.)\s*", raw)  # as .5 or 5., which TOML refuses
    try:
        read = {"value": float(raw)} if is_number else parse_toml(f"value = {raw}")
        if list(read) != ["value"]:
            raise UsageError("--set", text, "expected one field per --set")
        value = read["value"]
        # No option is a date.
        if isinstance(value, (date, time)) or (is_text and isinstance(value, (int, float))):
            value = raw.strip()
    except tomllib.TOMLDecodeError:
        value = raw.strip()
    except TooDeep as error:
        raise UsageError("--set", f"{text:.40}...", str(error)) from None
    inner = table
    for place, name in enumerate((section, *names[:-1]), 1):
        inner = inner.setdefault(name, {})
        if not isinstance(inner, dict):
            raise UsageError(".".join((section, *names)[:place]), inner, "expected a table")
    inner[names[-1]] = value


def toml_lines(
    section: Section, title: str, inner: Mapping[str, Section] | None = None
) -> list[str]:
    """The section as lines of TOML with an explanation of each option.

    - inner: options that are tables of custom options, as sections
    """
    inner = inner or {}
    lines = [*_said_of(section), f"[{title}]"]
    for item in fields(section):
        if item.name not in inner:
            lines += _option_lines(item, getattr(section, item.name))
    lines.append("")
    for name, settings in inner.items():
        lines += toml_lines(settings, f"{title}.{name}")
    return lines


@functools.cache
def _broken(text: str, first: str = "", others: str = "") -> tuple[str, ...]:
    """The text as lines of a comment. Cached, since every run writes the same ones."""
    return tuple(textwrap.wrap(text, COLUMNS - 2, initial_indent=first, subsequent_indent=others))


def _option_lines(item: dataclasses.Field, value: Any) -> list[str]:
    """An option as TOML. Its explanation follows on the same line if it fits, else precedes it."""
    line, doc = f"{item.name} = {toml_value(value)}", item.metadata["doc"]
    meanings = item.metadata.get("meanings", {})
    if not meanings and len(line) + len(doc) + 4 <= COLUMNS:
        return [f"{line}  # {doc}"]
    lines = [*_broken(doc)]
    for choice, text in meanings.items():
        lines += _broken(f"{choice}: {text}", "  ", "      ")
    return [*(f"# {one}" for one in lines), line]


def _said_of(section: Section) -> list[str]:
    """The first line of the section's docstring, as comment lines.

    Without a docstring, dataclass sets the signature instead, which is left out.
    """
    text = (section.__doc__ or "").strip()
    if not text or text.startswith(f"{type(section).__name__}("):
        return []
    return [f"# {line}" for line in _broken(text.splitlines()[0])]


def plural(count: int, what: str) -> str:
    """A number of things: '1 run', '2 runs'."""
    return f"{count} {what}{'' if count == 1 else 's'}"


def error_text(error: BaseException) -> str:
    """The type of an exception and the first line of its message."""
    return f"{type(error).__name__}: {str(error).strip().partition(chr(10))[0]}"


def wrapped(line: str) -> str:
    """Wrap a line for people. Paths are never broken."""
    inside = " " * (len(line) - len(line.lstrip()) + 4)
    return textwrap.fill(
        line, COLUMNS, subsequent_indent=inside, break_long_words=False, break_on_hyphens=False
    )


def toml_value(value: Any) -> str:
    """A value as TOML."""
    if isinstance(value, Section):
        every = ((item, getattr(value, item.name)) for item in fields(value))
        value = {item.name: one for item, one in every if one != item.default}
    if isinstance(value, dict):
        pairs = (f"{_toml_key(name)} = {toml_value(one)}" for name, one in value.items())
        return f"{{{', '.join(pairs)}}}"
    if isinstance(value, (tuple, list)):
        return "[" + ", ".join(toml_value(one) for one in value) + "]"
    return json.dumps(value, ensure_ascii=False)


def _toml_key(name: str) -> str:
    return name if re.fullmatch("[A-Za-z0-9_-]+", name) else json.dumps(name)


def table_of(section: Section) -> dict[str, Any]:
    """The section as a dictionary that JSON and TOML can represent."""
    values = {name: getattr(section, name) for name in fields_of(type(section))}
    others = {name: value for name, value in values.items() if type(value) not in _PLAIN}
    return values | json.loads(json.dumps(others, default=dataclasses.asdict)) if others else values


def as_text(data: bytes) -> str:
    """Decode a UTF-8 file, with or without a byte order mark. Raises ValueError."""
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        raise ValueError("the file is in UTF-16; save it as UTF-8")
    return data.decode("utf-8-sig").replace("\r\n", "\n").replace("\r", "\n")


def read_toml(name: str, path: Any, missing: str = "it cannot be read ({})") -> dict[str, Any]:
    """Read a TOML file.

    - name: what the user calls the argument
    - missing: the error message if the file cannot be read

    Raises UsageError.
    """
    try:
        return parse_toml(as_text(toml_bytes(path)))
    except OSError as error:
        raise UsageError(name, str(path), missing.format(error.strerror)) from None
    except (TooDeep, TooLarge) as error:
        raise UsageError(name, str(path), str(error)) from None
    except ValueError as error:  # of the encoding or of the TOML
        raise UsageError(name, str(path), f"the file is not valid TOML ({error})") from None
