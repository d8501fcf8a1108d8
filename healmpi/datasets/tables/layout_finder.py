"""Gives each column of a table its role, from the options and the first lines.

If something is ambiguous, the refusal names the option that decides it.
"""

from __future__ import annotations

from collections.abc import Collection

from healmpi.datasets.formats.options import CsvSettings
from healmpi.datasets.tables import header, roles
from healmpi.datasets.tables.label_guess import LabelGuesser
from healmpi.datasets.tables.layout import Layout, column_and_value, title_of
from healmpi.datasets.tables.table import Table
from healmpi.datasets.targets import FLAGS, NUMBERS, TOKENS
from healmpi.files.text_tables import dialect


class LayoutFinder:
    """Its constructor and methods raise UsageError.

    - wanted: the kind of targets, one of `targets.KINDS`
    - names, width: as in Layout
    """

    def __init__(self, settings: CsvSettings, table: Table, wanted: str):
        self.settings = settings
        self.table = table
        self.wanted = wanted
        cells = header.first_line(settings, table)
        settings.require(
            len(cells) > 1 or wanted == TOKENS,
            f"{table.row_word} {table.head[0].number} has one column; at least two are needed, "
            "separated by commas, semicolons or tabs, or by the character in data.separator",
        )
        is_named = not settings.named_columns().isdisjoint(cells)
        self.names = cells if is_named or header.is_header(table, cells) else []
        self.width = len(cells)

    def places(self, option: str) -> list[int]:
        """The columns that an option names."""
        columns = self.settings.columns(option)
        if option == "split":
            columns = tuple(column_and_value(column, self.names)[0] for column in columns)
        return [self._place(option, column) for column in columns]

    def layout(
        self, inputs: Collection[int] = (), has_labels: bool = True, no_labels: Collection[int] = ()
    ) -> Layout:
        """The roles of all columns but `inputs`, which have sentences or whole samples.

        - no_labels: further columns that are not guessed to be the label
        """
        names = self.names
        dropped = frozenset(self.places("drop"))
        kept = frozenset(self.places("keep"))
        owner = next(iter(self.places("owner")), None)
        part = next(iter(self.places("split")), None)

        labels = self._given_labels() if has_labels else []
        is_label_known = bool(labels)
        doubt = ""
        if has_labels and not labels:
            taken = {*dropped, *inputs, *no_labels, owner, part, *self._clear_parts()}
            free = [place for place in range(self.width) if place not in taken]
            guesser = LabelGuesser(self.settings, self.table, names, self.wanted == NUMBERS)
            label, doubt = guesser.among(free, has_inputs=bool(inputs))
            labels = [label]
            is_label_known = bool(names) and names[label].casefold() in roles.LABEL_NAMES
        self._check_assigning(owner, part, {*dropped, *labels})
        for option, place in (("owner", owner), ("split", part)):
            if place in inputs:
                raise self.settings.refusal(option, "expected a number or a text in each cell")

        categories = self._features_in("categories", {*labels, owner, part}) - dropped
        dates = self._features_in("dates", {*labels, owner, part}) - dropped
        if both := categories & dates:
            allowed = f"{title_of(names, min(both))} cannot also be in data.categories"
            raise self.settings.refusal("dates", allowed)
        kept |= categories | dates

        features = set(range(self.width)).difference(dropped, labels, inputs)
        ids = sorted(filter(self._names_samples, features.difference(kept, [owner, part])))
        left = [title_of(names, place) for place in sorted(dropped)]
        left += [f"{title_of(names, place)} with sample names" for place in ids]
        return Layout(
            width=self.width,
            names=names,
            labels=labels,
            features=sorted(features.difference(ids)),
            kept=kept,
            left=left,
            guess=doubt,
            has_known_label=is_label_known,
            owner=owner,
            part=part,
            categories=categories,
            dates=dates,
            dropped=dropped,
            missing=self._missing({owner, part}),
        )

    def _given_labels(self) -> list[int]:
        labels = self.places("label")
        if len(set(labels)) < len(labels):
            raise self.settings.refusal("label", "expected a list of different columns")
        if len(labels) > 1 and self.wanted not in (NUMBERS, FLAGS):
            raise self.settings.refusal(
                "label",
                "expected one column, since a sample has one class; several columns need "
                "task.name = 'regression' or 'multi-label'",
            )
        return labels

    def _clear_parts(self) -> list[int]:
        """Columns that say train and test, and so cannot be the labels."""
        return [
            place
            for place, name in enumerate(self.names)
            if name.casefold() not in roles.LABEL_NAMES
            and roles.parts(name, set(self.table.first_cells(place)))
        ]

    def _check_assigning(self, owner: int | None, part: int | None, taken: set[int]) -> None:
        if owner in taken:
            allowed = "the owner column cannot also be in data.label or data.drop"
            raise self.settings.refusal("owner", allowed)
        if part is not None and part in (*taken, owner):
            allowed = "this column cannot also be in data.label, data.owner or data.drop"
            raise self.settings.refusal("split", allowed)

    def _features_in(self, option: str, others: set[int | None]) -> frozenset[int]:
        """The columns that an option lists, none of which may be among `others`."""
        places = frozenset(self.places(option))
        if wrong := places.intersection(others):
            raise self.settings.refusal(
                option,
                f"expected columns of features, but {title_of(self.names, min(wrong))} has the "
                "labels, owners or parts; data.label chooses the labels",
            )
        return places

    def _names_samples(self, place: int) -> bool:
        """Whether a column is named like an id and contains a different text in each line."""
        if not self.names or not (
            roles.is_id(self.names[place]) or roles.like_id(self.names[place])
        ):
            return False
        cells = self.table.first_cells(place)
        return len(set(cells)) == len(cells) > 1 and not self.table.is_number(cells[0])

    def _missing(self, assigning: set[int | None]) -> dict[int, list[str | float]]:
        """`Layout.missing`. Marks for all columns do not apply to those in `assigning`."""
        everywhere = [place for place in range(self.width) if place not in assigning]
        marks: dict[int, list[str | float]] = {}
        for entry in map(str, self.settings.missing):
            column, mark = column_and_value(entry, self.names)
            places = everywhere if mark is None else [self._place("missing", column)]
            forms = _forms_of_mark(entry if mark is None else mark)
            for place in places:
                marks.setdefault(place, []).extend(forms)
        return marks

    def _place(self, option: str, column: str | int) -> int:
        """The place of a column that an option gives by name or number."""
        names = self.names
        shown = None if option in ("label", "text") else column
        word = self.table.row_word
        if isinstance(column, str) and names.count(column) == 1:
            return names.index(column)
        if isinstance(column, str) and (names or not column.isdigit()):
            expected = "a column number, since the file has no header"
            if names:
                expected = (
                    f"a column name from the first {word} ({', '.join(names)}) or a column number"
                )
            raise self.settings.refusal(
                option, f"expected {expected}; columns are numbered 1 to {self.width}", shown
            )

        number = int(column)
        namesakes = [place for place, name in enumerate(names) if name == str(number)]
        if not 1 <= number <= self.width:
            if namesakes:
                return namesakes[0]
            allowed = f"expected a column number from 1 to {self.width}, or a column name from the first {word}"
            raise self.settings.refusal(option, allowed, shown)
        if namesakes not in ([], [number - 1]):
            allowed = (
                f"it is ambiguous: column {number} is called {names[number - 1]!r}, and column "
                f"{namesakes[0] + 1} is called {str(number)!r}; give the column's name in quotes"
            )
            raise self.settings.refusal(option, allowed, shown)
        return number - 1


def _forms_of_mark(mark: str) -> list[str | float]:
    """A mark for gaps as a text in lower case, and as a number if it is one."""
    text = " ".join(mark.casefold().split())
    for decimal in ".,":
        if dialect.is_number(text, decimal) and text not in ("true", "false"):
            return [text, dialect.number(text, decimal)]
    return [text]
