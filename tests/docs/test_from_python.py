"""The code of docs/python.md runs, and docs/tutorial.ipynb does in a kernel of Jupyter."""

from __future__ import annotations

import re
import runpy
import shutil
import sys
import tempfile
from pathlib import Path

import nbformat
import pytest
import scipy.stats
from nbclient import NotebookClient
from support.docs.documents import ROOT, blocks
from traitlets.config import Config

BLOCKS = list(blocks((ROOT / "docs/python.md").read_text(encoding="utf-8")))
(RECIPE,) = (block for block in BLOCKS if "`race.py`" in block.before and block.language)


def test_the_code_of_the_page_runs(here, capsys):
    import matplotlib.pyplot as plt

    sys.path.insert(0, str(here))
    for block in BLOCKS:
        if block.language == "python" and block is not RECIPE:
            name = [*re.findall(r"`(\w+\.py)`", block.before), "block.py"][0]
            Path(name).write_text(block.text)
            runpy.run_path(name, run_name="__main__")
    del sys.modules["mine"]
    plt.close("all")
    assert capsys.readouterr().out.startswith("True 0.")
    assert {one.name for one in here.glob("*.png")} == {"curve.png", "compare.png"}


def test_the_recipe_races_a_rule_under_its_name(here, monkeypatch):
    import matplotlib.pyplot as plt

    shutil.copy(ROOT / "docs/examples/pull.py", here)
    Path("race.py").write_text(RECIPE.text)
    monkeypatch.syspath_prepend(here)
    monkeypatch.delitem(sys.modules, "pull", raising=False)
    with plt.rc_context():
        runs = runpy.run_path("race.py", run_name="__main__")["runs"]
    del sys.modules["pull"]
    (axes,) = plt.gcf().axes
    plt.close("all")

    names = ["Pull (ours)", "Gossip", "FedAvg", "HEAL+"]
    assert len(runs) == 20 and runs["valid"].all()
    assert "Pull" in runs["result"].iloc[0].options["rule.factory"]
    legend = [text.get_text() for text in axes.figure.legends[0].get_texts()]
    assert legend == [*names, "range of seeds"]
    for name, line in zip(names, axes.lines, strict=True):
        scores = runs["averaged_accuracy_mean"][runs["algorithm"] == name]
        low, high = scipy.stats.ttest_1samp(scores, 0).confidence_interval(0.95)
        (row,) = (row for row in Path("race.tex").read_text().splitlines() if row.startswith(name))
        assert f"{scores.mean():.3f} ± {(high - low) / 2:.3f}" in row
        assert line.get_xydata()[-1] == pytest.approx([120, scores.mean()])
    pdf = Path("race.pdf").read_bytes()
    assert pdf.startswith(b"%PDF") and b"/FontFile2" in pdf
    assert b"/Subtype /Image" not in pdf and b"/Type3" not in pdf


FURTHER = {
    "interrupt": """
import os, signal, sys, threading
from healmpi.algorithms.epidemic import Epidemic

class Interrupted(Epidemic):
    def begin(self, tick, cycle):
        os.kill(os.getpid(), signal.SIGINT)
        return super().begin(tick, cycle)

try:
    healmpi.Experiment({"run.algorithm": "epidemic"}, rule=Interrupted, train=train).run(progress=False)
except KeyboardInterrupt:
    print("interrupted", "mpi4py" in sys.modules)
""",
    "not the last line": "healed.plot()\npass",
    "no widgets": """
sys.modules["ipywidgets"] = None
healmpi.Experiment({"run.algorithm": "elevator", "run.cycles": 2}).run()
""",
}
"""Cells that the test adds to the tutorial."""

FROM_SRUN = {"PMIX_RANK": "1", "SLURM_STEP_NUM_TASKS": "2", "PMIX_SERVER_URI4": "inherited"}


def shown(cell, kind: str) -> list:
    return [one["data"][kind] for one in cell.get("outputs", ()) if kind in one.get("data", {})]


def printed(cell, stream: str) -> str:
    return "".join(one["text"] for one in cell.get("outputs", ()) if one.get("name") == stream)


def test_the_tutorial_runs_in_a_kernel(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    notebook = nbformat.read(ROOT / "docs/tutorial.ipynb", 4)
    tutorial = [cell for cell in notebook.cells if cell.cell_type == "code"]
    further = {name: nbformat.v4.new_code_cell(code) for name, code in FURTHER.items()}
    notebook.cells += further.values()
    for name, value in FROM_SRUN.items():
        monkeypatch.setenv(name, value)
    # The path of a socket must be short.
    with tempfile.TemporaryDirectory() as folder:
        config = Config({"KernelManager": {"transport": "ipc", "ip": f"{folder}/kernel"}})
        NotebookClient(notebook, config=config, timeout=280).execute()

    pictures = [len(shown(cell, "image/png")) for cell in tutorial]
    bars = [len(shown(cell, "application/vnd.jupyter.widget-view+json")) for cell in tutorial]
    assert pictures == [0, 0, 0, 1, 0, 1, 0, 0] and bars == [0, 0, 0, 3, 0, 2, 0, 0]
    assert re.fullmatch(
        r"<Result of heal\+: .* 0\.9\d*, VALID>", shown(tutorial[4], "text/plain")[0]
    )
    assert shown(tutorial[-1], "text/plain") == ["tensor([1, 0])"]
    assert not any(printed(cell, "stdout") for cell in tutorial)
    notes = "".join(printed(cell, "stderr") for cell in tutorial).splitlines()
    assert [line for line in notes if not line.startswith("Matplotlib is building")] == notes[-1:]
    assert notes[-1].startswith("healmpi: data: ")
    assert printed(further["interrupt"], "stdout") == "interrupted False\n"
    assert len(shown(further["not the last line"], "image/png")) == 1
    text_bar = printed(further["no widgets"], "stderr")
    assert "2/2" in text_bar and "Warning" not in text_bar
