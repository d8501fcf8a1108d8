"""Numbers as people write them: with a decimal point or comma, thousands, a unit, or in brackets."""

import math
import re
from collections.abc import Iterable

MISSING = frozenset({"", "?", "na", "n/a", "#n/a", "nan", "-nan", "null", "\\n"})
"""Cells that mean a missing value, in lower case."""

NO_NUMBER = frozenset(
    {
        *("-", "--", "–", "—", ".", "n.a.", "n.a", "n. a.", "k.a.", "k.a", "k. a.", "<na>"),
        *("unknown", "unbekannt", "missing", "not available"),
    }
)
"""Marks for a missing number, in lower case. In a column of texts they can be a category."""

TRUTHS = {"true": 1.0, "false": 0.0}

_AS_ASCII = str.maketrans("−－＋．，", "--+.,")
"""The minus sign, and the wide signs of East Asian texts. Python reads their digits anyway."""

_SPACES = " \u00a0\u2009\u202f'’"
_GROUPED = {
    mark: re.compile(rf"[+-]?[1-9]\d{{0,2}}(?:[{other}{_SPACES}]\d{{3}})+(?:[{mark}]\d*)?")
    for mark, other in (".,", ",.")
}
"""For each decimal mark: the pattern of a number with a thousands separator."""

_UNITS = (
    "% ‰ ° °C °F kg mg µg lb oz km cm mm µm nm mi ft in ml cl "
    "year yr month week day hour hr minute min second sec ms µs ns "
    "Hz kHz MHz GHz kB MB GB TB kW MW kWh mV mA km/h mph m/s mg/dl mmol/l "
    "bpm mmHg hPa bar kcal € USD EUR GBP"
)
_QUANTITY = re.compile(
    rf"([+-]?)([$€£¥]?)\s*([+-]?[\d.,][\d.,{_SPACES}]*(?:[eE][+-]?\d+)?)"
    rf"\s*(?:((?i:{_UNITS.replace(' ', '|')})|[gmlLhs])s?)?"
)
"""Other single letters, as in 1B and 2B, are more often part of a code than a unit."""

_NEGATIVE = re.compile(r"([$€£¥]?) ?\(([^+-].*)\)")

_PLAIN = re.compile(
    r"""(?P<currency>[$€£]?) (?P<digits>-?(?:
        [0-9]+
        | [1-9][0-9]{0,2} \.[0-9]{3}  # can be thousands
        | (?P<with_point> (?:[0-9]+ | [1-9][0-9]{0,2} (?:,[0-9]{3})+) \.[0-9]+)
    ))""",
    re.VERBOSE,
)
_TIME_OR_WORD = re.compile(r"[0-9]+[-/:][0-9]|(?!(?i:inf|true|false))[A-Za-z]")
"""The most frequent cells, which `readings` knows at once."""


def quantity(cell: str) -> tuple[str, str]:
    """Split a cell into digits and unit: ($3) gives ('-3', '$'). Other texts have the unit ''."""
    text = cell.strip().translate(_AS_ASCII)
    if bracketed := _NEGATIVE.fullmatch(text):
        text = "-" + "".join(bracketed.groups())
    if not (match := _QUANTITY.fullmatch(text)):
        return cell, ""
    sign, currency, digits, unit = match.groups("")
    return sign + digits.strip(), currency + unit


def number(cell: str, decimal: str) -> float:
    """The number in a cell without a unit; NaN if it is empty. Raises ValueError.

    - decimal: the decimal mark; '': commas are not allowed
    """
    text = cell.strip().translate(_AS_ASCII).casefold()
    if text in MISSING or text in TRUTHS:
        return TRUTHS.get(text, math.nan)
    if decimal and _GROUPED[decimal].fullmatch(text):
        text = re.sub(rf"[^\d{decimal}+-]", "", text)
    if "_" in text or (decimal == "," and "." in text):  # Python would accept both
        raise ValueError(f"{cell!r} is not a number like the others")
    return float(text.replace(decimal or ".", "."))


def number_or_nan(cell: str, decimal: str) -> float:
    """Like `number`, with NaN for a text."""
    try:
        return number(cell, decimal)
    except ValueError:
        return math.nan


def readings(cell: str) -> tuple[float, float, str]:
    """The number in a cell with a decimal point and with a decimal comma, or NaN; and its unit."""
    if plain := _PLAIN.fullmatch(cell):
        currency, digits, with_point = plain.groups()
        with_comma = math.nan if with_point else float(digits.replace(".", ""))
        return float(digits.replace(",", "")), with_comma, currency
    if _TIME_OR_WORD.match(cell):
        return math.nan, math.nan, ""
    digits, unit = quantity(cell)
    return number_or_nan(digits, "."), number_or_nan(digits, ","), unit


def is_number(cell: str) -> bool:
    """Whether a cell is a number in any notation."""
    with_point, with_comma, _ = readings(cell)
    return not (math.isnan(with_point) and math.isnan(with_comma))


def marks_in(cells: Iterable[str]) -> tuple[set[str], list[str]]:
    """The decimal marks that cells surely have, and the cells with two meanings, such as 1.234."""
    sure = set()
    doubtful = []
    for cell in dict.fromkeys(cells):
        with_point, with_comma, _ = readings(cell)
        if math.isnan(with_point) != math.isnan(with_comma):
            sure.add("," if math.isnan(with_point) else ".")
        elif with_point != with_comma and not math.isnan(with_point):
            doubtful.append(cell)
    return sure, doubtful


def two_meanings(doubtful: Iterable[str], separator: str) -> str:
    """A sentence on the first cell that cannot be taken to have a decimal point; else ''.

    Where semicolons separate the columns, 1.234 is mostly a thousand.
    """
    cell = next((cell for cell in doubtful if "," in cell or separator == ";"), "")
    return cell and f"{cell!r} can mean {re.sub('[.,]', '', cell)} or {cell.replace(',', '.')}"
