"""`healmpi-report headline`: the headline of class C against the ranks, beside MPI_Allreduce."""

import math
from pathlib import Path

import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

from healmpi_analysis.cli import main
from healmpi_analysis.figures.headline import ALLREDUCE, HEAL, headline_picture, read_sizes
from healmpi_analysis.figures.picture import numbers_of
from support.results.results_sample import random_run, write_run

from healmpi.results import merge
from healmpi.results.schema import PHASES

FACTS = {"model_bytes": 10**8, "allreduce_s": 0.1, "peak_memory_bytes": 1}


def run_on(ranks: int, folder: Path, cycles: int = 25, **facts) -> Path:
    """Write a run in which each rank has a node, and a cycle takes 0.4 s."""
    rows = random_run(folder, counts=[1] * ranks, cycles=cycles)
    for of_rank in rows:
        for row in of_rank:
            row.seconds[:] = 0
            row.seconds[:, PHASES.index("messaging")] = 0.4
            row.trained[:] = True
            row.staleness[:] = 0
            row.is_hub[:] = True
    out = write_run(folder / f"{ranks}.h5", rows, rank_facts=FACTS | facts)
    return merge.merge(out, remove_parts=True)


def test_the_picture_has_the_speeds_computed_by_hand_and_gaps_with_reasons(tmp_path):
    run_on(2, tmp_path)
    run_on(3, tmp_path, cycles=5)
    run_on(4, tmp_path, core_wait_share=0.5)
    run_on(10, tmp_path)
    figure = headline_picture(read_sizes([tmp_path])).figure
    speeds = numbers_of(figure).pivot(index="x", columns="series", values="y")
    assert speeds.index.tolist() == [2, 3, 4, 10]
    # Each rank has a model of 0.1 GB. HEAL takes 0.4 s, and MPI_Allreduce 0.1 s.
    assert speeds[HEAL].tolist() == pytest.approx([0.5, math.nan, math.nan, 2.5], nan_ok=True)
    assert speeds[ALLREDUCE].tolist() == pytest.approx([2, math.nan, math.nan, 10], nan_ok=True)
    marks = {text.get_position()[0]: text.get_text() for text in figure.axes[0].texts}
    assert marks == {3: "missing: wide interval", 4: "missing: shared cores"}


def test_the_command_draws_a_picture_even_if_no_size_has_a_headline(tmp_path):
    run = run_on(2, tmp_path, cycles=5)
    assert main(["headline", str(run), "-o", str(tmp_path / "a.png")]) == 0
    assert (tmp_path / "a.png").read_bytes().startswith(b"\x89PNG")


def test_runs_that_do_not_belong_on_one_line_are_refused(tmp_path, capsys):
    (tmp_path / "other").mkdir()
    first = run_on(2, tmp_path, cycles=2)
    plain = merge.merge(write_run(tmp_path / "plain.h5", random_run(tmp_path)), remove_parts=True)
    others = {
        "one run of each size": run_on(2, tmp_path / "other", cycles=2),
        "the same model": run_on(3, tmp_path, cycles=2, model_bytes=8),
        "has no figures of class C": plain,
    }
    for reason, other in others.items():
        assert main(["headline", str(first), str(other), "-o", str(tmp_path / "a.png")]) == 2
        assert reason in capsys.readouterr().err
    assert not (tmp_path / "a.png").exists()
