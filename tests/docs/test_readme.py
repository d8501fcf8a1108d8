"""The README's programs run."""

import json
import re
import runpy

import h5py
import pytest
from support.docs.documents import ROOT, blocks
from support.launch import healmpi_mpi
from support.peer.launch.launched import neighbouring_ports, run_launcher

README = (ROOT / "README.md").read_text(encoding="utf-8")
READING, TRAINING = (block.text for block in blocks(README) if block.language == "python")


@pytest.mark.mpi
def test_the_claim_runs_under_mpirun_and_its_file_is_read_as_shown(here, capsys):
    runs = "equal-heal-none-s1", "equal-heal-churn-s1"
    done = healmpi_mpi("openmpi", 2, "suite", "claim", "-o", "out/claim", "--only", *runs, cwd=here)
    assert done.code == 0, done.err
    (here / "reading.py").write_text(READING)
    runpy.run_path("reading.py")
    assert 0.85 < float(capsys.readouterr().out) < 0.93  # a linear model's limit on MNIST
    with h5py.File("out/claim/equal-heal-churn-s1.h5") as file:
        assert file["cycles/messages_dropped"][:].any()
        assert file["ranks/communicators_created"][:].all()


def test_two_peers_learn_the_same_weights(tmp_path):
    assert "    healmpi launch --local-peers 2 train.py" in README
    (tmp_path / "train.py").write_text(TRAINING)
    words = "--listen", neighbouring_ports(), "--local-peers", "2", "train.py"
    done = run_launcher(tmp_path, *words)
    assert done.code == 0, done.err
    one, other = re.findall(r"\[\[.*?\]\]", done.out)
    assert one == other
    assert json.loads(one)[0] == pytest.approx([1, 0, 0, 0], abs=1e-3)
