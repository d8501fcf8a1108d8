"""jobs/benchmarks/gain.py measures the share of ideal DDP's gain on parts of DDP's bandwidth."""

from __future__ import annotations

import runpy
from dataclasses import replace

import pytest
from gain_parts import picture
from gain_parts.comparisons import Point, compare
from gain_parts.settings import on_link, values_of, variants
from learners.runs import Results, Run
from learners.tables import Study
from support.jobs.benchmark_scripts import FOLDER, OUTCOME, needs_slow_links, run_script, tables

TEAM = Run("half-million", steps=300, step_s=0.1, processes=4)


def invented_loss(run: Run) -> float:
    best = {"alone": 3, "ideal": 2, "peer": 2.2, "peer-wait": 2.4, "powersgd": 2.6, "ddp": 5}
    loss = best.get(run.method, 2.9 if run.outer_momentum == 0.9 else 3.5)
    return loss + run.seed + abs(run.rate - 0.008)


@pytest.fixture
def points(tmp_path) -> list[Point]:
    results = Results(tmp_path / "results.jsonl")
    while True:
        points = compare(Study(results, seeds=2), TEAM, divisors=[128])
        if not results.missing:
            return points
        while results.missing:
            run = results.missing.pop()
            results.add(run, replace(OUTCOME, loss=invented_loss(run)))


def test_four_workers_with_ten_steps_a_second_need_480_mbit_for_a_million_values():
    rates = [on_link(TEAM, divisor).link_mbit for divisor in (1, 32)]
    millions = values_of(TEAM) / 1e6
    assert rates == pytest.approx([480 * millions, 15 * millions])


def test_powersgd_tries_the_highest_rank_that_fits_the_link():
    # A 32nd is 16,832 values. Vectors take 1,670, and the factors of the matrices 5,116 for a rank.
    run = on_link(replace(TEAM, method="powersgd"), 32)
    assert [variant.rank for variant in variants(run)] == [2, 1]
    for variant in variants(run):
        assert variant.link_mbit * variant.step_s == pytest.approx(1.5 * 538_630 / 1e6)


def test_each_method_gets_its_best_rate_and_settings(points):
    rows = [point.row() for point in points]
    assert {row["rate"] for row in rows} == {"0.008"}
    assert [row["gain, %"] for row in rows] == [
        f"{gain} [{gain}, {gain}]" for gain in (80, 60, 40, 10, -200)
    ]


def test_all_methods_have_the_same_steps_and_link(points):
    runs = [point.series.run for point in points]
    assert len({(run.steps, run.step_s, run.link_mbit) for run in runs}) == 1


def test_a_bar_that_is_cut_off_still_shows_its_figure(points):
    (axes,) = picture.draw(points).axes
    assert [bar.get_height() for bar in axes.patches] == pytest.approx([80, 60, 40, 10, -25])
    assert [text.get_text() for text in axes.texts] == ["80", "60", "40", "10", "-200"]


def test_all_installed_methods_train_and_a_second_call_repeats_no_run(tmp_path):
    needs_slow_links()
    command = "gain.py bandwidth --divisors 32 --seeds 1 --usual-rate --steps 8 --step-ms 10"
    (rows,) = tables(run_script(tmp_path, command))
    by_method = {row["method"].split(", rank")[0]: row for row in rows}
    assert by_method.keys() >= {"healmpi.Peer", "Peer, wait=True", "DDP with PowerSGD", "DDP"}
    ddp = by_method["DDP"]
    assert float(ddp["MB sent"]) / float(ddp["steps"]) >= 3.2  # 1.5 models in float32
    assert float(by_method["DDP with PowerSGD"]["MB sent"]) < 3.2
    assert (tmp_path / "out/gain.png").exists()

    results = (tmp_path / "out/gain.jsonl").read_text()
    assert tables(run_script(tmp_path, command)) == [rows]
    assert (tmp_path / "out/gain.jsonl").read_text() == results


def test_a_bad_argument_is_refused_with_a_sentence(monkeypatch, capsys):
    monkeypatch.setattr("sys.argv", ["gain.py", "bandwidth", "--divisors", "32", "0"])
    with pytest.raises(SystemExit, match="2"):
        runpy.run_path(str(FOLDER / "gain.py"), run_name="__main__")
    assert "--divisors = 0 is not allowed: expected 1 to 256" in capsys.readouterr().err
