"""The output path is checked before a run, and nothing that lies there is lost or half written."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.results.results_sample import (
    KIND_COUNT,
    VIEW,
    random_run,
    write_run,
)

from healmpi.files.atomic import write_whole
from healmpi.results import folder, info, merge, preflight
from healmpi.results.folder import PartsFolder
from healmpi.results.schema import (
    ResultsError,
)
from healmpi.settings import UsageError


def test_unwritable_output_paths_are_rejected(tmp_path):
    def refused(out: Path, text: str, force: bool = False, needed: int = 0) -> None:
        with pytest.raises(UsageError, match=text):
            preflight.check_output(out, force, needed)

    preflight.check_output(tmp_path / "a b.h5", False, 1000)
    refused(tmp_path / "no" / "out.h5", "does not exist")
    refused(tmp_path, "this is a folder")
    (tmp_path / "file").touch()
    refused(tmp_path / "file" / "out.h5", "is not a folder")
    refused(tmp_path / "file", "--force replaces it")
    preflight.check_output(tmp_path / "file", True, 0)
    refused(tmp_path / "out.h5", "about .* TB are needed", needed=10**18)
    out = write_run(tmp_path / "old.h5", random_run(tmp_path))
    refused(out, "healmpi merge .*old.h5.*--force deletes")
    preflight.check_output(out, True, 0)
    (PartsFolder(out).path / "mine.txt").touch()
    PartsFolder(out).prepare(True)
    assert os.listdir(PartsFolder(out).path) == ["mine.txt"]


@pytest.mark.parametrize("cycles", [82, 100, 164])  # the last chunks are differently full
def test_the_estimated_size_is_sufficient(tmp_path, cycles):
    rows = random_run(tmp_path, counts=(50,), cycles=cycles)
    merge.merge(write_run(tmp_path / "out.h5", rows), remove_parts=False)
    written = sum(path.stat().st_size for path in tmp_path.rglob("*.h5") if path.is_file())
    known = {
        "nodes": 50,
        "cycles": cycles,
        "kinds": KIND_COUNT,
        "ranks": 1,
        "model_size": 7,
        "view_width": VIEW,
    }
    changing = preflight.estimate_bytes(**known, static=False, views_every=1, save_models=False)
    assert written < changing < 3 * written
    once = preflight.estimate_bytes(**known, static=True, views_every=1, save_models=False)
    assert changing - once == (cycles - 1) * 50 * 4 * VIEW * 3 // 2, (
        "views of a static topology are written once"
    )
    assert (
        preflight.estimate_bytes(**known, static=True, views_every=1, save_models=True) - once
        == 2 * 50 * 7 * 4
    )


def test_only_regular_files_are_replaced(tmp_path):
    def refused(out: Path, text: str) -> None:
        with pytest.raises(UsageError, match=text):
            preflight.check_output(out, True, 0)

    refused(Path("/dev/full"), "this is not a regular file")
    os.mkfifo(tmp_path / "pipe")
    refused(tmp_path / "pipe", "this is not a regular file")
    (tmp_path / "file").touch()
    for target in ("file", "nothing"):
        (tmp_path / f"link to {target}").symlink_to(tmp_path / target)
        refused(
            tmp_path / f"link to {target}",
            "this is a symbolic link, .* name the file that it points to",
        )


def test_errors_of_the_file_system_are_reported_before_the_run(tmp_path, monkeypatch):
    # The name itself is too long, or with ".parts", or with the suffix of the temporary file.
    for length in (300, 252, 247):
        with pytest.raises(UsageError, match="File name too long"):
            preflight.check_output(tmp_path / ("x" * length), False, 0)
    with pytest.raises(ResultsError, match="File name too long"):
        merge.merge(tmp_path / ("x" * 300), remove_parts=False)

    def forbidden(*_, **__) -> None:
        raise PermissionError(13, "Permission denied")

    monkeypatch.setattr(Path, "mkdir", forbidden)
    with pytest.raises(UsageError, match="Permission denied"):
        PartsFolder(tmp_path / "out.h5").prepare(False)
    monkeypatch.setattr(Path, "stat", forbidden)
    with pytest.raises(UsageError, match="Permission denied"):
        preflight.check_output(tmp_path / "out.h5", False, 0)


def test_parts_that_another_process_writes_are_not_touched(tmp_path):
    out = write_run(tmp_path / "out.h5", random_run(tmp_path))
    script = (
        "lock = PartsFolder(Path(sys.argv[1])).hold(); print('held', flush=True); sys.stdin.read()"
    )
    start = "import sys\nfrom pathlib import Path\nfrom healmpi.results.folder import PartsFolder\n"
    with subprocess.Popen(
        [sys.executable, "-c", start + script, out],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as other:
        assert other.stdout.readline() == "held\n"
        for attempt in (
            lambda: preflight.check_output(out, True, 0),
            lambda: PartsFolder(out).prepare(True),
            lambda: PartsFolder(out).refuse_running(),
            lambda: PartsFolder(out).hold(),
        ):
            with pytest.raises(
                UsageError, match=rf"a run is writing there \(pid {other.pid} on .+\)"
            ):
                attempt()
        for path in (out, PartsFolder(out).path):
            with pytest.raises(
                ResultsError,
                match=r"the run is in progress; `healmpi-report .*out\.h5\.parts` shows its current state",
            ):
                info.identity(path)
        other.stdin.close()
        assert other.wait(60) == 0
    PartsFolder(out).refuse_running()
    preflight.check_output(out, True, 0)
    with PartsFolder(out).hold():  # as a running job does
        merge.merge(out, remove_parts=True)
    assert os.listdir(tmp_path) == ["out.h5"]


def test_locks_are_skipped_if_the_file_system_has_none(tmp_path, monkeypatch):
    def unsupported(*_) -> None:
        raise OSError(95, "Operation not supported")

    monkeypatch.setattr("fcntl.flock", unsupported)
    out = tmp_path / "out.h5"
    PartsFolder(out).prepare(False)
    with PartsFolder(out).hold():
        PartsFolder(out).refuse_running()


def test_the_folder_of_parts_finds_its_own_files(tmp_path):
    parts = PartsFolder(tmp_path / "out.h5")
    assert (parts.parts(), parts.states(), parts.leftovers()) == (
        [],
        [],
        [],
    ) and not parts.path.exists()
    parts.prepare(False)
    parts.hold().close()
    assert parts.leftovers() == [], "the lock file does not count as a leftover"
    for step, rank in ((12, 0), (3, 1), (3, 0)):
        write_whole(parts.state(step, rank), b"state")
    write_whole(parts.index, b"{}")
    for rank in (1, 0):
        parts.part(rank).touch()
    (parts.path / "state-9-rank-00000.new").touch()  # left by a killed writer
    (parts.path / "mine.txt").touch()
    assert parts.parts() == [parts.part(0), parts.part(1)]
    assert [state[:2] for state in parts.states()] == [(3, 0), (3, 1), (12, 0)]
    assert all(state.path == parts.state(state.step, state.rank) for state in parts.states())
    assert len(parts.leftovers()) == 8
    assert PartsFolder.owner(parts.path) == parts.out and PartsFolder.owner(parts.out) is None
    parts.remove()
    assert os.listdir(parts.path) == ["mine.txt"]
    (parts.path / "mine.txt").unlink()
    parts.remove()
    assert not parts.path.exists()
    parts.remove()


def test_a_file_is_written_completely_or_not_at_all(tmp_path, monkeypatch):
    path = tmp_path / "x"
    write_whole(path, b"before")

    def full(*_) -> None:
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(folder.os, "fsync", full)
        with pytest.raises(OSError, match="No space left"):
            write_whole(path, b"after")
    assert path.read_bytes() == b"before"
    write_whole(path, b"after")
    assert path.read_bytes() == b"after" and os.listdir(tmp_path) == ["x"]
