"""The bars of strong and weak scaling add up to the time of a cycle, beside the ideal."""

from __future__ import annotations

import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

from analysis_sample import write
from healmpi_analysis.figures.catalogue import makers, styled
from healmpi_analysis.groups import group_records
from healmpi_analysis.records import read_record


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
