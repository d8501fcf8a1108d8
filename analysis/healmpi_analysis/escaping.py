"""Keeps users' names and labels plain text in CSV, Markdown and LaTeX.

Spreadsheets run a cell as a formula if it begins with =, +, - or @, even in quotation marks. Such a
cell gets an apostrophe in front, which is the usual protection.
"""

import functools
import re
import unicodedata
from typing import Any

import pandas as pd
from pylatexenc.latexencode import get_builtin_uni2latex_dict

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


_OWN_SIGNS = "±×†"
"""Our tables use these, and pdflatex knows them."""

_USUAL = "αβγδεζηθικλμνξπρστυφχψωΓΔΘΛΞΠΣΦΨΩ≤≥≠≈∞→←↔"
"""Their commands need no package, so they get no fallback that would clutter the source."""

_UNUSABLE = "ɛΐϒ♭♮♯⊏⊐⟿"
"""Their commands in pylatexenc exist but fail: outside a formula, or without a package."""

_COMMANDS = re.compile(r"\\[A-Za-z]+")

_ENCODINGS = {
    "T1": re.compile(r"(?i)\\(k|dh|th|dj|ng|guil\w+|quote\w+base)\b"),
    "T2A": re.compile(r"(?i)\\cyr"),
}
"""Commands that work only in another font encoding than the default one."""


@functools.cache
def _latex_character(character: str) -> str:
    """Return LaTeX for a character beyond ASCII, which compiles whatever packages are loaded.

    Half of pylatexenc's commands need a package. Without it, or without any command, XeTeX and
    LuaTeX get the character itself, and pdflatex prints its code point.
    """
    if character in _OWN_SIGNS:
        return character
    code = get_builtin_uni2latex_dict().get(ord(character))
    fallback = rf"\ifdefined\Umathchar {character}\else[U+{ord(character):04X}]\fi"
    if code is None or character in _UNUSABLE:
        return f"{{{fallback}}}"
    if character in _USUAL:
        return code if code.endswith("}") else f"{code}{{}}"
    needed = [command for command in _COMMANDS.findall(code) if command != r"\ensuremath"]
    for encoding, commands in _ENCODINGS.items():
        if commands.match(code):
            code = rf"\fontencoding{{{encoding}}}\selectfont{code}"
    for command in dict.fromkeys(needed):
        code = rf"\ifdefined{command}{{{code}}}\else{fallback}\fi"
    return f"{{{code}}}"


def latex(text: str) -> str:
    """Return a text for LaTeX, such as a cell of a table."""
    text = unicodedata.normalize("NFC", _one_line(text)).translate(_LATEX)
    # Two hyphens would become a dash, and two apostrophes a quotation mark.
    text = re.sub(r"([-',])(?=\1)", r"\1{}", text)
    text = re.sub(r"[^\x00-\x7f]", lambda found: _latex_character(found[0]), text)
    # At the start of a row, these would be arguments of the \\ that ends the row before.
    return f"{{}}{text}" if text.lstrip().startswith(("[", "*")) else text


def latex_label(name: str) -> str:
    r"""Return a name for \label, in which nothing can be escaped."""
    return re.sub(r"[^A-Za-z0-9.:+]", "-", name)


def _one_line(text: str) -> str:
    return re.sub(r"[\x00-\x1f\x7f]", " ", text)
