"""The command `healmpi-report bench`: make a page from files of `healmpi bench`.

    reading.py: files -> cases per panel -> sentences.py, figure.py -> this module: the page

PAGE.html is self-contained. It has the verdict of each file, ratios between variants and files,
figures and all numbers. The folder PAGE next to it has the figures and numbers as files.
"""

from collections.abc import Sequence
from pathlib import Path

import pandas as pd

from healmpi_analysis import page, terminal
from healmpi_analysis.bench.figure import figures
from healmpi_analysis.bench.reading import KEY, Bench, applies, cases_of, read_all
from healmpi_analysis.bench.sentences import about, sentence
from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.figures.style import house_style
from healmpi_analysis.folder import Folder
from healmpi_analysis.formatting import DASH, Column, Table, binary, short
from healmpi_analysis.page import escape

TITLES = {
    "latency": "Latency of a message",
    "bandwidth": "Bandwidth, one way",
    "bidirectional": "Bandwidth, both ways",
    "sparse": "Sparse exchange: receivers do not know their senders",
    "communicator": "Communicators for changing groups",
    "average": "Averaging in a group",
    "healing": "After the death of a hub group: agreement, communicator, first average",
    "exchange": "Sending a model between ranks: with healmpi, and with plain MPI",
    "overlap": "Overlap of training and messages",
}
"""Headings of benchmarks; others are headed by their names."""

NOISY = 0.95
"""If a time is below this multiple of its bound, the bound is too high."""

TWO_FILES = (
    "Each colour is one file; all files are compared with the first. The ratios do not take the "
    "noise between runs into account; `healmpi bench compare` tests for significance."
)

_COLUMNS = [
    "file", *KEY, "unit", "figure", "low", "high", "p95", "p99", "least", "over", "bound", "samples", "warmup", "valid", "remark",
]  # fmt: skip


def make_page(paths: Sequence[Path], out: Path, *, title: str = "", quiet: bool = True) -> Path:
    """Write the page `out` (NAME.html), and the folder NAME with its figures and numbers.

    Raises AnalysisError if a file cannot be read, if there are no cases, or if `out` cannot be
    written.
    """
    folder = Folder(out.parent, f".{out.name}.healmpi-report", out.name)
    benches = read_all(paths)
    cases = cases_of(benches)
    if cases.empty:
        raise AnalysisError(
            f"{paths[0]} contains no cases; `healmpi bench` was stopped before the first one"
        )
    names = cases["benchmark"].unique().tolist()
    title = title or f"healmpi bench: {', '.join(bench.name for bench in benches)}"
    drawn = []
    folds = []
    with folder, house_style():
        for name in terminal.progress(names, "drawing", "benchmark", quiet=quiet):
            heading = TITLES.get(name, name)
            for picture in figures(name, heading, benches):
                files = picture.files()
                for ending, data in files.items():
                    folder.save(f"{out.stem}/{picture.name}.{ending}", data)
                drawn.append(page.picture(picture, f"{out.stem}/{picture.name}", files))
            table = case_table(name, heading, cases[cases["benchmark"] == name], len(benches) > 1)
            folds.append(page.fold(f"{heading}: {len(table.frame)} cases", page.table(table)))
        table = case_table("cases", "All cases of healmpi bench", cases, len(benches) > 1)
        for ending, text in table.files().items():
            folder.save(f"{out.stem}/cases.{ending}", text)
        parts = [
            _head(title, benches, names),
            page.section("figures", "Figures", page.pictures(drawn)),
            page.section("numbers", "All numbers", "".join([*folds, _properties(benches)])),
        ]
        folder.save(out.name, page.page(title, parts))
        folder.swap()
    return out


def _head(title: str, benches: Sequence[Bench], names: Sequence[str]) -> str:
    parts = [f"<h1>{escape(title)}</h1>"]
    for bench in benches:
        reasons = "; ".join(bench.reasons) or "the file contains no reason"
        verdict = "VALID" if bench.valid else f"INVALID: {reasons}"
        details = escape(about(bench))
        parts.append(page.answer(f"{bench.path.name}: {verdict}", details, is_bad=not bench.valid))
        # Show every warning, since problems of the machine affect all numbers.
        parts += [f'<p class="warn">{escape(line)}</p>' for line in bench.warnings]
    parts += [f"<p>{escape(text)}</p>" for name in names if (text := sentence(name, benches))]
    if len(benches) > 1:
        parts.append(f'<p class="note">{escape(TWO_FILES)}</p>')
    return f"<header>{''.join(parts)}</header>"


def case_table(name: str, title: str, cases: pd.DataFrame, files: bool) -> Table:
    """Return the table of these cases, valid or not. files: show the column `file`."""

    def median(row: dict) -> str:
        has_interval = row["low"] <= row["high"]
        interval = f" [{short(row['low'])}, {short(row['high'])}]" if has_interval else ""
        return f"{short(row['figure'])}{interval} {row['unit']}"

    def over(row: dict) -> str:
        return short(row["over"], 2) + (" (the bound is too high)" if row["over"] < NOISY else "")

    def valid(row: dict) -> str:
        return ("yes" if row["valid"] else "no") + (f": {row['remark']}" if row["remark"] else "")

    columns = (
        Column("file", lambda row: row["file"], numeric=False),
        Column("variant", lambda row: row["variant"], numeric=False),
        Column("bytes", lambda row: binary(row["bytes"]) if applies("bytes", row) else DASH),
        Column("ranks", lambda row: str(row["ranks"])),
        Column("messages", lambda row: str(row["degree"] or DASH)),
        Column("median", median),
        Column("p95", lambda row: short(row["p95"])),
        Column("p99", lambda row: short(row["p99"])),
        Column("bound", lambda row: short(row["least"])),
        Column("times the bound", over),
        Column("samples", lambda row: f"{row['samples']:,}"),
        Column("valid", valid, numeric=False),
    )
    note = (
        "Median with its 95 % interval. Times the bound: measured time divided by the lower "
        "bound's time, even where the table shows a rate."
    )
    return Table(name, title, note, cases[_COLUMNS], columns if files else columns[1:])


def _properties(benches: Sequence[Bench]) -> str:
    """Return all attributes of the files, folded."""
    names = dict.fromkeys(name for bench in benches for name in bench.facts)
    rows = [(name, *(bench.facts.get(name, DASH) for bench in benches)) for name in names]
    headers = ["", *(bench.path.name for bench in benches)]
    return page.fold("Properties of the files", page.grid(headers, rows))
