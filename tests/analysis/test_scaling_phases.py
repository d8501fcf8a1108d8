"""The bars of strong and weak scaling add up to the time of a cycle, beside the ideal."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

from healmpi_analysis import timing
from healmpi_analysis.figures.catalogue import makers, styled
from healmpi_analysis.groups import by_ranks, group_records
from healmpi_analysis.records import read_record
from support.analysis.analysis_sample import write


def pictures_of(*paths):
    return styled(makers(group_records([read_record(path) for path in paths]))["time_scaling"])


def test_the_bars_equal_values_computed_by_hand(tmp_path):
    one, two = write(tmp_path / "1.h5", ranks=1), write(tmp_path / "2.h5", ranks=2)
    (picture,) = pictures_of(one, two)
    numbers = picture.frame.pivot(index=["panel", "series"], columns="x", values="y")
    # Each of 4 nodes trains for 100 ms, sends for 50 and records for 200; two wait for 10.
    parts = {"training": 400, "messages": 200, "waiting": 20, "the rest": 800, "ideal": 1420}
    for part, alone in parts.items():
        assert numbers.loc["ms per cycle", part].tolist() == pytest.approx([alone, alone / 2])
        assert numbers.loc["ms per cycle × ranks", part].tolist() == pytest.approx([alone, alone])
    tops = [bar.get_y() + bar.get_height() for bar in picture.figure.axes[0].containers[-1]]
    assert picture.name == "time_strong" and tops == pytest.approx([1420, 710])
    assert pictures_of(two) == []


@pytest.fixture(scope="module")
def weak_run(tmp_path_factory):
    """Return a function that makes a run with 4 nodes on each rank. steps: of all, in a cycle."""
    base = read_record(write(tmp_path_factory.mktemp("weak") / "a.h5"))

    def made(ranks: int, hubs: int, steps: int = 0):
        facts = replace(base.facts, path=Path(f"{ranks}-{hubs}.h5"), ranks=ranks, nodes=4 * ranks)
        config = base.config | {"run.nodes": 4 * ranks, "elevator.hub_count": hubs}
        series = base.series.assign(steps_trained=steps)
        return replace(base, facts=facts, config=config, series=series)

    return made


def test_studies_with_different_hubs_are_different_series(weak_run):
    runs = [weak_run(ranks, hubs) for ranks in (1, 2) for hubs in (1, 2)]
    series = dict(timing.series_of(by_ranks(group_records(runs)), "weak"))
    hubs = [[group.config["elevator.hub_count"] for group in groups] for groups in series.values()]
    assert sorted(hubs) == [[1, 1], [2, 2]]


@pytest.mark.parametrize(("steps", "warns"), [(16, True), (32, False)])
def test_weak_scaling_with_shrinking_work_gets_a_warning(weak_run, steps, warns):
    groups = group_records([weak_run(1, hubs=1, steps=16), weak_run(2, hubs=2, steps=steps)])
    assert any("Unequal work" in text for text in timing.warnings(groups)) == warns
