"""Converts a column of dates to times. Each file can have its own order of day and month.

Files whose dates look alike, as 01/02/2024 and 25/02/2024 do, share an order if one fits them all.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from typing import NamedTuple

import numpy as np

from healmpi.datasets import corrections
from healmpi.datasets.formats.options import CsvSettings
from healmpi.datasets.tables import dates, slips
from healmpi.datasets.tables.cells import Texts
from healmpi.datasets.tables.decisions import Question
from healmpi.datasets.tables.layout import Layout
from healmpi.datasets.tables.spread import Spread
from healmpi.state import record

_OWN_ORDER = 0.25
"""Share of a file's dates that must contradict the others' order. Of all days 0.6 do; few are slips."""

_BETWEEN_NUMBERS = re.compile(r"\d([-/.]) ?\d+\1")


@record
class _Form(NamedTuple):
    """How a file writes dates.

    - punctuation: what stands between day and month; '' if the order does not matter
    - orders: those of `dates.ORDERS` that fit all its dates
    """

    punctuation: str
    orders: tuple[str, ...]


class DateColumn:
    """A column of texts, and the times that they mean in each order."""

    def __init__(self, settings: CsvSettings, layout: Layout, place: int, texts: Texts):
        self._settings = settings
        self._layout = layout
        self._place = place
        self._texts = texts
        self._times = dates.readings(texts.names, digits=place in layout.dates)

    def convert(self, column: np.ndarray, spread: Spread) -> str | Question:
        """Replace the indices of texts with times. Returns the orders that mattered, in words.

        If the user must decide, the column stays as it is.
        """
        rows = spread.filled_rows(column)
        codes = {file: np.unique(column[rows[file]]).astype(np.int64) for file in rows}
        forms = {file: self._form(codes[file]) for file in rows}
        of_all = set(spread.peers.merged("checks", forms).values())
        orders = {}
        for file, form in forms.items():
            if not form.orders:
                return self._about_mistakes(self._fewest_wrong(codes[file], dates.ORDERS))
            alike = [other for other in of_all if other.punctuation == form.punctuation]
            of_others = sorted(
                {order for other in alike for order in other.orders}.difference(form.orders)
            )
            if of_others and not _common_orders(alike):
                wrong = self._fewest_wrong(codes[file], of_others)
                if len(wrong) < _OWN_ORDER * len(codes[file]):
                    return self._about_mistakes(wrong)
            possible = _common_orders(alike) or form.orders
            orders[file] = self._order(codes[file], possible, _common_orders(of_all))
            if not orders[file]:
                return self._about_order(codes[file], possible)

        for file, order in orders.items():
            column[rows[file]] = self._times[order][column[rows[file]].astype(np.int64)]
        mattered = (dates.ORDERS[orders[file]] for file in rows if forms[file].punctuation)
        return " or ".join(spread.peers.union("checks", mattered))

    def _form(self, codes: np.ndarray) -> _Form:
        fitting = tuple(
            order for order, times in self._times.items() if not np.isnan(times[codes]).any()
        )
        texts = (self._texts.names[code] for code in self._ambiguous(codes, list(dates.ORDERS)))
        match = _BETWEEN_NUMBERS.search(min(texts, default=""))
        return _Form(match[1] if match else "", fitting)

    def _ambiguous(self, codes: np.ndarray, orders: Sequence[str]) -> np.ndarray:
        """Those of the texts that are not the same time in all these orders."""
        times = np.array([self._times[order][codes] for order in orders])
        return codes[(times != times[0]).any(axis=0)]

    def _order(
        self, codes: np.ndarray, possible: Sequence[str], of_all_files: Sequence[str]
    ) -> str:
        """The order of a file; '' if the user must say."""
        ambiguous = self._ambiguous(codes, possible)
        if self._settings.date_order in possible:
            order = self._settings.date_order
        elif not len(ambiguous):
            order = possible[0]
        elif "dmy" in possible and re.search(r"\d\. ?\d+\.", self._texts.names[ambiguous[0]]):
            order = "dmy"  # with full stops, the day comes first
        else:
            order = ""
        if len(ambiguous) and of_all_files and order not in of_all_files:
            corrections.record(corrections.TABLE_OPTIONS)
        return order

    def _fewest_wrong(self, codes: np.ndarray, orders: Collection[str]) -> np.ndarray:
        """Those of the texts that are no dates in the best of these orders."""
        return min((codes[np.isnan(self._times[order][codes])] for order in orders), key=len)

    def _about_mistakes(self, wrong: np.ndarray) -> Question:
        marks = [self._texts.names[code] for code in wrong]
        has_dates = len(marks) < len(self._texts.names)
        where = f"{self._texts.lines[wrong[0]]}, {self._layout.title(self._place)}"
        problem = f"{where}: {marks[0]!r} is not a date{' like the others' if has_dates else ''}"
        ways = f"correct it, or set {self._settings.extended('drop', [self._place])}"
        if has_dates and len(marks) <= slips.MOST_MARKS:
            return slips.as_gaps(problem, ways, self._layout, self._place, marks)
        return self._dropping(problem, ways)

    def _about_order(self, codes: np.ndarray, possible: Sequence[str]) -> Question:
        example = self._ambiguous(codes, possible)[0]
        times = (np.datetime64(int(self._times[order][example]), "s") for order in possible)
        days = " or ".join(dict.fromkeys(str(time.astype("datetime64[D]")) for time in times))
        problem = f"{self._layout.title(self._place)}: {self._texts.names[example]!r} can be {days}"
        ways = f"set data.date_order to {' or '.join(map(repr, possible))}"
        if self._settings.date_order:
            return self._dropping(problem, ways)
        likely = min(possible, key=lambda order: _unlikeliness(self._times[order][codes]))
        return Question(problem, ways, {"date_order": likely}, dates.ORDERS[likely])

    def _dropping(self, problem: str, ways: str) -> Question:
        return Question(problem, ways, {"drop": (self._layout.named(self._place),)}, "left out")


def _common_orders(forms: Collection[_Form]) -> list[str]:
    """The orders that fit all files, apart from those with a mistake."""
    return [
        order
        for order in dates.ORDERS
        if all(order in form.orders for form in forms if form.orders)
    ]


def _unlikeliness(times: np.ndarray) -> tuple[bool, float]:
    """A key to sort the readings of a column. Dates tend to begin months, or to lie close."""
    days = times.astype("datetime64[s]").astype("datetime64[D]")
    return bool((days != days.astype("datetime64[M]")).any()), float(np.ptp(times))
