"""The columns that the files of a table have together, and how options name them."""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import numpy as np

from healmpi.datasets.formats.options import TableSettings
from healmpi.datasets.summaries import first_of
from healmpi.datasets.tables.cells import Declared
from healmpi.datasets.tables.names import folded
from healmpi.datasets.tables.summary import Summary, Typed
from healmpi.datasets.user_files import UserFiles
from healmpi.files.text_tables.dialect import TableError

_SHOWN_NAMES = 30


@dataclass(eq=False)
class Column:
    """A column. key: how an option names it; parts: its cells in each file here, unless dropped."""

    place: int
    declared: Declared
    key: str | int
    parts: dict[int, Typed] = field(default_factory=dict)
    summary: Summary = field(default_factory=Summary)

    @property
    def name(self) -> str:
        return self.declared.name

    def __str__(self) -> str:
        return f"column {self.place + 1}" + (f" ({self.name})" if self.name else "")

    def numbers(self) -> np.ndarray:
        """The number in each row, or NaN. The array is read-only."""
        first, *others = (part.numbers() for part in self.parts.values())
        return np.concatenate([first, *others]) if others else first


class Columns:
    """All columns of a table, also those in `data.drop`."""

    def __init__(self, declared: Sequence[Declared], settings: TableSettings):
        self.all: list[Column] = []
        self._settings = settings
        self._by_folded_name = defaultdict[str, list[Column]](list)
        counts = Counter(column.name for column in declared)
        for place, own in enumerate(declared):
            is_unique = own.name and counts[own.name] == 1
            column = Column(place, own, key=own.name if is_unique else place + 1)
            self.all.append(column)
            if own.name:
                self._by_folded_name[folded(own.name)].append(column)

    def named(self, key: str | int) -> list[Column]:
        """The column with a name or number, or the entries of a list or record; else none."""
        if isinstance(key, str):
            if alike := self._by_folded_name.get(folded(key)):
                namesakes = [column for column in alike if column.name == key] or alike
                return namesakes if len(namesakes) == 1 else []
            if not key.isdecimal():
                starts = f"{key}[", f"{key}."
                return [column for column in self.all if column.name.startswith(starts)]
        number = int(key)
        return self.all[number - 1 : number] if number > 0 else []

    def required(self, option: str, key: str | int) -> list[Column]:
        """`named`, for a key in an option. Raises UsageError."""
        columns = self.named(key)
        if not columns:
            allowed = f"a column number from 1 to {len(self.all)}"
            if self._by_folded_name:
                names = first_of([column.name for column in self.all], _SHOWN_NAMES)
                allowed = f"a column name ({names}) or {allowed}"
            value = None if option in ("label", "text") else key
            raise self._settings.refusal(option, f"expected {allowed}", value)
        if isinstance(key, int) and self.named(str(key)) not in ([], columns):
            allowed = f"it is ambiguous: another column is called '{key}'; give a name in quotes"
            raise self._settings.refusal(option, allowed, key)
        return columns

    def with_value(self, given: str | int) -> tuple[str | int, str | None]:
        """Split 'column=value'. The value is None if there is none. Names may contain '=' too."""
        text = str(given)
        cuts = [at for at, letter in enumerate(text) if letter == "="]
        if not cuts or self.named(text):
            return given, None
        cut = next((at for at in cuts if self.named(text[:at])), cuts[0])
        return text[:cut].strip(), text[cut + 1 :]


def joined(
    declared: Mapping[int, list[Declared]], files: UserFiles, settings: TableSettings
) -> Columns:
    """The columns of the first file, and those in `data.drop` that only others have.

    - declared: the columns of each file, by its index

    Raises TableError if the files do not have the same columns.
    """
    (first_file, first), *others = declared.items()
    names = [folded(column.name) for column in first]
    dropped = set(settings.drop)
    optional = {"", *map(folded, dropped)}
    optional |= {name for number, name in enumerate(names, 1) if number in dropped}
    known = {"", *names}
    further: dict[str, Declared] = {}
    for index, own in others:
        if mismatch := _mismatch(names, [folded(column.name) for column in own], optional):
            both = f"{files.name(first_file)} and {files.name(index)}"
            raise TableError(f"files with the same columns; only one of {both} has {mismatch}")
        further |= {column.name: column for column in own if folded(column.name) not in known}
    return Columns([*first, *(further[name] for name in sorted(further))], settings)


def _mismatch(names: list[str], others: list[str], optional: set[str]) -> str:
    """What only one of two files has; '' if their columns can be matched."""
    if names == others:
        return ""
    if any(names) != any(others):
        return "names for them"
    if not any(names):
        return f"{len(names)} columns"
    if differing := sorted(({*names} ^ {*others}) - optional):
        return f"{first_of(differing)}; a column in data.drop may be missing"
    for own in names, others:
        if any(name and count > 1 for name, count in Counter(own).items()):
            return "this order, which matters since names repeat"
    return ""
