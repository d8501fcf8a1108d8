"""Reads dates and times of day, in ISO and national forms, and makes features of them.

A time is a number of seconds since 1970. One with a zone is converted to UTC, so it does not matter
how a format writes the same moment. A time of day alone counts as one on 1 January 1970.

dateutil and pandas guess the order of day and month from single cells. Here the column decides.
"""

import math
import re
from collections.abc import Sequence
from datetime import date, datetime

import numpy as np

from healmpi.datasets.ranks import Peers
from healmpi.files.text_tables.numbers import NO_NUMBER

ORDERS = {"dmy": "day, month, year", "mdy": "month, day, year", "ymd": "year, month, day"}

CYCLES = {"month": 12, "weekday": 7, "hour": 24}
"""What repeats in time, with the number of its values."""

SERIALS = 36_526, 51_136
"""The years 2000 to 2039, as spreadsheets count days."""

_DAY = 86_400
_EPOCH_SERIAL = 25_569
_START = datetime(1970, 1, 1)
_EPOCH = _START.toordinal()
_FIRST_SHORT_YEAR = 69  # as in POSIX: 69 is 1969, and 68 is 2068
_EPOCH_WEEKDAY = 3  # 1 January 1970 was a Thursday
_LEAST_MILLISECONDS = 1e11  # in 1973; so many seconds would be in the year 5138

_MONTHS = {
    name: number
    for number, names in enumerate(
        (
            "jan january januar jän jänner janv janvier ene enero gen gennaio januari janeiro",
            "feb february februar févr février febrero febbraio februari fev fevereiro",
            "mar march mär mrz märz mars marzo mrt maart março",
            "apr april avr avril abr abril aprile",
            "may mai mayo mag maggio mei maio",
            "jun june juni juin junio giu giugno junho",
            "jul july juli juil juillet julio lug luglio julho",
            "aug august août ago agosto augustus",
            "sep sept september septembre septiembre set settembre setembro",
            "oct october okt oktober octobre octubre ott ottobre out outubro",
            "nov november novembre noviembre novembro",
            "dec december dez dezember déc décembre dic diciembre dicembre dezembro",
        ),
        1,
    )
    for name in names.split()
}

_FILLERS = re.compile(
    r"\b(?:(?:mon|tues?|wed(?:nes)?|thu(?:rs?)?|fri|sat(?:ur)?|sun)(?:day)?|of|at|de|um|uhr"
    r"|(?:mon|diens|donners|frei|sams|sonn)tag|mittwoch)\b|(?<=\d)(?:st|nd|rd|th|er)\b"
)

_ZONES = {
    zone: hours
    for hours, zones in (
        *((0, "z utc gmt wet"), (1, "west bst cet mez"), (2, "cest mesz eet"), (3, "eest msk")),
        *((9, "jst kst"), (10, "aest"), (11, "aedt")),
        *((-4, "edt"), (-5, "est cdt"), (-6, "cst mdt"), (-7, "mst pdt"), (-8, "pst")),
    )
    for zone in zones.split()
}
"""Hours ahead of UTC."""

_CLOCK = re.compile(
    r"(?:(?<=\d)[t:_]|(?<![\d:]))(?P<hour>\d\d?):(?P<minute>[0-5]\d)"
    r"(?::(?P<second>[0-5]\d|60)(?:[.,](?P<fraction>\d+))?)?(?![\d:])"
    rf"\s*(?:(?P<half>[ap])\.?m\b\.?)?\s*(?:(?P<zone>{'|'.join(_ZONES)})\b)?"
    r"\s*(?:(?P<sign>[+-])(?P<hours>[01]?\d):?(?P<minutes>[0-5]\d)?(?![\d:]))?"
)
_THREE = re.compile(r"(\d{1,4})([-/.]) ?(\d\d?)\2 ?(\d{1,4})")
_WITH_STOPS = re.compile(r"\d\d?\. ?\d+\.")
_YEAR_FIRST = re.compile(r"([12]\d{3})(?:[-/]|[年년] ?)(\d\d?)(?:[月월] ?(?:(\d\d?)[日일]?)?)?")
_MONTH_FIRST = re.compile(r"(\d\d?)/([12]\d{3})")
_COMPACT = re.compile(r"((?:1[89]|2[01])\d\d)(\d\d)(\d\d)(?:T?(\d\d)(\d\d)(\d\d)Z?)?")


def seconds(text: str, order: str, digits: bool = False) -> float:
    """The time in a text; NaN if it has none.

    - order: one of ORDERS; it matters only if the text does not show its own
    - digits: whether digits alone are a time: 20240131, seconds or milliseconds since 1970, or the
      days of a spreadsheet
    """
    try:
        if text[4:5] == text[7:8] == "-":
            return _iso(text)
    except ValueError:
        pass  # it may have a zone's name, or PM
    try:
        if digits and (compact := _COMPACT.fullmatch(text)):
            return _iso("{}-{}-{}T{}:{}:{}".format(*compact.groups("00")))
        if digits and re.fullmatch(r"\d{9,10}(\.\d+)?|\d{12,13}", text):
            return float(text) / (1000 if float(text) >= _LEAST_MILLISECONDS else 1)
        if digits and re.fullmatch(r"\d{5}(\.\d+)?", text):
            return round((float(text) - _EPOCH_SERIAL) * _DAY)
        return _national(text.casefold(), order)
    except ValueError:
        return math.nan


def is_date(text: str, digits: bool = False) -> bool:
    """Whether a text is a time in any of ORDERS."""
    return any(not math.isnan(seconds(text, order, digits)) for order in ORDERS)


class Dates:
    """The different texts of a column in one file, read in each of ORDERS.

    - times: for each order, the seconds of each text; NaN where there are none
    - slips: for each order, the indices of the texts that are neither times nor gaps
    """

    def __init__(self, texts: Sequence[str], digits: bool):
        first = np.array([seconds(text, "dmy", digits) for text in texts])
        self.times = {order: first.copy() for order in ORDERS}
        for at, text in enumerate(texts):
            if not text[:4].isdecimal():
                for order in "mdy", "ymd":
                    self.times[order][at] = seconds(text, order, digits)
        is_gap = [text in ("", "NA") or text.casefold() in NO_NUMBER for text in texts]
        is_filled = ~np.array(is_gap, bool)
        self.slips = {
            order: np.flatnonzero(np.isnan(times) & is_filled)
            for order, times in self.times.items()
        }
        self._fitting = [order for order in ORDERS if not len(self.slips[order])]
        self._has_stops = any(map(_WITH_STOPS.match, texts))

    def doubtful(self, orders: Sequence[str]) -> np.ndarray:
        """The indices of the texts whose times differ among these orders."""
        return np.flatnonzero(np.ptp([self.times[order] for order in orders], axis=0) > 0)

    def sure_order(self) -> str:
        """The order if only one fits, and the dates have no full stops; else ''."""
        return self._fitting[0] if len(self._fitting) == 1 and not self._has_stops else ""

    def orders(self, given: str, of_files: Sequence[str]) -> list[str]:
        """The order to use; several if the user must choose, and none if there are slips.

        - given: `data.date_order`
        - of_files: the `sure_order` of all files
        """
        if given in self._fitting:
            return [given]
        # A single mistyped date must not turn a file against the others.
        if any(len(self.slips[order]) == 1 for order in of_files if order):
            return []
        if not self._fitting or not len(self.doubtful(self._fitting)):
            return self._fitting[:1]
        return ["dmy"] if self._has_stops and "dmy" in self._fitting else self._fitting


def _iso(text: str) -> float:
    moment = datetime.fromisoformat(text)
    return moment.timestamp() if moment.tzinfo else (moment - _START).total_seconds()


def _national(text: str, order: str) -> float:
    """Like `seconds`, for a text in lower case. Raises ValueError."""
    time = micro = 0
    if clock := _CLOCK.search(text):
        text = f"{text[: clock.start()]} {text[clock.end() :]}"
        time = _time_of_day(clock)
        micro = int(f"{clock['fraction'] or ''}000000"[:6])
    text = _FILLERS.sub("", text).strip(" ,.")
    days = date(*_day(text, order)).toordinal() - _EPOCH if text or not clock else 0
    return ((days * _DAY + time) * 10**6 + micro) / 10**6


def _time_of_day(clock: re.Match[str]) -> int:
    """Seconds after midnight in UTC. Raises ValueError."""
    hour = int(clock["hour"])
    rest = 60 * int(clock["minute"]) + int(clock["second"] or 0)
    if 3600 * hour + rest > _DAY or (clock["half"] and hour > 12):
        raise ValueError("no time of day")
    if clock["half"]:
        hour = hour % 12 + (12 if clock["half"] == "p" else 0)
    ahead = 3600 * int(clock["hours"] or 0) + 60 * int(clock["minutes"] or 0)
    zone = 3600 * _ZONES.get(clock["zone"], 0) + (-ahead if clock["sign"] == "-" else ahead)
    return 3600 * hour + rest - zone


def _day(text: str, order: str) -> tuple[int, int, int]:
    """Year, month and day. Raises ValueError."""
    if match := _THREE.fullmatch(text):
        first, mark, second, third = match.groups()
        if len(first) == 4:
            order = "ymd"
        elif mark == "." and len(third) < 4 and len(text) < len("01.02.10"):
            raise ValueError("a version, such as 1.2.10")
        cells = dict(zip(order, (first, second, third), strict=True))
        return _year(cells["y"]), int(cells["m"]), int(cells["d"])
    if match := _YEAR_FIRST.fullmatch(text):
        year, month, day = match.groups("1")
        return int(year), int(month), int(day)
    if match := _MONTH_FIRST.fullmatch(text):
        month, year = match.groups()
        return int(year), int(month), 1
    (word,) = re.findall(r"[^\d\s,./-]+", text)
    numbers = re.findall(r"\d+", text)
    if word not in _MONTHS or not numbers or (len(numbers) == 1 and len(numbers[0]) != 4):
        raise ValueError("no month with a year")
    day, year = ["1", *numbers] if len(numbers) == 1 else numbers
    if len(day) == 4:
        day, year = year, day
    return _year(year), _MONTHS[word], int(day[:3])


def _year(text: str) -> int:
    if len(text) not in (2, 4):
        raise ValueError("no year")
    year = int(text)
    if len(text) == 4:
        return year
    return year + (1900 if year >= _FIRST_SHORT_YEAR else 2000)


# Features.


def positions(times: np.ndarray, cycle: str) -> np.ndarray:
    """Where times lie in one of CYCLES: int64, from 0 for January, Monday and midnight."""
    whole = np.floor(times).astype(np.int64)
    if cycle == "month":
        return whole.astype("datetime64[s]").astype("datetime64[M]").astype(np.int64) % 12
    return (whole // _DAY + _EPOCH_WEEKDAY) % 7 if cycle == "weekday" else whole // 3600 % 24


def varying(times: np.ndarray, peers: Peers) -> list[str]:
    """Those of CYCLES that vary among the times of all ranks."""
    cycles = []
    for cycle in CYCLES:
        own = np.unique(positions(times[~np.isnan(times)], cycle)).tolist()
        if peers.any("checks", len(own) > 1) or len(peers.union("extremes", own)) > 1:
            cycles.append(cycle)
    return cycles


def names(name: str, cycles: Sequence[str]) -> list[str]:
    """The names of what `features` returns."""
    return [name, *(f"{name}:{cycle}:{wave}" for cycle in cycles for wave in ("sin", "cos"))]


def features(times: np.ndarray, cycles: Sequence[str]) -> np.ndarray:
    """The days since 1970, and a point on a circle for each cycle, so that December is by January.

    - times: float64 [samples]; NaN: unknown, as are its features

    Returns float64 [samples, 1 + 2 * len(cycles)].
    """
    columns = np.full((len(times), 1 + 2 * len(cycles)), np.nan)
    known = ~np.isnan(times)
    columns[:, 0] = times / _DAY
    for at, cycle in enumerate(cycles):
        angles = 2 * np.pi * np.arange(CYCLES[cycle]) / CYCLES[cycle]
        # Rounding hides the last bits, in which the sines of two machines can differ.
        circle = np.column_stack([np.sin(angles), np.cos(angles)]).round(6) + 0.0
        columns[known, 1 + 2 * at : 3 + 2 * at] = circle[positions(times[known], cycle)]
    return columns
