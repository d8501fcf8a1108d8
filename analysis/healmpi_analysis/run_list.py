"""The last section of a report: which runs it has, with their verdicts, options and provenance."""

import datetime
from collections.abc import Iterable, Sequence
from pathlib import Path

from healmpi_analysis import __version__, formatting, page
from healmpi_analysis.groups import Group, differences, name_of
from healmpi_analysis.records import Reading, Record, by
from healmpi_analysis.results.class_claim import Claim, statement

HEADING = "Runs in this report"

MOST_VALUES, MOST_ROWS = 6, 40
"""Longer lists are cut."""


def problems(reading: Reading, used: Sequence[Record]) -> str:
    """Return a warning about invalid runs, dead or silent ranks and unreadable files, or ''."""
    used_paths = {record.path for record in used}
    bad = [record for record in reading.records if not record.valid]

    def fate(record: Record) -> str:
        what = "have diverged" if record.has_diverged else "are not VALID"
        where = "included in" if record.path in used_paths else "left out of"
        return f"{what} and are {where} figures and tables"

    total = len(reading.records)
    found = [f"{len(runs)} of {total} runs {text}" for text, runs in by(bad, fate).items()]
    if hit := sum(bool(record.incidents) for record in reading.records):
        grouped = "the figures group runs only by their planned faults"
        found.append(f"in {formatting.plural(hit, 'run')} a rank died or was silent ({grouped})")
    if reading.refused:
        found.append(f"{formatting.plural(len(reading.refused), 'file')} cannot be read")
    text = formatting.capitalized("; ".join(found))
    return f'<p class="warn">{text}: <a href="#runs">see the reasons</a>.</p>' if found else ""


def class_statements(records: Sequence[Record]) -> list[str]:
    """Return a sentence for each benchmark class among the runs: whether they are that class."""
    of_class: dict[tuple[str, int], list[Claim]] = {}
    for record in records:
        if claim := record.claim:
            of_class.setdefault((claim.name, claim.revision), []).append(claim)
    sentences = []
    for claims in of_class.values():
        subject = (
            "This is"
            if len(claims) == len(records)
            else f"{len(claims)} of the {len(records)} runs:"
        )
        sentences.append(f"{subject} {statement(claims)}.")
    return sentences


def section(reading: Reading, groups: Sequence[Group], table: formatting.Table) -> str:
    """Return the section. table: that of the runs."""
    every = page.fold(f"All {len(reading.records)} runs", page.table(table))
    body = _verdicts(reading) + _options(groups) + _provenance(reading.records) + every
    return page.section("runs", HEADING, body)


def _verdicts(reading: Reading) -> str:
    records = reading.records
    bad = [record for record in records if not record.valid]
    body = []
    if not bad and not reading.refused:
        body.append(f"<p>All {len(records)} runs are VALID: complete and consistent.</p>")
    reasons = [(one.path, one.facts.verdict, "; ".join(one.facts.reasons) or "-") for one in bad]
    incidents = [(one.path, text) for one in records for text in one.incidents]
    breaches = [
        (one.path, statement([one.claim])) for one in records if one.claim and one.claim.breaches
    ]
    foreign = [(path,) for path in reading.foreign]
    for rows, what, headers in (
        (reasons, "Runs that are not VALID", ["run", "verdict", "reason"]),
        (breaches, "Runs that break the rules of their class", ["run", "statement"]),
        (incidents, "Ranks that died or were silent", ["run", "what happened"]),
        (reading.refused, "Files that cannot be read", ["file", "reason"]),
        (reading.copies, "Copies of runs that are already counted", ["file", "copy of"]),
        (foreign, "HDF5 files that are not healmpi results", ["file"]),
    ):
        if rows:
            body += [f"<p>{what}: {len(rows)}.</p>", _list(headers, rows)]
    return "".join(body)


def _list(headers: Sequence[str], rows: Sequence[tuple[Path | str, ...]]) -> str:
    """Return a table with a limited number of rows."""
    shown = list(rows[:MOST_ROWS])
    if len(rows) > MOST_ROWS:
        shown.append((f"and {len(rows) - MOST_ROWS} more", *[""] * (len(headers) - 1)))
    return page.grid(headers, shown)


def _options(groups: Sequence[Group]) -> str:
    """List the groups and the options that were varied.

    Options that depend on the algorithm, or are the same in all groups, are folded.
    """
    configs = [group.config for group in groups]
    of_one = by(groups, lambda group: name_of(group.runs[0]))
    by_algorithm = {name: [group.config for group in mine] for name, mine in of_one.items()}
    varied = {name for alike in by_algorithm.values() for name in differences(alike)}
    differing = differences(configs)
    columns = [name for name in differing if name in varied]
    rows = []
    for group in groups:
        seeds, config = [run.seed for run in group.runs], group.config
        if config.get("faults.plan", "[]") != "[]":
            config = config | {"faults.plan": group.runs[0].scenario}
        options = [_plain(config.get(name)) for name in columns]
        rows.append((group.label, len(group.runs), _values(seeds), _values(group.ranks), *options))
    of_algorithms = [
        (name, *(_plain(alike[0].get(name)) for alike in by_algorithm.values()))
        for name in differing
        if name not in varied
    ]
    same = [
        (name, _plain(configs[0].get(name)))
        for name in (configs[0] if configs else {})
        if name not in differing
    ]
    body = (
        "<p>Runs that differ only in seed and number of ranks form a group. The last columns are "
        "the options that were varied.</p>"
    ) + page.grid(["group", "runs", "seeds", "ranks", *columns], rows)
    if of_algorithms:
        body += page.fold(
            f"{len(of_algorithms)} options that depend only on the algorithm",
            page.grid(["option", *by_algorithm], of_algorithms),
        )
    title = f"{len(same)} options that are the same in all groups"
    return page.fold("What was run", body + page.fold(title, page.grid(["option", "value"], same)))


def _plain(value: object) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    return "-" if value is None or value == "" else str(value)


def _values(values: Iterable) -> str:
    found = list(dict.fromkeys(_plain(value) for value in values))
    more = f" and {len(found) - MOST_VALUES} more" if len(found) > MOST_VALUES else ""
    return ", ".join(found[:MOST_VALUES]) + more


def _provenance(records: Sequence[Record]) -> str:
    known = [record.facts.provenance for record in records]
    names = dict.fromkeys(name for one in known for name in one if name != "seed")
    rows = [(name, _values(one.get(name) for one in known)) for name in names]
    hosts = {str(one) for record in records for one in record.rank_table.get("host", ()) if one}
    rows.append(("hosts", _values(sorted(hosts))))
    made = datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds")
    about = (
        f"<p>Where and with which software the runs were made. This page was made {made} by "
        f"healmpi-report {__version__}.</p>"
    )
    return page.fold("Provenance", about + page.grid(["property", "values"], rows))
