"""The README is short, its programs run, and its picture has the figures of the contest."""

import json
import runpy

import contest_times
import matplotlib.pyplot as plt
import pytest
from documents import ROOT, blocks
from launch import finish, python, start_forked
from peers import free_address
from PIL import Image

from healmpi.transport.tcp.key import write_key

README = (ROOT / "README.md").read_text(encoding="utf-8")
COMPARISON, TRAINING = (block.text for block in blocks(README) if block.language == "python")
GENERATED = ("commands.md", "reference.md", "reproduction.md")


def test_the_readme_and_the_written_pages_stay_short():
    assert len(README.split()) <= 800
    pages = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", *(ROOT / "docs").glob("*.md")]
    written = [page.read_text(encoding="utf-8") for page in pages if page.name not in GENERATED]
    assert sum(len(text.split()) for text in written) <= 45_000


def test_the_picture_has_the_times_of_the_contest():
    with Image.open(contest_times.PICTURE) as picture:
        shown = picture.info["Description"]
    assert shown == contest_times.description(), "run python docs/generators/contest_times.py"


@pytest.mark.slow
def test_the_comparison_plots_three_valid_runs(here):
    (here / "comparison.py").write_text(COMPARISON)
    runs = runpy.run_path("comparison.py", run_name="__main__")["runs"]
    plt.close("all")
    assert [run.valid for run in runs] == 3 * [True] and (here / "curves.png").exists()


@pytest.mark.slow
def test_two_peers_learn_the_same_weights(tmp_path):
    first, second = free_address(), free_address()
    (tmp_path / "train.py").write_text(TRAINING.replace("127.0.0.1:7460", first))
    write_key(tmp_path / "team.key")
    peers = [start_forked([python(), "train.py", listen], tmp_path) for listen in (second, first)]
    one, other = (finish(peer, 280) for peer in peers)
    assert (one.code, other.code) == (0, 0), one.err + other.err
    assert one.out == other.out
    assert json.loads(one.out)[0] == pytest.approx([1, 0, 0, 0], abs=1e-3)
