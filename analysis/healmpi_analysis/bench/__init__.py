"""The command `healmpi-report bench`: make a page from files of `healmpi bench`.

    reading.py: files -> cases per panel -> sentences.py, figure.py -> this module: the page

PAGE.html is self-contained. It has a summary of each file, one sentence per benchmark, figures and
all numbers. The folder PAGE next to it has the figures and numbers as files.

The page's ratios between files ignore noise; `healmpi bench compare` tests for significance.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from pathlib import Path

import pandas as pd

from healmpi_analysis import page, terminal
from healmpi_analysis.bench.figure import figures
from healmpi_analysis.bench.reading import FIELDS, KEY, Bench, applies, in_words, library, read_all
from healmpi_analysis.bench.sentences import NOISY, sentence
from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.figures.style import house_style
from healmpi_analysis.folder import Folder
from healmpi_analysis.formatting import DASH, Column, Table, binary, plural, short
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

SECTIONS = {"figures": "Figures", "numbers": "All numbers", "runs": "Measured files"}

MOST_REMARKS = 5

TWO_FILES = (
    "Each colour is one file; all files are compared with the first. The ratios do not take the "
    "noise between runs into account; `healmpi bench compare` tests for significance."
)


def make_page(paths: Sequence[Path], out: Path, *, title: str = "", quiet: bool = True) -> Path:
    """Write the page `out` (NAME.html), and the folder NAME with its figures and numbers.

    Raises AnalysisError if a file cannot be read, if there are no cases, or if `out` cannot be
    written.
    """
    folder = Folder(out.parent, f".{out.name}.healmpi-report", out.name)
    benches = read_all(paths)
    cases = pd.concat([one.cases.assign(file=one.name) for one in benches], ignore_index=True)
    if cases.empty:
        raise AnalysisError(
            f"{paths[0]} contains no cases; `healmpi bench` was stopped before the first one"
        )
    names = cases["benchmark"].unique().tolist()
    with folder:
        drawn = [
            _drawn(name, benches, folder, out.stem)
            for name in terminal.progress(names, "drawing", "benchmark", quiet=quiet)
        ]
        everything = case_table("cases", "All cases of healmpi bench", cases, len(benches) > 1)
        for ending, data in everything.files().items():
            folder.save(f"{out.stem}/cases.{ending}", data)
        heading = title or f"healmpi bench: {', '.join(one.name for one in benches)}"
        parts = [
            _head(heading, benches, names),
            page.section("figures", SECTIONS["figures"], page.pictures(drawn)),
            _numbers(names, cases, len(benches) > 1),
            _behind(benches),
        ]
        folder.save(out.name, page.page(heading, parts))
        folder.swap()
    return out


# The top of the page.


def _head(heading: str, benches: Sequence[Bench], names: Sequence[str]) -> str:
    links = "".join(f'<a href="#{target}">{text}</a>' for target, text in SECTIONS.items())
    files = "".join(map(_state, benches))
    # Show every warning, since problems of the machine affect all numbers.
    lines = [
        (f"{one.name}: " * (len(benches) > 1), line) for one in benches for line in one.warnings
    ]
    warnings = "".join(f'<p class="warn">{escape(name + line)}</p>' for name, line in lines)
    sentences = ""
    for name in names:
        # Link the benchmark's name at the beginning of the sentence to its figure.
        rest, shown = sentence(name, benches).removeprefix(name), escape(name)
        sentences += f'<p class="answer"><a href="#{shown}">{shown}</a>{escape(rest)}</p>'
    note = f'<p class="note">{escape(TWO_FILES)}</p>' if len(benches) > 1 else ""
    return (
        f"<header><h1>{escape(heading)}</h1>{files}{warnings}<nav>{links}</nav>"
        f"{sentences}{note}</header>"
    )


def _state(bench: Bench) -> str:
    """Return a summary of a file: its verdict, the machine and the invalid cases."""
    facts, cases = bench.facts, bench.cases
    reasons = "; ".join(bench.reasons) or "the file contains no reason"
    verdict = "VALID" if bench.valid else f"INVALID: {reasons}"
    ranks, hosts = in_words("ranks", facts["ranks"]), plural(facts["hosts"], "host")
    resolution, reading = (
        f"{short(1e9 * facts[name], 2)} ns" for name in ("clock_resolution_s", "clock_cost_s")
    )
    clock = f"clock resolution {resolution}, reading it takes {reading}"
    what = f"{len(cases)} cases of {cases['benchmark'].nunique()} benchmarks"
    bad = cases[~cases["valid"]]
    remarks = [
        f"{_case(row)}: {row['remark'] or 'not valid'}"
        for row in bad.head(MOST_REMARKS).to_dict("records")
    ]
    more = [f"and {len(bad) - MOST_REMARKS} more"] if len(bad) > MOST_REMARKS else []
    left_out = f"<br>Left out of figures and sentences: {escape('; '.join([*remarks, *more]))}."
    started = str(facts["started"])[:16].replace("T", " ")
    about = escape(
        f"{library(bench)}, {ranks} on {hosts}; {clock}; {what} in "
        f"{short(facts['duration_s'], 2)} s, started {started} UTC."
    )
    look = "good" if bench.valid else "bad"
    return (
        f'<p class="answer {look}"><strong>{escape(f"{bench.path.name}: {verdict}")}</strong><br>'
        f"{about}{_network(facts)}{left_out * bool(remarks)}</p>"
    )


def _network(facts: dict) -> str:
    """Return a line about the network, if it was measured."""
    if "network_between" not in facts:
        return ""
    latency, rate = (
        short(1e6 * facts["network_latency_s"]),
        short(facts["network_bytes_per_s"] / 1e6),
    )
    return "<br>" + escape(
        f"Network between {facts['network_between']}: latency {latency} us, rate {rate} MB/s. The "
        "bounds of cases between hosts are computed from these."
    )


def _case(row: dict) -> str:
    fields = [in_words(name, row[name]) for name in FIELDS if applies(name, row)]
    return " ".join([row["benchmark"], row["variant"], f"({', '.join(fields)})"])


# Figures and numbers.


def _drawn(name: str, benches: Sequence[Bench], folder: Folder, place: str) -> str:
    """Draw a benchmark, save the figures as files, and return their HTML."""
    title, drawn = TITLES.get(name, name), []
    with house_style():
        for one in figures(name, title, benches):
            files = one.files()
            for ending, data in files.items():
                folder.save(f"{place}/{one.name}.{ending}", data)
            drawn.append(page.picture(one, f"{place}/{one.name}", files))
    nothing = f"<h4>{escape(title)}</h4><p>There is no valid case to draw.</p>"
    return f'<div id="{escape(name)}">{"".join(drawn) or nothing}</div>'


def _numbers(names: Sequence[str], cases: pd.DataFrame, files: bool) -> str:
    """Return one folded table per benchmark."""
    body = ""
    for name in names:
        one = case_table(name, TITLES.get(name, name), cases[cases["benchmark"] == name], files)
        body += page.fold(f"{one.title}: {len(one.frame)} cases", page.table(one))
    return page.section("numbers", SECTIONS["numbers"], body)


_COLUMNS = [
    "file", *KEY, "unit", "figure", "low", "high", "p95", "p99", "least", "over", "bound", "samples", "warmup", "valid", "remark",
]  # fmt: skip


def case_table(name: str, title: str, cases: pd.DataFrame, files: bool) -> Table:
    """Return the table of these cases, valid or not. files: show the column `file`."""

    def valid(row: dict) -> str:
        return ("yes" if row["valid"] else "no") + (f": {row['remark']}" if row["remark"] else "")

    columns = (
        *((Column("file", lambda row: row["file"], numeric=False),) if files else ()),
        Column("variant", lambda row: row["variant"], numeric=False),
        Column("bytes", lambda row: binary(row["bytes"]) if applies("bytes", row) else DASH),
        Column("ranks", lambda row: str(row["ranks"])),
        Column("messages", lambda row: str(row["degree"] or DASH)),
        Column("median", _median),
        Column("p95", lambda row: short(row["p95"])),
        Column("p99", lambda row: short(row["p99"])),
        Column("bound", lambda row: short(row["least"])),
        Column("times the bound", _over),
        Column("samples", lambda row: f"{row['samples']:,}"),
        Column("valid", valid, numeric=False),
    )
    note = (
        "Median with its 95 % interval. Times the bound: measured time divided by the lower "
        "bound's time, even where the table shows a rate."
    )
    return Table(name, title, note, cases[_COLUMNS], columns)


def _over(row: dict) -> str:
    return short(row["over"], 2) + " (the bound is too high)" * (row["over"] < NOISY)


def _median(row: dict) -> str:
    interval = f" [{short(row['low'])}, {short(row['high'])}]"
    if math.isnan(row["low"]) or math.isnan(row["high"]):
        interval = ""
    return f"{short(row['figure'])}{interval} {row['unit']}"


# Properties of the files.


def _behind(benches: Sequence[Bench]) -> str:
    """Return all attributes of the files, folded."""
    facts = list(dict.fromkeys(name for one in benches for name in one.facts))
    rows = [(name, *(one.facts.get(name, "-") for one in benches)) for name in facts]
    table = page.grid(["", *(one.path.name for one in benches)], rows)
    note = '<p class="note">The folder next to this page has the figures and numbers as files.</p>'
    return page.section(
        "runs", SECTIONS["runs"], page.fold("Properties of the files", table) + note
    )
