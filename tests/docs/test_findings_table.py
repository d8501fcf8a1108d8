"""docs/findings/table.py summarizes figures of merit over the seeds."""

import runpy

import h5py
import pytest
from support.analysis.analysis_sample import write
from support.docs.documents import ROOT


@pytest.fixture
def table(monkeypatch):
    def run(*words) -> None:
        monkeypatch.setattr("sys.argv", ["table.py", *map(str, words)])
        runpy.run_path(str(ROOT / "docs/findings/table.py"), run_name="__main__")

    return run


def write_run(path, cycles_to_goal: float | None, verdict: str = "VALID") -> None:
    with h5py.File(write(path, verdict=verdict), "r+") as file:
        summary = file["summary"]
        summary.pop("cycles_to_0.85", None)
        if cycles_to_goal is not None:
            summary["cycles_to_0.85"] = cycles_to_goal
            summary["cycles_to_0.85"].attrs["unit"] = "cycle"


def test_only_valid_runs_with_the_figure_are_summarized(table, tmp_path, capsys):
    for seed, cycles in {1: 2.0, 2: 3.0, 3: None, 10: 10.0}.items():
        write_run(tmp_path / f"heal-s{seed}.h5", cycles)
    write_run(tmp_path / "heal-s4.h5", 100.0, verdict="INVALID")
    write_run(tmp_path / "ring-s5-none-s1.h5", 7.0)
    write_run(tmp_path / "sgp-s1.h5", None)
    table(tmp_path, "cycles_to_0.85")
    assert capsys.readouterr().out.splitlines() == [
        "| cycles_to_0.85 | runs | mean | median | range |",
        "|---|---|---|---|---|",
        "| heal | 3 of 5 | 5 (s.d. 4.4) | 3 | 2 to 10 |",
        "| ring-s5-none | 1 of 1 | 7 | 7 | 7 to 7 |",
        "| sgp | 0 of 1 | - | - | - |",
        "",
    ]


def test_an_empty_folder_and_a_damaged_file_are_named(table, tmp_path):
    with pytest.raises(SystemExit, match="has no results files"):
        table(tmp_path, "accuracy_mean")
    (tmp_path / "heal-s1.h5").write_text("no HDF5")
    with pytest.raises(SystemExit, match=r"heal-s1\.h5"):
        table(tmp_path, "accuracy_mean")
