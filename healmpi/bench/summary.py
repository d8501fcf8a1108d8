"""The results of `healmpi bench`: one row per case, as a file, tables and figures of merit.

Bounds use the fastest tenth of their samples. With more ranks than cores they can be too high, since
MPI's own barriers wait for a core. A median of fewer than 6 rounds has no interval.
"""

import itertools
import math
from collections import Counter
from collections.abc import Sequence
from typing import Any, NamedTuple, get_type_hints

import numpy as np

from healmpi.bench import network, statistics
from healmpi.bench.benchmarks import BENCHMARKS
from healmpi.bench.case import COUNTS, UNKNOWN, Bound, Case, Key
from healmpi.bench.measuring import CaseRecord, RoundSamples, network_of
from healmpi.results.bench_file import BenchFile

FAST_SHARE = 0.1
"""Bounds use this quantile of the samples, because slower samples are likely to be disturbed."""

NOT_PRECISE = "time ran out before the confidence interval was narrow enough"

CLEARLY_BELOW, BELOW = 0.95, "faster than its bound"
"""A median below this multiple of its bound gets a remark."""


class CaseRow(NamedTuple):
    """Results of a case; docs/bench.md describes the columns."""

    benchmark: str
    variant: str
    bytes: int
    ranks: int
    degree: int
    unit: str
    figure: float
    p50_s: float
    p95_s: float
    p99_s: float
    low_s: float
    high_s: float
    bound_s: float
    bound: str
    samples: int
    warmup: int
    valid: bool
    remark: str

    @property
    def key(self) -> Key:
        """Identifies the case."""
        return Key(self.benchmark, self.variant, self.bytes, self.ranks, self.degree)

    @property
    def is_below_bound(self) -> bool:
        """Whether the median is clearly shorter than the bound, which is therefore wrong."""
        return self.p50_s < CLEARLY_BELOW * self.bound_s

    def in_unit(self, seconds: float) -> float:
        """Convert a time in seconds to the unit of this row."""
        return self.figure * (seconds / self.p50_s if self.unit == "us" else self.p50_s / seconds)


def rows(records: Sequence[CaseRecord], hosts: Sequence[int]) -> list[CaseRow]:
    """Return a row for each reported case, sorted by benchmark.

    hosts: for each rank, the index of its machine
    """
    known = {
        one.case.key: float(np.quantile(np.concatenate(one.rounds), FAST_SHARE))
        for one in records
        if one.rounds
    }

    def least(case: Case) -> float:
        seconds = known.get(case.key, math.nan)
        return max(seconds - least(case.overhead), 0.0) if case.overhead else seconds

    def bound(case: Case) -> Bound:
        traffic = case.crossing(hosts)
        if traffic is None:
            return case.bound(least)
        return Bound(between.seconds(traffic) / case.parts, network.BOUND)

    between = network_of(records, hosts)
    return [_row(one, bound(one.case)) for one in ordered(records)]


def ordered(records: Sequence[CaseRecord]) -> list[CaseRecord]:
    """Return the reported cases that were not left out, sorted by benchmark."""
    reported = [one for one in records if one.case.reported and not one.left_out]
    names = [one.case.benchmark for one in reported]
    return sorted(reported, key=lambda one: names.index(one.case.benchmark))


def _row(record: CaseRecord, bound: Bound) -> CaseRow:
    case, samples = record.case, np.concatenate([*record.rounds, np.empty(0)])
    bound = bound if bound.seconds > 0 else UNKNOWN
    remark = record.wrong or ("" if record.is_precise else NOT_PRECISE)
    if len(samples):
        p50, p95, p99 = np.quantile(samples, (0.5, 0.95, 0.99)).tolist()
        # Samples of one round are correlated, so the interval is computed from the medians of the
        # rounds.
        low, high = statistics.interval(record.medians)
        if math.isnan(low):
            low, high = float(samples.min()), float(samples.max())
            remark = record.wrong or statistics.NO_INTERVAL
        low, high = min(low, p50), max(high, p50)
    else:
        p50 = p95 = p99 = low = high = math.nan
        remark = record.wrong or "it was not measured"
    valid = bool(len(samples)) and not record.wrong
    times = case.figure(p50), p50, p95, p99, low, high
    row = CaseRow(*case.key, case.unit, *times, *bound, len(samples), record.warmup, valid, remark)
    return row._replace(remark="; ".join(filter(None, [remark, BELOW * row.is_below_bound])))


def network_facts(
    records: Sequence[CaseRecord], hosts: Sequence[int], names: Sequence[str]
) -> dict[str, Any]:
    """Return the root attributes that describe the network; none if it was not measured.

    hosts, names: for each rank, the index and the name of its machine
    """
    found = network_of(records, hosts)
    if math.isnan(found.bytes_per_s):
        return {}
    return {
        "network_between": f"{names[0]} and {names[network.far_rank(hosts)]}",
        "network_latency_s": found.latency_s,
        "network_bytes_per_s": found.bytes_per_s,
    }


def as_file(
    found: Sequence[CaseRow],
    records: Sequence[CaseRecord],
    log: Sequence[RoundSamples],
    facts: dict,
) -> BenchFile:
    """Return the content of the results file.

    - log: all valid samples, from Measurement.log
    - facts: root attributes of the file
    """
    kinds = get_type_hints(CaseRow) | {"ranks": np.int32, "degree": np.int32}
    cases = {name: np.array([getattr(row, name) for row in found], kinds[name]) for name in kinds}
    row_of = {id(one): place for place, one in enumerate(ordered(records))}
    kept = [
        one._replace(case=row_of[id(record)])
        for one in log
        if id(record := records[one.case]) in row_of
    ]
    lengths = [len(one.seconds) for one in kept]
    samples = {
        "seconds": np.concatenate([np.empty(0), *(one.seconds for one in kept)]),
        "case": np.repeat(np.array([one.case for one in kept], np.int32), lengths),
        "round": np.repeat(np.array([one.round for one in kept], np.int32), lengths),
        "core_lost": np.concatenate([np.empty(0, bool), *(one.lost for one in kept)]),
    }
    return BenchFile(facts, cases, samples)


# Text.

LETTERS = {"bytes": "B", "ranks": "r", "degree": "m"}
"""Units in the name of a figure of merit."""

LEGEND = """+-: half the width of the median's 95 % interval. p95, p99: 95 and 99 % of the
samples were not slower. bound: lower bound from measurements in the same run.
ratio: measured time divided by the bound. See docs/bench.md"""


def table(rows: Sequence[CaseRow]) -> str:
    """Format all rows, one table per benchmark."""
    parts = []
    for name, group in itertools.groupby(rows, key=lambda row: row.benchmark):
        members = list(group)
        parts.append("\n".join([f"{name}: {BENCHMARKS[name]}", *_lines(members)]))
    return "\n\n".join([*parts, LEGEND])


def _lines(rows: Sequence[CaseRow]) -> list[str]:
    counts = [name for name in COUNTS if any(name in row.key.counts() for row in rows)]
    titles = [COUNTS[name] for name in counts]
    cells = [["", *titles, rows[0].unit, "+-", "p95", "p99", "bound", "ratio", ""]]
    for row in rows:
        known = [str(row.key.counts().get(name, "-")) for name in counts]
        seconds = row.p50_s, row.p95_s, row.p99_s, row.bound_s
        median, *others = (_number(row.in_unit(one)) for one in seconds)
        has_interval = statistics.NO_INTERVAL not in row.remark
        half = (row.high_s - row.low_s) / 2 / row.p50_s if has_interval else math.nan
        spread = ">100%" if half > 1 else _known(half, "{:.0%}")
        ratio = _known(row.p50_s / row.bound_s, "{:.1f}")
        mark = BELOW * row.is_below_bound if row.valid else "INVALID"
        cells.append([row.variant, *known, median, spread, *others, ratio, mark])
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    return [
        f"  {first:{widths[0]}}  "
        + "  ".join(map(str.rjust, others, widths[1:], strict=True)).rstrip()
        for first, *others in cells
    ]


def about_network(facts: dict[str, Any]) -> str:
    """Describe the network. facts: from `network_facts`."""
    latency, rate = 1e6 * facts["network_latency_s"], facts["network_bytes_per_s"] / 1e6
    return (
        f"network between {facts['network_between']}: latency {_number(latency)} us, rate "
        f"{_number(rate)} MB/s\nbound between machines: trips x latency + bytes / rate"
    )


def reasons(rows: Sequence[CaseRow], records: Sequence[CaseRecord]) -> list[str]:
    """Return why a measurement that has ended by itself is not valid; nothing if it is valid."""
    found = [f"{row.key}: {row.remark}" for row in rows if not row.valid]
    found += [
        f"{one.case.key}: {one.wrong}" for one in records if one.wrong and not one.case.reported
    ]
    return found if found or rows else ["no case would end within --time or --timeout"]


def warnings(rows: Sequence[CaseRow], records: Sequence[CaseRecord]) -> list[str]:
    """Return warnings about cases that were left out, or were clearly faster than their bounds."""
    found = []
    left_out = [one.case.benchmark for one in records if one.case.reported and one.left_out]
    # After a damaged probe nothing is known about the network, and all cases are left out.
    if left_out and not any(one.wrong for one in records if not one.case.reported):
        counts = ", ".join(f"{count} of {name}" for name, count in Counter(left_out).items())
        found.append(
            f"{len(left_out)} of {len(left_out) + len(rows)} cases were left out, because they "
            f"would not end within --time or --timeout ({counts}); allow more time, or choose "
            "fewer benchmarks or smaller --sizes"
        )
    if below := [row for row in rows if row.is_below_bound]:
        worst = min(below, key=lambda row: row.p50_s / row.bound_s)
        shaper = ", or a traffic shaper lets short messages exceed the rate"
        found.append(
            f"the bound is too high in {len(below)} of {len(rows)} cases, most of all for "
            f"{worst.key}: the measurements for the bound were disturbed or too few"
            + shaper
            * (worst.bound == network.BOUND)
        )
    return found


def _known(value: float, form: str) -> str:
    return "-" if math.isnan(value) else form.format(value)


def _number(value: float) -> str:
    """Format with three significant digits; large values keep all digits before the point."""
    if math.isnan(value):
        return "-"
    return f"{value:.0f}" if value >= 100 else f"{value:.3g}" if value >= 0.01 else f"{value:.1g}"


def figures(rows: Sequence[CaseRow], facts: dict[str, Any]) -> list[str]:
    """Return the figures of merit: the number of cases, one line per case, and the network.

    facts: from `network_facts`
    """
    lines = [
        f"FOM cases {len(rows)} case",
        f"FOM valid_cases {sum(row.valid for row in rows)} case",
    ]
    for row in rows:
        if not math.isnan(row.figure):
            counts = [f"{count}{LETTERS[name]}" for name, count in row.key.counts().items()]
            name = "_".join([row.benchmark, *row.variant.replace(",", "").split(), *counts])
            lines.append(f"FOM {name} {row.figure:.6g} {row.unit}")
    if facts:
        lines.append(f"FOM network_latency {1e6 * facts['network_latency_s']:.6g} us")
        lines.append(f"FOM network_rate {facts['network_bytes_per_s'] / 1e6:.6g} MB/s")
    return lines
