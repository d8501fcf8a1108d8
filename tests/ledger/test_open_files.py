"""A ledger keeps its files open within the limit of the process, and writes the same bytes."""

from __future__ import annotations

import contextlib
import os
import resource
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest
from support.ledger.ledger_runs import complaints
from support.runs.drawn import TINY
from support.runs.simulate import until

from healmpi.config.configuration import Config
from healmpi.job.ranks import Ranks
from healmpi.ledger.folder import LedgerFolder
from healmpi.ledger.open_files import OpenFiles
from healmpi.runs import run_one
from healmpi.runs.preparation import prepare

HEAL = [*TINY, "ledger.kind=log", "elevator.hub_count=3", "run.warmup_cycles=6", "run.cycles=3"]


@pytest.fixture
def opens(monkeypatch) -> Counter[str]:
    """Counts how often the files of nodes are opened, by their endings."""
    counts, system_call = Counter[str](), os.open

    def counting(path, *arguments, **options):
        if Path(path).name.startswith("node-"):
            counts[Path(path).suffix] += 1
        return system_call(path, *arguments, **options)

    monkeypatch.setattr(os, "open", counting)
    return counts


@contextlib.contextmanager
def limited(descriptors: int) -> Iterator[None]:
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)


def kept(folder: Path) -> list[Path]:
    """The files of ledgers below this folder that the process has open."""
    paths = [one.resolve() for one in Path("/proc/self/fd").iterdir()]
    return [one for one in paths if one.is_relative_to(folder) and one.name.startswith("node-")]


def counted(nodes: int, out: Path, opens: Counter[str]) -> tuple[dict[int, int], int]:
    """Run HEAL. Returns the opens in each cycle, and the files that were open after the last."""
    of_cycle, at_end = {}, []

    def note(progress) -> None:
        of_cycle[progress.cycle], at_end[:] = opens.total(), kept(out.parent)
        opens.clear()

    options = [*HEAL, f"run.nodes={nodes}", "data.samples=400", "ledger.check_rate=0"]
    ranks = Ranks()
    run_one.execute(prepare(Config.load(None, options).resolve(), ranks), ranks, out, note)
    return of_cycle, len(at_end)


def test_files_are_opened_once_as_far_as_the_hard_limit_allows(opens, tmp_path, monkeypatch):
    with limited(256):
        of_cycle, files = counted(130, tmp_path / "usual.h5", opens)
    assert (of_cycle[1], of_cycle[2], of_cycle[3], files) == (260, 0, 0, 260)
    with limited(256), monkeypatch.context() as patch:
        # A hard limit that is really lowered cannot be raised again for the other tests.
        real, lowered = resource.getrlimit, {resource.RLIMIT_NOFILE: (256, 256)}
        patch.setattr(resource, "getrlimit", lambda kind: lowered.get(kind, real(kind)))
        patch.setattr(resource, "setrlimit", lambda *_: None)
        of_cycle, files = counted(130, tmp_path / "low.h5", opens)
    # Each of the three hubs writes twice to both of its files.
    assert 0 < files < 192 and 260 - files <= of_cycle[3] <= 260 - files + 6
    assert kept(tmp_path) == [] and complaints(tmp_path / "low.h5") == []
    usual, low = (LedgerFolder.files(tmp_path / f"{name}.h5.ledger") for name in ("usual", "low"))
    assert [one.read_bytes() for one in usual] == [one.read_bytes() for one in low]


def test_a_stopped_run_leaves_no_file_open(tmp_path):
    until([*HEAL, "run.nodes=8"], tmp_path / "a.h5", 2)
    assert kept(tmp_path) == []


def test_a_reader_opens_a_file_once_to_find_all_its_models(opens, tmp_path):
    until([*HEAL, "run.nodes=8"], tmp_path / "a.h5", None)
    log = LedgerFolder(tmp_path / "a.h5.ledger").log(0)
    opens.clear()
    assert len(log.model_names()) >= 3 and opens == {".models": 1}


def test_what_is_appended_can_be_read_at_once_and_only_under_the_name_of_the_file(tmp_path):
    path, other = tmp_path / "node-0", tmp_path / "other"
    path.write_bytes(b"a")
    with contextlib.closing(OpenFiles(usable=2**20)) as files:
        files.append(path, b"b", np.frombuffer(b"cdef", "<f4").data)
        assert path.read_bytes() == b"abcdef" and kept(tmp_path) == [path]
        os.truncate(path, 1)
        files.append(path, b"g")
        assert path.read_bytes() == b"ag"
        other.write_bytes(b"copy ")
        other.replace(path)
        files.append(path, b"h")
        assert path.read_bytes() == b"copy h" and kept(tmp_path) == [path]
        path.unlink()
        with pytest.raises(FileNotFoundError):
            files.append(path, b"i")
    assert kept(tmp_path) == []
