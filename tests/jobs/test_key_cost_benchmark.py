"""jobs/benchmarks/key_cost.py compares a round with a key for each member to one with a shared key."""

from key_cost import OWN, SHARED, Cost, row_of
from support.jobs.benchmark_scripts import run_script, tables


def test_costs_are_compared_within_each_repeat():
    repeats = [{SHARED: Cost(time, 4.0), OWN: Cost(2 * time, 1.0)} for time in (0.001, 0.005)]
    row = row_of(1000, OWN, repeats)
    assert [*row.values()] == ["1,000", OWN, "6.0", "2.000 [2.000, 2.000]", "0.250 [0.250, 0.250]"]


def test_a_short_run_measures_both_kinds_of_keys(tmp_path):
    (rows,) = tables(run_script(tmp_path, "key_cost.py --values 1000 --repeats 1 --seconds 0.2"))
    assert [row["key"] for row in rows] == ["one for each", "shared again"]
    assert all(float(row["processor"]) > 0 for row in rows)
