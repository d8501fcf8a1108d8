"""`Config.resolve` opens no data, unless each owner gets a node."""

from __future__ import annotations

import json
import subprocess
import sys

import numpy as np
import pytest

from healmpi.config.configuration import Config
from healmpi.settings import UsageError

OWN_DATA = """
from pathlib import Path
from healmpi.datasets.data import Data

class Own(Data):
    def files(self):
        return (Path("own.bin"),)

    def load(self, seed):
        raise OSError(Path("own.bin").read_text())
"""

# An audit hook cannot be removed, so it gets a process of its own.
WATCHER = """
import contextlib, json, os, sys
from healmpi.config.configuration import Config
from healmpi.settings import UsageError

opened, found = set(), {}
sys.addaudithook(lambda event, given: event == "open" and opened.add(os.path.basename(str(given[0]))))
for name, options in json.loads(sys.argv[1]).items():
    opened.clear()
    Config.load(None, [*options, "run.nodes=3"]).resolve()
    found[name] = [sorted(opened)]
    with contextlib.suppress(UsageError, OSError):
        Config.load(None, options).resolve().identity()
    found[name].append(sorted(opened))
print(json.dumps(found))
"""

NATURAL = "data.partition=natural"
CSV = ["data.file=a.csv", "data.owner=site", NATURAL]
READERS = {
    "a.csv": CSV,
    "a.npz": ["data.file=a.npz", "data.owner=site", NATURAL],
    "a.txt": ["data.folder=texts", NATURAL],
    "spambase.csv.gz": ["data.dataset=spambase", NATURAL],
    "own.bin": ["data.factory=own_data.py:Own", NATURAL],
    "b.csv": ["data.file=b.csv"],
    "start.pt": ["model.start=start.pt"],
}
"""Files, and options with which a run reads them."""


@pytest.fixture
def folder(tmp_path, monkeypatch):
    rows = [f"{'ABC'[at % 3]},{at}.5,{'xy'[at % 2]}" for at in range(60)]
    for name in ("a.csv", "b.csv"):
        (tmp_path / name).write_text("\n".join(["site,size,label", *rows]))
    at = np.arange(60)
    np.savez(tmp_path / "a.npz", x=at[:, None] / 2, y=at % 2, site=at % 3)
    (tmp_path / "texts").mkdir()
    for name in ("texts/a.txt", "texts/b.txt", "own.bin", "start.pt"):
        (tmp_path / name).write_text("some words " * 200)
    (tmp_path / "own_data.py").write_text(OWN_DATA)
    monkeypatch.chdir(tmp_path)
    return tmp_path


def test_files_are_opened_after_resolving_and_not_by_it(folder):
    command = [sys.executable, "-c", WATCHER, json.dumps(READERS)]
    found = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    assert [name for name in READERS if name in found[name][0]] == []
    assert [name for name in READERS if name in found[name][1]] == [*READERS]


def test_each_owner_gets_a_node_unless_their_number_is_set(folder):
    assert Config.load(None, CSV).resolve() == Config.load(None, [*CSV, "run.nodes=3"]).resolve()


def test_what_depends_on_the_owners_is_refused_when_they_are_counted(folder):
    with pytest.raises(UsageError, match=r"run\.nodes = 3 .*this job has 4 ranks"):
        Config.load(None, CSV).resolve(ranks=4)
