"""`healmpi-report healing` and `healing`: who was hub when, as a picture and in plain lines."""

from __future__ import annotations

import io
import re

import healmpi_analysis as analysis
import numpy as np
import pandas as pd
import pytest
from healmpi_analysis import source
from healmpi_analysis.cli import main
from healmpi_analysis.hubs import figure
from healmpi_analysis.hubs.story import story_of
from healmpi_analysis.records import read_record
from support.analysis.analysis_sample import CYCLES, NODES, config, tables, write
from support.runs.simulate import execute


def run_of(tmp_path, *rows: str, hub_count: int = 1):
    """Write and read a run. rows: a letter for each cycle of a node; H: hub, x: dead."""
    letters = np.array([list(row) for row in (*rows, *["." * CYCLES] * (NODES - len(rows)))]).T
    # A dead node keeps its opinion of itself.
    nodes = {"alive": (letters != "x").astype(np.int8), "is_hub": (letters != ".").astype(np.int8)}
    return read_record(write(tmp_path / "a.h5", hub_count=hub_count, **nodes))


# fmt: off
STORIES = [
    (["HHxxxx", "...HHH"], 1, "The only hub crashed in cycle 3, and another node took over within 1 cycle.",
     "Node 0 was the hub, and it crashed in cycle 3. Within 1 cycle, node 1 took over."),
    (["HHxxxx", "HHxxxx", "..HHHH", "..HHHH"], 2, "Both hubs crashed in cycle 3, and other nodes took over in the same cycle.",
     "Nodes 0 and 1 were the hubs, and both crashed in cycle 3. In the same cycle, nodes 2 and 3 took over."),
    (["HHxxxx"], 1, "The only hub crashed in cycle 3, and no node took over.",
     "Node 0 was the hub, and it crashed in cycle 3. No node took over: the rest of the run had no hub."),
    (["HHxxxx", "HHHHHH"], 2, "1 of the 2 hubs crashed in cycle 3, and no node took over.",
     "Nodes 0 and 1 were the hubs, and node 0 crashed in cycle 3. No node took over. At the end, node 1 was the hub."),
    (["HHxxxx", "HHHHHH"], 1, "1 of the 2 hubs crashed in cycle 3, and the others carried on.",
     "Nodes 0 and 1 were the hubs, and node 0 crashed in cycle 3. Node 1 carried on."),
    (["HHxxHH"], 1, "The only hub crashed in cycle 3, and it was back as a hub within 2 cycles.",
     "Node 0 was the hub, and it crashed in cycle 3. Within 2 cycles, node 0 was back as a hub."),
    (["HHxxxx", "..H.H.", "...H.H"], 1, "The only hub crashed in cycle 3, and the hubs had not settled again when the run ended.",
     "Node 0 was the hub, and it crashed in cycle 3. The hubs had not settled again when the run ended. At the end, node 2 was the hub."),
    (["Hxxxxx", ".HHHxx"], 1, "The only hub crashed in cycle 2, and another node took over in the same cycle.",
     "Node 0 was the hub, and it crashed in cycle 2. In the same cycle, node 1 took over. "
     "Hubs also crashed in 1 other cycle. At the end, there was no hub."),
    (["HHHHHH"], 1, "No hub crashed in this run.", "No hub crashed in this run. At the end, node 0 was the hub."),
    (["HHHHHH", "...HHH"], 1, "No hub crashed in this run.",
     "No hub crashed in this run. At the end, nodes 0 and 1 considered themselves hubs, instead of 1."),
    (["..xxxx"], 0, "No node was a hub in this run.", "No node was a hub in this run. 1 node crashed in cycle 3."),
]
# fmt: on


@pytest.mark.parametrize("rows, hub_count, answer, details", STORIES)
def test_the_story_says_what_the_tables_say(
    tmp_path, monkeypatch, rows, hub_count, answer, details
):
    run = run_of(tmp_path, *rows, hub_count=hub_count)
    for block_bytes in (source.BLOCK_BYTES, 1):  # the second reads one cycle at a time
        monkeypatch.setattr(source, "BLOCK_BYTES", block_bytes)
        story = story_of(run)
        assert (story.answer, " ".join(story.details[:-1])) == (answer, details)
    assert len(re.findall(r"\d+", answer)) <= 3


def test_the_picture_has_a_row_for_each_hub_and_marks_crashes_and_restarts(tmp_path):
    run = run_of(tmp_path, "...HHH", "......", "HHxx..", "H.....")
    rows = figure.rows_of(story_of(run))
    assert rows.nodes.tolist() == [2, 0, 3]
    letters = {figure.HUB: "H", figure.BRIEFLY: "h", figure.DEAD: "x", figure.LIVE: "."}
    assert ["".join(map(letters.get, row)) for row in rows.states] == ["HHxx..", "...HHH", "h....."]
    numbers = pd.read_csv(io.BytesIO(analysis.healing(run.path).picture.csv()))
    marks = numbers[numbers["series"].isin(["crashes", "restarts"])]
    assert marks[["series", "row", "x"]].to_numpy().tolist() == [
        ["crashes", "node 2", 3],
        ["restarts", "node 2", 5],
    ]
    assert numbers[numbers["series"] == "accuracy"]["y"].tolist() == pytest.approx(list(run.main))


def test_the_picture_shades_the_cycles_of_each_partition(tmp_path):
    options = ["run.nodes=8", "run.cycles=12", "data.dataset=synthetic"]
    spans = (3, 4), (10, 12)
    cuts = [f'{{kind="partition", cut="halves", cycle={a}, last_cycle={b}}}' for a, b in spans]
    path = execute([*options, f"faults.plan=[{', '.join(cuts)}]"], tmp_path / "a.h5")
    drawn = analysis.healing(path).picture.figure
    bands = [(band.get_x(), band.get_width()) for band in drawn.axes[1].patches]
    assert bands == [(2.5, 2), (9.5, 3)]
    assert "partition or loss" in [text.get_text() for text in drawn.legends[0].texts]


def test_many_hubs_share_a_row_and_many_cycles_a_column(tmp_path, monkeypatch):
    monkeypatch.setattr(figure, "MOST_ROWS", 2)
    monkeypatch.setattr(figure, "MOST_COLUMNS", 3)
    run = run_of(tmp_path, "H.....", "HHxxxx", "H.....", "..HHHH")
    rows = figure.rows_of(story_of(run))
    assert (rows.nodes.tolist(), rows.others, rows.states.shape) == ([1, 3], 2, (3, 3))
    assert rows.states[2].tolist() == [figure.BRIEFLY, figure.LIVE, figure.LIVE]
    caption = analysis.healing(run.path).picture.caption
    assert "share the last row" in caption and "2 cycles share a column" in caption


def test_an_absent_hub_has_not_crashed(tmp_path):
    (tmp_path / "away.csv").write_text("node,from,to\n0,2,4\n")
    options = ["run.algorithm=federated", "run.nodes=4", "run.cycles=8", "data.dataset=synthetic"]
    options += ["clock.kind=virtual", "clock.period_s=1", "faults.crash_nodes=[2]"]
    options += ["faults.crash_cycle=6", f"compute.availability={tmp_path / 'away.csv'}"]
    run = read_record(execute(options, tmp_path / "a.h5"))
    assert 0 in run.series["hubs"].tolist()
    assert story_of(run).details[:2] == (
        "No hub crashed in this run.",
        "1 node crashed in cycle 6.",
    )


def test_the_command_writes_one_picture_and_prints_plain_lines(tmp_path, capsys):
    unmeasured = np.full_like(tables()["accuracy"], np.nan)
    other = config(run__algorithm="$x^$")
    files = [
        write(tmp_path / "a.h5"),
        write(tmp_path / "b.h5", other, hubs=False, accuracy=unmeasured, verdict="INVALID"),
    ]
    out = tmp_path / "new" / "healing.png"
    assert main(["healing", *map(str, files), "-o", str(out), "-q"]) == 0
    assert capsys.readouterr().out.splitlines()[1:] == [
        "heal (4 nodes, 6 cycles):",
        "  Node 0 was the hub, and it crashed in cycle 3.",
        "  Within 1 cycle, node 1 took over.",
        "  Accuracy was 0.900 before the crash and 0.960 at the end.",
        "$x^$ (not VALID) (4 nodes, 6 cycles):",
        "  No node was a hub in this run.",
        "  1 node crashed in cycle 3.",
        f"picture: {out}",
    ]
    assert list(out.parent.iterdir()) == [out] and out.read_bytes().startswith(b"\x89PNG")


def test_the_command_refuses_other_formats_and_unreadable_files(tmp_path, capsys):
    (tmp_path / "empty.h5").write_bytes(b"")
    with pytest.raises(SystemExit, match="2"):
        main(["healing", str(tmp_path / "empty.h5"), "-o", "a.gif"])
    assert "must end with .png or .svg" in capsys.readouterr().err
    assert main(["healing", str(tmp_path / "empty.h5"), "-o", str(tmp_path / "a.png"), "-q"]) == 2
    assert "empty.h5" in capsys.readouterr().err and not (tmp_path / "a.png").exists()
