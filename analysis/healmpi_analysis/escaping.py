"""Keeps users' names and labels plain text in CSV, Markdown and LaTeX.

Spreadsheets run a cell as a formula if it begins with =, +, - or @, even in quotation marks. Such a
cell gets an apostrophe in front, which is the usual protection.
"""

import re
import unicodedata
from typing import Any

import pandas as pd

# Apostrophes in front count too, so that `from_csv_cell` can tell which one was added.
_FORMULA = re.compile(r"'*\s*[=+\-@]")
_NEGATIVE = re.compile(r"-(\d+\.?\d*(e[+-]?\d+)?|inf)?")
"""A negative number, or a dash for a missing one."""


def csv_cell(value: Any) -> Any:
    """Return a value that no spreadsheet takes for a formula. Only texts are changed."""
    if not isinstance(value, str):
        return value
    # Python does not quote a carriage return, after which a new row would begin.
    text = re.sub(r"\r\n?", "\n", value)
    is_formula = _FORMULA.match(text) and not _NEGATIVE.fullmatch(text)
    return f"'{text}" if is_formula else text


def from_csv_cell(text: str) -> str:
    """Undo `csv_cell`."""
    return text[1:] if text.startswith("'") and csv_cell(text[1:]) == text else text


def csv(frame: pd.DataFrame, float_format: str | None = None) -> str:
    """Return a frame as CSV, without its index."""
    cells = frame.rename(columns=csv_cell)
    for place, kind in enumerate(frame.dtypes):
        if not pd.api.types.is_numeric_dtype(kind):
            # `map` would make floats of a column with whole numbers and gaps.
            column = [csv_cell(value) for value in frame.iloc[:, place]]
            cells.isetitem(place, pd.Series(column, frame.index, object))
    return cells.to_csv(index=False, lineterminator="\n", float_format=float_format)


_MARKDOWN_SIGNS = re.compile(r"[\\|*`]|(?<![^\W_])_|_(?![^\W_])|\](?=[(\[:])")
"""What needs a backslash. An underscore inside a word and the brackets of an interval do not."""

_MARKDOWN_ENTITIES = re.compile(r"[~$]|<(?=\S)|&(?=#?\w+;)")
"""What some dialects of Markdown would show with its backslash."""


def markdown(text: str) -> str:
    """Return a text for one line of Markdown, such as a cell of a table."""
    text = _MARKDOWN_SIGNS.sub(r"\\\g<0>", _one_line(text))
    return _MARKDOWN_ENTITIES.sub(lambda sign: f"&#{ord(sign[0])};", text)


# In LaTeX's default encoding, < > | and " would be printed as other characters.
_LATEX = str.maketrans(
    {
        "\\": r"\textbackslash{}", "&": r"\&", "%": r"\%", "$": r"\$", "#": r"\#", "_": r"\_", "{": r"\{", "}": r"\}",
        "~": r"\textasciitilde{}", "^": r"\textasciicircum{}", "<": r"\textless{}", ">": r"\textgreater{}",
        "|": r"\textbar{}", '"': r"\texttt{\char34}", "`": r"\textasciigrave{}",
    }
)  # fmt: skip


def _greek(letter: str) -> str:
    """The command for a Greek letter, which pdflatex refuses as text."""
    _, case, _, name = unicodedata.name(letter).replace("LAMDA", "LAMBDA").split()
    return rf"\ensuremath{{\{name.lower() if case == 'SMALL' else name.title()}}}"


_LATEX |= {ord(letter): _greek(letter) for letter in "αβγδεζηθικλμνξπρστυφχψωΓΔΘΛΞΠΣΦΨΩ"}


def latex(text: str) -> str:
    """Return a text for LaTeX, such as a cell of a table."""
    text = _one_line(text).translate(_LATEX)
    # Two hyphens would become a dash, and two apostrophes a quotation mark.
    text = re.sub(r"([-',])(?=\1)", r"\1{}", text)
    # At the start of a row, these would be arguments of the \\ that ends the row before.
    return f"{{}}{text}" if text.lstrip().startswith(("[", "*")) else text


def latex_label(name: str) -> str:
    r"""Return a name for \label, in which nothing can be escaped."""
    return re.sub(r"[^A-Za-z0-9.:+]", "-", name)


def _one_line(text: str) -> str:
    return re.sub(r"[\x00-\x1f\x7f]", " ", text)
