"""Say what no table of a benchmark shows: the machine, and the ratios between variants and files."""

from collections.abc import Sequence

import pandas as pd

from healmpi_analysis.bench.reading import FIELDS, KEY, Bench, cases_of, library
from healmpi_analysis.formatting import plural, short

APART = ("healing", "overlap")
"""Benchmarks whose variants do different work, so that comparing their times makes no sense."""


def about(bench: Bench) -> str:
    """Describe the machine, the clock, the network if it was measured, and the cases."""
    facts = bench.facts
    text = (
        f"{library(bench)}, {plural(facts['ranks'], 'rank')} on {plural(facts['hosts'], 'host')}; "
        f"clock resolution {short(1e9 * facts['clock_resolution_s'], 2)} ns, reading it takes "
        f"{short(1e9 * facts['clock_cost_s'], 2)} ns; {plural(len(bench.cases), 'case')} in "
        f"{short(facts['duration_s'], 2)} s."
    )
    if "network_between" in facts:
        latency = short(1e6 * facts["network_latency_s"])
        rate = short(facts["network_bytes_per_s"] / 1e6)
        text += (
            f" Network between {facts['network_between']}: latency {latency} us, rate {rate} MB/s."
        )
    if invalid := int((~bench.cases["valid"]).sum()):
        text += f" Left out of figures and ratios: {plural(invalid, 'invalid case')}."
    return text


def sentence(benchmark: str, benches: Sequence[Bench]) -> str:
    """Compare variants with the first variant, and files with the first file; '' without others."""
    cases = cases_of(benches).query("valid and benchmark == @benchmark")
    if cases.empty:
        return f"{benchmark}: no case is valid."
    of_first_file = cases[cases["file"] == cases["file"].iloc[0]]
    ratios = [] if benchmark in APART else _ratios(of_first_file, "variant", FIELDS)
    ratios += _ratios(cases, "file", KEY)
    return f"{benchmark}: {'; '.join(ratios)}." if ratios else ""


def _ratios(cases: pd.DataFrame, column: str, key: Sequence[str]) -> list[str]:
    """Compare the times for each value of a column with those for the first. key: of a case."""
    (first, base), *others = cases.groupby(column, sort=False)
    texts = []
    for name, other in others:
        both = base.merge(other, on=list(key), suffixes=("", "_other"))
        ratios = (both["p50_s_other"] / both["p50_s"]).dropna()
        if len(ratios):
            middle, low, high = (short(value, 2) for value in ratios.quantile([0.5, 0, 1]))
            span = f" (median of {len(ratios)} cases, {low} to {high})" if low != high else ""
            texts.append(f"{name} takes {middle} times as long as {first}{span}")
    return texts
