"""Summarize each benchmark in one sentence.

    times     the smallest case and its bound; then the size from which all cases are CLOSE to
              their bound or, if there is none, the largest case
    rates     the highest rate and its bound; then the size from which all cases reach half of it
    APART     for variants with different work: the middle case of each, and its bound
    others    other variants and files: median ratio of the times over common cases, and its range

Invalid cases do not count.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import pandas as pd

from healmpi_analysis.bench.reading import FIELDS, KEY, Bench, in_words, panels
from healmpi_analysis.formatting import binary, short

APART = ("healing", "overlap")
"""Benchmarks whose variants do different work, so that comparing their times makes no sense."""

MOST_RANGES = 2
"""The range of the ratios is shown only if at most this many other variants are compared."""

NOISY, NOISE = 0.95, ", better than its bound"
"""If a time is below this multiple of its bound, the bound is too high."""

CLOSE = 1.5
"""A time up to this multiple of the bound counts as close."""


def sentence(benchmark: str, benches: Sequence[Bench]) -> str:
    """Return the sentence about a benchmark.

    It describes the first file with valid cases; the others are compared with it. At least one file
    must have the benchmark.
    """
    found = [(one.name, one.sound[one.sound["benchmark"] == benchmark]) for one in benches]
    found = [(name, cases) for name, cases in found if len(cases)]
    if not found:
        return f"{benchmark}: no case is valid."
    name, cases = found[0]
    file = name if len(benches) > 1 else ""
    if benchmark in APART:
        parts, facts = list(_apart(cases)), [file]
    else:
        variant = cases["variant"].iloc[0]
        mine = cases[cases["variant"] == variant]
        line = max(panels(mine), key=lambda panel: len(panel.cases))
        is_rate = line.cases["unit"].iloc[0].endswith("/s")
        lead = (_rate if is_rate else _time)(line.across, line.cases)
        parts = [lead, *_variants(mine, cases, variant)]
        facts = [file, variant if cases["variant"].nunique() > 1 else "", line.title]
    about = f" ({', '.join(filter(None, facts))})" if any(facts) else ""
    return " ".join([f"{benchmark}{about}: {'; '.join(parts)}.", *_files(found)])


def _apart(cases: pd.DataFrame) -> Iterator[str]:
    """Describe each variant. Variants without a bound are parts of others and are skipped."""
    bounded = cases[cases["over"] > 0] if (cases["over"] > 0).any() else cases
    for variant, mine in bounded.groupby("variant", sort=False):
        middle = mine.sort_values(list(FIELDS)).iloc[len(mine) // 2]
        size = f" with {binary(middle['bytes'])}" if middle["bytes"] else ""
        yield f"{variant}{size} takes {short(middle['figure'])} {middle['unit']}{_least(middle)}"


def _least(case: pd.Series) -> str:
    if not case["over"] >= NOISY:
        return NOISE if case["over"] > 0 else ""
    return f", {short(case['over'], 2)} times the lower bound"


def _time(across: str, cases: pd.DataFrame) -> str:
    first, last = cases.iloc[0], cases.iloc[-1]
    text = _takes(across, first) + _least(first)
    if len(cases) == 1:
        return text
    close = _from(across, cases, cases["over"] <= CLOSE)
    if close is not None and close > first[across]:
        most = cases.loc[cases[across] >= close, "over"].max()
        return f"{text}; from {in_words(across, close)} on at most {short(max(1.0, most), 2)} times"
    return f"{text}; {_takes(across, last)}{_least(last).removesuffix(' the lower bound')}"


def _takes(across: str, case: pd.Series) -> str:
    verb = "takes" if case[across] == 1 else "take"
    return f"{in_words(across, case[across])} {verb} {short(case['figure'])} {case['unit']}"


def _rate(across: str, cases: pd.DataFrame) -> str:
    best = cases.loc[cases["figure"].idxmax()]
    text = f"at most {short(best['figure'])} {best['unit']}, with {in_words(across, best[across])}"
    if best["over"] > 0:
        text += f", {100 / best['over']:.0f} % of the maximum" if best["over"] >= NOISY else NOISE
    half = _from(across, cases, cases["figure"] >= best["figure"] / 2)
    if half is None or half == cases[across].min():
        return text
    return f"{text}; half of it or more from {in_words(across, half)} on"


def _from(across: str, cases: pd.DataFrame, holds: pd.Series) -> float | None:
    """Return the smallest value of `across` at and above which `holds` is always true, or None.

    cases: sorted by `across`.
    """
    broken = cases.loc[~holds, across]
    after = cases[across] if broken.empty else cases.loc[cases[across] > broken.max(), across]
    return None if after.empty else after.min()


def _variants(mine: pd.DataFrame, cases: pd.DataFrame, variant: str) -> Iterator[str]:
    others = [other for other in cases["variant"].unique() if other != variant]
    for other in others:
        if ratio := times_as_long(
            mine, cases[cases["variant"] == other], list(FIELDS), ranges=len(others) <= MOST_RANGES
        ):
            yield f"{other} takes {ratio}"


def _files(found: Sequence[tuple[str, pd.DataFrame]]) -> Iterator[str]:
    for name, cases in found[1:]:
        if ratio := times_as_long(found[0][1], cases, KEY):
            yield f"{name} takes {ratio}."


def times_as_long(
    base: pd.DataFrame, other: pd.DataFrame, key: list[str], *, ranges: bool = True
) -> str:
    """Compare times: '1.3 times as long (median of 24 cases, 0.9 to 2.2)'.

    Empty without common cases.

    key: columns that identify a case.
    """
    both = base.merge(other, on=key, suffixes=("", "_other"))
    ratios = (both["p50_s_other"] / both["p50_s"]).dropna()
    if ratios.empty:
        return ""
    middle, low, high = (short(value, 2) for value in (ratios.median(), ratios.min(), ratios.max()))
    return f"{middle} times as long" + (
        f" (median of {len(ratios)} cases, {low} to {high})" if ranges and low != high else ""
    )
