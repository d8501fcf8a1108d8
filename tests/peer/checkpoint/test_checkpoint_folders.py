"""The checkpoint folder of a team survives kills and damage, and its model can be exported."""

from __future__ import annotations

import contextlib
import errno
import itertools
import json
import multiprocessing
import os
import random
import resource
import signal
import subprocess
import sys
import threading
import time
import tracemalloc
import zipfile
from pathlib import Path

import numpy as np
import pytest
import torch
from support.launch import SUPPORT
from support.peer.checkpoint import checkpoint_fuzz
from support.peer.checkpoint.checkpoint_fuzz import (
    checked_progress,
    numbered,
    rewrite_head,
    saved_files,
)
from torch import nn

from healmpi.cli.dispatch import main
from healmpi.learning.models import files
from healmpi.peer.checkpoint import lock
from healmpi.peer.checkpoint.file_format import read_snapshot
from healmpi.peer.checkpoint.folder import Folder, read_latest
from healmpi.peer.protocol.schema import Schema
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.settings import UsageError

pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")

DEADLINE_S = 60
FORK = multiprocessing.get_context("fork")


@pytest.fixture
def folder(tmp_path):
    """A folder with the checkpoints 1 and 2."""
    with contextlib.closing(Folder(tmp_path / "team")) as folder:
        folder.save(numbered(1))
        folder.save(numbered(2))
        yield folder


def contents(folder: Folder) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.path.iterdir()}


def numbers(folder: Folder) -> list[int]:
    return [int(path.stem[-8:]) for path in saved_files(folder.path)]


def failing(code: int):
    def fail(*arguments):
        raise OSError(code, os.strerror(code))

    return fail


@contextlib.contextmanager
def forked(work):
    """Enter when `work` has called its argument in a forked process. Kill that at the end."""
    ready = FORK.Semaphore(0)

    def live():
        work(ready.release)
        time.sleep(DEADLINE_S)

    process = FORK.Process(target=live)
    process.start()
    try:
        assert ready.acquire(timeout=DEADLINE_S)
        yield process
    finally:
        process.kill()
        process.join()
    assert process.exitcode == -signal.SIGKILL


# Saving and loading.


def test_a_new_folder_is_empty_and_stays_where_it_was_made(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with contextlib.closing(Folder(Path("a/b"))) as folder:
        assert folder.load() is None
        monkeypatch.chdir("a")
        folder.save(numbered(1))
    assert checked_progress(read_latest(tmp_path / "a/b", "FOLDER")) == 1


def test_the_last_save_is_loaded_read_only_and_two_are_kept(folder):
    folder.save(numbered(1))
    snapshot = folder.load()
    assert checked_progress(snapshot) == 1
    assert not any(part.flags.writeable for part in (*snapshot.fragments, *snapshot.momentum))
    assert numbers(folder) == [2, 3]


def test_numpy_alone_reads_a_checkpoint(folder):
    with np.load(saved_files(folder.path)[0]) as file:
        assert json.loads(file["head.json"])["progress"] == 1
        assert file["model"].tolist() == (-file["momentum"]).tolist() == [*range(1, 11)]


def test_a_stored_file_of_format_1_opens():
    saved = read_latest(SUPPORT / "team_checkpoints/format-1", "FOLDER")
    later = numbered(5001)
    assert checked_progress(saved._replace(training=later.training, key=later.key)) == 5001


def test_a_stored_file_of_format_2_opens():
    assert checked_progress(read_latest(SUPPORT / "team_checkpoints/format-2", "FOLDER")) == 5001


def test_the_module_imports_no_torch():
    code = "import sys, healmpi.peer.checkpoint.folder; assert 'torch' not in sys.modules"
    subprocess.run([sys.executable, "-c", code], check=True, timeout=DEADLINE_S)


def test_saving_copies_no_fragment(folder):
    snapshot = numbered(3, size=2**20)
    tracemalloc.start()
    try:
        folder.save(snapshot)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < snapshot.fragments[0].nbytes / 2


def test_a_file_beyond_the_sizes_of_plain_zip_opens(folder, monkeypatch):
    monkeypatch.setattr(zipfile, "ZIP64_LIMIT", 100)
    folder.save(numbered(3))
    assert checked_progress(folder.load()) == 3


def test_a_file_is_synced_before_it_is_named_and_its_name_before_others_go(folder, monkeypatch):
    at_syncs = []
    monkeypatch.setattr(os, "fsync", lambda _: at_syncs.append(numbers(folder)))
    folder.save(numbered(3))
    assert at_syncs == [[1, 2], [1, 2, 3]]


def test_foreign_files_stay_and_leftovers_go(folder):
    foreign = {"notes.tmp", "team-best.npz", "team-00000001.npz.copy", "team-a.tmp"}
    for name in (*foreign, "team-0123456789abcdef.tmp"):
        (folder.path / name).touch()
    folder.close()
    with contextlib.closing(Folder(folder.path)) as again:
        again.save(numbered(3))
    own = {"team.lock", "team-00000002.npz", "team-00000003.npz"}
    assert contents(folder).keys() == foreign | own


def test_a_file_is_refused_as_a_folder(tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(UsageError, match=r"--checkpoint = .* a folder that can be written"):
        Folder(tmp_path / "file", "--checkpoint")


# Faults.


def test_a_hundred_kills_while_saving_lose_no_finished_save(tmp_path):
    seed = random.randrange(2**32)
    print("seed", seed)
    rng = random.Random(seed)
    finished = FORK.RawValue("q", 0)

    def save_forever(say_ready):
        folder = Folder(tmp_path)
        for progress in itertools.count(finished.value + 1):
            if progress > 1:
                say_ready()
            folder.save(numbered(progress, size=100_000))
            finished.value = progress

    leftovers = []
    for _ in range(100):
        with forked(save_forever):
            time.sleep(rng.uniform(0, 0.02))
        leftovers.append(len([*tmp_path.glob("*.tmp")]))
        with contextlib.closing(Folder(tmp_path)) as folder:
            assert checked_progress(folder.load()) - finished.value in (0, 1)
        assert all(map(zipfile.is_zipfile, saved_files(tmp_path)))
    assert max(leftovers) == 1, "some kills came in the middle of a file"


def test_a_reader_looks_again_if_its_files_were_replaced(folder, monkeypatch, caplog):
    def overtaken(path):
        monkeypatch.undo()
        if numbers(folder) == [1, 2]:
            folder.save(numbered(3))
            folder.save(numbered(4))
        return read_snapshot(path)

    monkeypatch.setattr("healmpi.peer.checkpoint.folder.read_snapshot", overtaken)
    assert checked_progress(read_latest(folder.path, "FOLDER")) == 4
    assert not caplog.records


def test_a_flipped_bit_or_a_cut_at_any_byte_falls_back_with_a_warning(folder, caplog):
    newest = saved_files(folder.path)[-1]
    data = newest.read_bytes()
    for at, byte in enumerate(data):
        flipped = data[:at] + bytes([byte ^ 1 << at % 8]) + data[at + 1 :]
        for damaged in (flipped, data[:at]):
            newest.write_bytes(damaged)
            caplog.clear()
            assert checked_progress(folder.load()) == 1, at
            assert [record.name for record in caplog.records] == ["healmpi.peer"]
            assert "team-00000002.npz is damaged" in caplog.text


def test_absurd_sizes_fall_back(folder, caplog):
    rewrite_head(saved_files(folder.path)[-1], shapes={"weight": [2**40]})
    assert checked_progress(folder.load()) == 1
    assert f"does not have {2**40} values" in caplog.text


def test_a_damaged_file_does_not_push_out_the_last_good_one(folder):
    os.truncate(saved_files(folder.path)[-1], 100)
    folder.save(numbered(3))
    assert numbers(folder) == [1, 3]


def test_a_folder_in_which_nothing_opens_is_refused_and_left_alone(folder):
    for path in saved_files(folder.path):
        os.truncate(path, 100)
    before = contents(folder)
    with pytest.raises(UsageError, match="none of its checkpoints opens"):
        folder.load()
    assert contents(folder) == before


def test_a_later_version_is_refused_and_never_removed(folder):
    rewrite_head(saved_files(folder.path)[-1], version=3, schema=None)
    with pytest.raises(UsageError, match="has format 3, and this healmpi reads format 2"):
        folder.load()
    assert numbers(folder) == [1, 2]
    folder.save(numbered(3))
    folder.save(numbered(4))
    assert numbers(folder) == [2, 3, 4]


def test_a_file_without_permission_is_not_taken_for_damaged(folder, monkeypatch):
    monkeypatch.setattr(zipfile, "ZipFile", failing(errno.EACCES))
    with pytest.raises(UsageError, match=r"cannot be read .*Permission denied"):
        folder.load()


@pytest.mark.parametrize("room_bytes", [0, 20_000, 80_500])
def test_a_full_disk_leaves_the_old_files(folder, room_bytes):
    def save_without_room(say_ready):
        resource.setrlimit(resource.RLIMIT_FSIZE, (room_bytes, room_bytes))
        with pytest.raises(OSError, match="too large"):
            folder.save(numbered(3, size=10_000))
        say_ready()

    before = contents(folder)
    with forked(save_without_room):
        assert contents(folder) == before


def test_a_snapshot_that_could_not_be_loaded_is_not_saved(folder):
    before = contents(folder)
    with pytest.raises(ValueError, match="not allowed"):
        folder.save(numbered(3)._replace(round=-1))
    assert contents(folder) == before


@pytest.mark.parametrize("seed", range(2))
def test_random_damage_leaves_the_newest_whole_checkpoint(seed):
    checkpoint_fuzz.folders(random.Random(seed))


# The lock.


def test_a_second_user_is_refused_in_this_process_and_in_another(folder, tmp_path, monkeypatch):
    monkeypatch.setattr(lock, "LOCK_WAIT_S", 0.1)
    (tmp_path / "link").symlink_to(folder.path)

    def be_refused(say_ready):
        with pytest.raises(UsageError, match="another peer or hub is using this folder"):
            Folder(tmp_path / "link")
        say_ready()

    be_refused(lambda: None)
    with forked(be_refused):
        folder.save(numbered(3))


def test_a_forked_worker_does_not_hold_the_lock(folder):
    with forked(lambda say_ready: say_ready()):
        folder.close()
        Folder(folder.path).close()


def test_the_lock_of_a_dying_process_is_waited_for(tmp_path, monkeypatch):
    monkeypatch.setattr(lock, "LOCK_WAIT_S", DEADLINE_S)

    def hold(say_ready):
        Folder(tmp_path)
        say_ready()

    with forked(hold) as process:
        killer = threading.Timer(0.2, process.kill)
        killer.start()
        Folder(tmp_path).close()
        killer.join()


def test_the_lock_of_another_machine_is_waited_for_as_long_as_a_lease(tmp_path, monkeypatch):
    monkeypatch.setattr(lock, "LOCK_WAIT_S", 0.01)

    def hold(say_ready):
        lock.socket.gethostname = lambda: "another-machine"
        Folder(tmp_path)
        say_ready()

    with forked(hold) as process:
        with pytest.raises(UsageError, match="another peer or hub is using this folder"):
            Folder(tmp_path, lease_s=0.1)
        killer = threading.Timer(0.2, process.kill)
        killer.start()
        Folder(tmp_path).close()
        killer.join()


def test_a_file_system_without_locks_works(tmp_path, monkeypatch):
    monkeypatch.setattr("fcntl.lockf", failing(errno.ENOLCK))
    with contextlib.closing(Folder(tmp_path)) as folder:
        folder.save(numbered(1))
        assert checked_progress(folder.load()) == 1


def test_a_save_fails_if_the_folder_is_closed_meanwhile(folder, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _: folder.close())
    with pytest.raises(OSError, match="closed"):
        folder.save(numbered(3))
    assert numbers(folder) == [1, 2]


# The export.


def network() -> nn.Module:
    model = nn.Sequential(nn.Linear(4, 4), nn.BatchNorm1d(4), nn.Linear(4, 4))
    model[2].weight = model[0].weight
    model.register_buffer("mask", torch.rand(3, 5) > 0.5)
    return model


def save_model(folder: Folder, model: BorrowedModel, options: dict | None = None) -> None:
    schema = Schema(
        description=model.description(),
        options=options or {},
        shapes={name: [*shape] for name, (*_, shape) in model.places.items()},
        tied={"2.weight": "0.weight"},
        buffers=model.buffers,
        most_carried=model.most_carried,
        fragments=3,
    )
    fragments = [model.read(span) for span in schema.layout().fragments]
    folder.save(numbered(700)._replace(schema=schema, fragments=fragments, carried=model.carried()))
    model.close()


@pytest.mark.parametrize("name", ["weights.pt", "weights.safetensors"])
def test_an_exported_model_with_batch_norm_and_tied_weights_loads_strictly(folder, name, capsys):
    if name.endswith("safetensors"):
        pytest.importorskip("safetensors")
    model = network()
    model(torch.randn(8, 4))
    save_model(folder, BorrowedModel(model))
    out = folder.path / name
    assert main(["export-model", str(folder.path), "-o", str(out)]) == 0
    assert capsys.readouterr().out == f"wrote {out}: the team's model after 700 steps\n"
    state, _ = files.read("-o", out)
    network().load_state_dict(state, strict=True)
    torch.testing.assert_close(state, dict(model.state_dict()), rtol=0, atol=0)


def test_the_export_names_what_is_absent_and_has_frozen_tensors_that_changed(folder, capsys):
    model = network()
    model[0].bias.requires_grad = False
    model.average = nn.Parameter(torch.zeros(3, dtype=torch.bfloat16), requires_grad=False)
    borrowed = BorrowedModel(model, local=["2.bias"])
    model.average += 1.5
    save_model(folder, borrowed, options={"model": {"local": ["2.bias"]}})
    out = folder.path / "weights.pt"
    assert main(["export-model", str(folder.path), "-o", str(out)]) == 0
    text = capsys.readouterr().out
    assert "frozen: 0.bias\n" in text
    assert "model.local = ['2.bias']" in text
    saved = torch.load(out, weights_only=True)
    assert saved["metadata"] == {"progress": 700, "absent": ["0.bias"]}
    assert model.state_dict().keys() - saved["state_dict"].keys() == {"0.bias", "2.bias"}
    torch.testing.assert_close(saved["state_dict"]["average"], model.average)


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        ("team -o new.pt --node 0", "has only one model"),
        ("team -o new", "expected a file that ends in"),
        ("team -o old.pt", "--force replaces it"),
        (". -o new.pt", "this one has none"),
    ],
)
def test_an_export_is_refused_in_a_sentence(folder, arguments, why, monkeypatch, capfd):
    monkeypatch.chdir(folder.path.parent)
    Path("old.pt").touch()
    assert main(["export-model", *arguments.split()]) == 2
    assert why in capfd.readouterr().err


@pytest.mark.parametrize("form", ["[9] of int64", "[] of int99", "[] of nn", f"[{2**70}] of bool"])
def test_records_that_do_not_fit_their_description_are_not_exported(folder, form, capfd):
    rewrite_head(saved_files(folder.path)[-1], description={"the shape of count": form})
    assert main(["export-model", str(folder.path), "-o", str(folder.path / "new.pt")]) == 2
    assert "count" in capfd.readouterr().err
