"""Format numbers for people, and tables as CSV, Markdown and LaTeX.

Sizes are decimal: 1 kB is 1000 B. Only the message sizes of benchmarks are in powers of two.
"""

import math
import textwrap
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import ClassVar

import pandas as pd

from healmpi_analysis import escaping
from healmpi_analysis.recovery import TOLERANCE
from healmpi_analysis.results.scores import ACCURACY, StoredScore
from healmpi_analysis.statistics import INTERVAL, Bounds

DASH = "-"
"""Shown for a number that does not exist: it was not measured, or a single run has no interval."""

NEVER = "never"
"""Shown for the time until an event that did not happen. The numeric value is infinity."""


def number(value: float, digits: int) -> str:
    """Round; nan becomes a dash."""
    if value is None or math.isnan(value):
        return DASH
    return f"{value:.{digits}f}" if math.isfinite(value) else "infinite"


def decimals(scale: float, digits: int) -> int:
    """Return how many decimals to show for numbers of the size of `scale`.

    digits: decimals of numbers around 1; larger numbers get fewer, smaller ones more.
    """
    if not 0 < scale < math.inf:
        return digits
    return max(0, digits - math.floor(math.log10(scale)))


def score_number(score: StoredScore, value: float, digits: int) -> str:
    """Format a value of a score. digits: number of decimals if the score is accuracy."""
    return number(value, decimals(score.scale(value), digits))


def difference(score: StoredScore, scale: float, value: float) -> str:
    """Format a difference with its sign: of accuracy in points, otherwise in the unit of the score."""
    if not math.isfinite(value):
        return number(value, 0)
    return f"{100 * value:+z.1f}" if score.is_accuracy else f"{value:+z.{decimals(scale, 3)}f}"


def with_interval(score: StoredScore, scale: float, mean: float, low: float, high: float) -> str:
    """Format a difference with its interval: '+1.5 [+0.9, +2.1]'."""
    return "{} [{}, {}]".format(*(difference(score, scale, value) for value in (mean, low, high)))


def with_unit(score: StoredScore) -> str:
    """Return the name of a score for an axis or a heading: 'accuracy', 'error (EUR)'."""
    return score.name if score.unit == "1" else f"{score.name} ({score.unit})"


def near(score: StoredScore) -> str:
    """Return recovery.TOLERANCE as text: the largest gap at which a score counts as recovered."""
    return f"{TOLERANCE:g}" if ends_at_1(score) else f"{100 * TOLERANCE:g} %"


def ends_at_1(score: StoredScore) -> bool:
    """Whether differences of this score are absolute, as for accuracy, rather than relative."""
    return score.scale(0.0) == 1.0


def to_goal(score: StoredScore) -> str:
    """Describe the time until a score reaches a goal."""
    return "to an accuracy" if score == ACCURACY else f"until {score.name} reaches a goal"


def file_name(text: str, score: StoredScore) -> str:
    """Return the name of a figure or table about a score. text: such as '{}_cycles'.

    All scores other than accuracy are called 'score', so programs can rely on the file name.
    """
    return text.format("accuracy" if score == ACCURACY else "score")


def heading(text: str, score: StoredScore) -> str:
    """Return the title of a figure about a score. text: such as '{} over cycles'."""
    return capitalized(text.format(score.name))


def capitalized(text: str) -> str:
    return text[:1].upper() + text[1:]


def time_until(value: float, digits: int) -> str:
    """Round; infinity becomes 'never', nan a dash."""
    return NEVER if value == math.inf else number(value, digits)


def span(bounds: Bounds, show: Callable[[float], str]) -> str:
    """Format bounds: ' [low, high]', ' (range low to high)' or ' (same in all runs)'.

    Empty for a single run.
    """
    low, high, kind = bounds
    if not kind:
        return ""
    if kind == INTERVAL:
        return f" [{show(low)}, {show(high)}]"
    return " (same in all runs)" if low == high else f" (range {show(low)} to {show(high)})"


def size(count: float) -> str:
    """Format bytes with a unit and three digits; infinity becomes 'never'."""
    if not math.isfinite(count):
        return NEVER if count > 0 else DASH
    for unit in ("B", "kB", "MB", "GB"):
        if abs(count) < 999.5:
            return f"{count:.3g} {unit}"
        count /= 1000
    return f"{count:.3g} TB"


def binary(count: int) -> str:
    """Format message sizes in powers of two, such as '64 KiB'; others as in `size`."""
    if count < 1024 or count % 1024:
        return size(count)
    for unit in ("KiB", "MiB"):
        count //= 1024
        if count < 1024 or count % 1024:
            return f"{count} {unit}"
    return f"{count // 1024} GiB"


def short(value: float, digits: int = 3) -> str:
    """Format with at least `digits` significant digits, no exponent: '0.906', '12.3', '1,234'.

    nan becomes a dash.
    """
    if not math.isfinite(value):
        return number(value, digits)
    places = digits - 1 - math.floor(math.log10(abs(value))) if value else 0
    return f"{value:,.{max(0, places)}f}"


def plural(count: int, what: str) -> str:
    """Format a number of things: '1 run', '2 runs'."""
    return f"{count} {what}{'s' * (count != 1)}"


def listed(texts: Sequence[str]) -> str:
    """Join texts: 'a, b and c'."""
    return " and ".join(filter(None, (", ".join(texts[:-1]), *texts[-1:])))


def extent(values: Collection[float], form: str = "") -> str:
    """Format the smallest and largest value, '3 to 5', or the only one. form: as in `format`."""
    return " to ".join(dict.fromkeys(format(end, form) for end in (min(values), max(values))))


# Tables.

_ONE_COLUMN, _TWO_COLUMNS = 56, 120
"""So many letters of a table fit into one column of a paper, and into both."""

_HEADER_LETTERS = 16


class Bold(str):
    """The text of a cell that is shown in bold."""

    __slots__ = ()
    forms: ClassVar = {"html": "<b>{}</b>", "md": "**{}**", "tex": r"\textbf{{{}}}", "text": "*{}"}


class Underlined(str):
    """The text of a cell that is underlined."""

    __slots__ = ()
    forms: ClassVar = {"html": "<u>{}</u>", "md": "<u>{}</u>", "tex": r"\underline{{{}}}"}


class TwoLines(str):
    """The text of a cell whose second part stands below the first on a page and in LaTeX."""

    lines: tuple[str, str]

    def __new__(cls, first: str, second: str) -> TwoLines:
        cell = super().__new__(cls, f"{first} {second}")
        cell.lines = first, second
        return cell


def emphasized(cell: object, kind: str, escape: Callable[[str], str]) -> str:
    """Return a cell for a kind of file, in bold or underlined if it is so."""
    if kind == "html" and isinstance(cell, TwoLines):
        return "<br>".join(map(escape, cell.lines))
    if kind == "tex" and isinstance(cell, TwoLines):
        lines = r" \\ ".join(map(escape, cell.lines))
        return rf"\begin{{tabular}}[t]{{@{{}}r@{{}}}}{lines}\end{{tabular}}"
    return getattr(cell, "forms", {}).get(kind, "{}").format(escape(str(cell)))


@dataclass(frozen=True, slots=True)
class Column:
    """One column of a table as it is displayed.

    - show: converts a row (a dict of the frame's columns) to text
    - numeric: align right
    """

    header: str
    show: Callable[[dict], str]
    numeric: bool = True


@dataclass(frozen=True, slots=True)
class Table:
    """A table with full-precision numbers for the CSV, and rounded ones for display.

    - name: base name of its files
    - title, note: texts shown with the table
    - frame: the numbers, which become the CSV
    - columns: the displayed columns
    - scores: columns of the frame in which infinity means that a model diverged, not "never"
    - shown: the rows that are displayed, if they are not those of the frame
    """

    name: str
    title: str
    note: str
    frame: pd.DataFrame
    columns: tuple[Column, ...]
    scores: tuple[str, ...] = ()
    shown: Sequence[dict] | None = None

    def with_remark(self, remark: str) -> Table:
        """Return the table with a further sentence in its note."""
        return replace(self, note=f"{self.note} {remark}".strip())

    def rows(self) -> list[list[str]]:
        """Return the texts, row by row."""
        rows = self.frame.to_dict("records") if self.shown is None else self.shown
        return [[column.show(row) for column in self.columns] for row in rows]

    def files(self) -> dict[str, str]:
        """Return the content of each file, by file extension."""
        return {"csv": self.csv(), "md": self.markdown(), "tex": self.latex()}

    def csv(self) -> str:
        """Return all columns in full precision.

        An infinite time becomes 'never', a missing number an empty cell.
        """
        frame = self.frame.copy()
        for name in frame.select_dtypes("number").columns.difference(self.scores, sort=False):
            if (never := frame[name] == math.inf).any():
                frame[name] = frame[name].astype(object).mask(never, NEVER)
        return escaping.csv(frame)

    def markdown(self) -> str:
        """Return a pipe table with title and note."""
        rule = ["---:" if column.numeric else "---" for column in self.columns]
        headers, *rows = [
            [emphasized(text, "md", escaping.markdown) for text in row]
            for row in ([column.header for column in self.columns], *self.rows())
        ]
        body = "\n".join(f"| {' | '.join(line)} |" for line in (headers, rule, *rows))
        return f"## {escaping.markdown(self.title)}\n\n{body}\n\n{escaping.markdown(self.note)}\n"

    def text(self, width: float = math.inf) -> str:
        """Return aligned columns for a terminal, in blocks of at most `width` letters."""
        rows = [[emphasized(text, "text", str) for text in row] for row in self.rows()]
        lines = [[column.header for column in self.columns], *rows]
        widths = [max(map(len, texts)) for texts in zip(*lines, strict=True)]

        def aligned(line: Sequence[str], place: int) -> str:
            pad = line[place].rjust if self.columns[place].numeric else line[place].ljust
            return pad(widths[place])

        return "\n".join(
            "  ".join(aligned(line, place) for place in places).rstrip()
            for places in _blocks(widths, width)
            for line in lines
        )

    def latex(self) -> str:
        """Return a table for booktabs, with title and note as its caption.

        It spans both columns of a paper if it is too wide for one.
        """
        headers = [textwrap.wrap(column.header, _HEADER_LETTERS) for column in self.columns]
        rows = self.rows()
        widths = [
            max(map(len, [*header, *_lines(row[place] for row in rows)]), default=0)
            for place, header in enumerate(headers)
        ]
        kind = "table" if len(_blocks(widths, _ONE_COLUMN)) == 1 else "table*"
        lines = [
            "% needs \\usepackage{booktabs}",
            rf"\begin{{{kind}}}",
            r"\centering",
            rf"\caption{{{escaping.latex(self.title)}. {escaping.latex(self.note)}}}",
            rf"\label{{tab:{escaping.latex_label(self.name)}}}",
            r"\smallskip\footnotesize\setlength{\tabcolsep}{4pt}\renewcommand{\arraystretch}{1.15}",
        ]
        for places in _blocks(widths, _TWO_COLUMNS):
            alignment = "".join("r" if self.columns[place].numeric else "l" for place in places)
            head = " & ".join(_stacked(headers[place]) for place in places)
            lines += ["", rf"\begin{{tabular}}{{{alignment}}}"]
            lines += [r"\toprule", rf"{head} \\", r"\midrule"]
            for row in rows:
                cells = (emphasized(row[place], "tex", escaping.latex) for place in places)
                lines.append(" & ".join(cells) + r" \\")
            lines += [r"\bottomrule", r"\end{tabular}"]
        return "\n".join([*lines, rf"\end{{{kind}}}", ""])


def _blocks(widths: Sequence[int], most: float) -> list[list[int]]:
    """Divide columns into blocks of at most so many letters. Each block repeats the first column."""
    blocks = [[0]]
    for place in range(1, len(widths)):
        used = sum(widths[other] + 2 for other in blocks[-1])
        if len(blocks[-1]) > 1 and used + widths[place] > most:
            blocks.append([0])
        blocks[-1].append(place)
    return blocks


def _lines(cells: Iterable[str]) -> list[str]:
    return [line for cell in cells for line in getattr(cell, "lines", [cell])]


def _stacked(lines: Sequence[str]) -> str:
    """Return the lines of a header as one cell for LaTeX."""
    text = r" \\ ".join(map(escaping.latex, lines))
    return rf"\shortstack[r]{{{text}}}" if len(lines) > 1 else text


def pivoted(
    name: str,
    title: str,
    note: str,
    cells: Mapping[tuple[str, str], str],
    frame: pd.DataFrame | None = None,
) -> Table:
    """Return a table of texts, which are given by row and column. frame: its numbers, if it has any."""
    rows: dict[str, dict] = {}
    for (row, header), text in cells.items():
        rows.setdefault(row, {None: row})[header] = text

    def column(header: str) -> Column:
        return Column(header, lambda row: row.get(header, DASH))

    names = Column("", lambda row: row[None], numeric=False)
    columns = names, *map(column, dict.fromkeys(header for _, header in cells))
    numbers = pd.DataFrame() if frame is None else frame
    return Table(name, title, note, numbers, columns, tuple(numbers.columns), [*rows.values()])
