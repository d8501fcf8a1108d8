"""The log of a peer says what has happened, and survives kills, restarts and full disks."""

import contextlib
import math
import os
import resource
import signal
import sys

import h5py
import numpy as np
import pytest
import torch
from support import launch
from support.peer.peers import DEADLINE_S, Team

import healmpi
from healmpi.peer import event_log
from healmpi.peer.event_log import EventLog, path_for
from healmpi.results import info, peer_log, verify
from healmpi.results.peer_events import CAME, DROPPED, JOINED, WENT


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path) as made:
        yield made


def record(path, values):
    with contextlib.closing(EventLog(path, "10.0.0.1:7460")) as log:
        for step, value in enumerate(values):
            log.record({b"loss": value}, step)


def test_logs_have_the_rounds_events_and_figures_of_their_peers(team, tmp_path):
    first = team.add(0, log=tmp_path / "logs" / "{peer}.h5")
    team.until(lambda: first.global_model().counts[0] > 0)
    second = team.add(1, [0], log=tmp_path / "b.h5")
    team.until_mixed()
    team.until(lambda: first.is_hub or second.is_hub)
    team.rounds(3)
    second.record(loss=torch.tensor(0.5, requires_grad=True), accuracy=np.float32(1), self=3)
    made = int(team.models[1].counts[1])
    team.remove(1)
    team.until(lambda: len(first.members) == 1)
    team.remove(0)
    [path] = (tmp_path / "logs").iterdir()
    a, b = peer_log.read(path), peer_log.read(tmp_path / "b.h5")
    assert path.name == team.addresses[0].replace(":", "-") + ".h5"
    assert a.events["kind"][:2].tolist() == [b"started", b"founded"] and a.has_left
    assert a.details(CAME)[0] == a.details(WENT)[-1] == team.addresses[1]
    assert b.details(JOINED) == [team.addresses[0]]
    assert b.last_figures() == {"loss": 0.5, "accuracy": 1, "self": 3}
    assert b.figures["step"][0] >= max(made, b.rounds["steps"].sum()) and b.rounds["steps"].any()
    alone = a.rounds[0]
    assert (alone["peers"], alone["averaged"], alone["moved"], alone["bytes_sent"]) == (1, 0, 0, 0)
    assert a.rounds["is_hub"].any() or b.rounds["is_hub"].any()
    for log in (a, b):
        averaged = log.rounds[log.rounds["averaged"] == 1]
        assert averaged["moved"].max() > 0 and averaged["peers"].max() == 2
        assert min(log.facts()["bytes sent"], log.facts()["bytes received"]) > 4 * 300
        # The number counts averages, so a round without one may repeat it.
        assert (np.diff(log.rounds["round"]) >= log.rounds["averaged"][1:]).all()
    # The newcomer's age is that of the team, not its own.
    assert b.events[1]["team"] == alone["team"] and b.events[1]["age_s"] > alone["age_s"]
    secret = max(team.key.read_bytes().split(), key=len)
    assert secret not in path.read_bytes()


def test_figures_after_close_reach_the_log_until_another_life_has_it(team, tmp_path, caplog):
    path = tmp_path / "a.h5"
    peer = team.add(0, log=path, linger=0)
    peer.record(loss=2)
    peer.close()
    peer.record(loss=1)
    peer.record(accuracy=0.5)
    log = peer_log.read(path)
    assert log.last_figures() == {"loss": 1, "accuracy": 0.5}
    assert log.has_left and not caplog.text
    record(path, [7])
    peer.record(loss=0)
    assert peer_log.read(path).figures["value"].tolist() == [2, 1, 0.5, 7]
    assert "no longer this peer's log" in caplog.text


@pytest.mark.parametrize(
    ("figures", "why"),
    [
        ({"loss": torch.ones(2)}, r"Tensor of shape \[2\]"),
        ({"loss": "0.5"}, "expected a real number"),
        ({"loss": None}, "expected a real number"),
        ({"loss": torch.tensor(1j)}, "expected a real number"),
        ({"loss": 10**400}, "expected a real number"),
        ({"a\nb": 1}, "printable name"),
        ({"é" * 65: 1}, "1 to 128 bytes"),
    ],
)
def test_a_bad_figure_is_refused_even_without_a_log(team, figures, why):
    with pytest.raises(healmpi.UsageError, match=why):
        team.add(0).record(**figures)


def test_a_file_that_is_no_log_is_refused_and_left_as_it_is(team, tmp_path):
    (tmp_path / "text.h5").write_text("notes")
    h5py.File(tmp_path / "other.h5", "w").close()
    record(tmp_path / "damaged.h5", [0.1234])
    whole = (tmp_path / "damaged.h5").read_bytes()
    (tmp_path / "damaged.h5").write_bytes(whole.replace(np.float64(0.1234).tobytes(), bytes(8)))
    before = {one: one.read_bytes() for one in tmp_path.iterdir()}
    reasons = {
        tmp_path / "text.h5": "not an HDF5 file",
        tmp_path / "other.h5": "not the log of a peer",
        tmp_path / "damaged.h5": "figures does not match its checksum",
        tmp_path / "text.h5" / "a.h5": "cannot be written",
        tmp_path: "not a regular file",
        True: "expected the name of a file",
    }
    for log, why in reasons.items():
        with pytest.raises(healmpi.UsageError, match=why):
            team.add(0, log=log)  # at the same port each time
    assert {one: one.read_bytes() for one in tmp_path.iterdir()} == before
    assert not next(verify.look(tmp_path / "damaged.h5")).good


def test_two_peers_never_write_one_file(team, tmp_path):
    team.add(0, log=tmp_path / "a.h5")
    with pytest.raises(healmpi.UsageError, match="another peer is writing it"):
        team.add(1, [0], log=tmp_path / "a.h5")
    assert path_for(tmp_path / "a.h5", "rank 3", is_shared=True) == tmp_path / "a-rank-3.h5"


def test_a_log_grows_and_is_continued_with_all_its_rows(tmp_path):
    path, values = tmp_path / "a.h5", [*map(float, range(40_000))]
    record(path, values)
    record(path, [math.inf, *values[:999]])
    with h5py.File(path) as file:
        assert file["figures"]["value"].tolist() == [*values, math.inf, *values[:999]]
        assert file["figures"]["life"].tolist() == [1] * 40_000 + [2] * 1000
        assert file["names"]["name"].tolist() == [b"loss"]
    assert next(verify.look(path)) == (
        True,
        f"{path}: good (log of a peer; rounds: 0, figures: 41000)",
    )
    assert "starts 2 rounds 0" in " ".join(info.describe(path).split())


KILLED = """
import os, sys, time
from pathlib import Path
from healmpi.peer.event_log import EventLog
log = EventLog(Path("a.h5").absolute(), "10.0.0.1:7460")
if not os.fork():  # like a worker of a DataLoader
    time.sleep(600)
for step in range(600_000):
    log.record({b"loss": float(step)}, step)
    time.sleep(0.001)
"""


def test_a_killed_peer_leaves_a_log_that_its_workers_do_not_keep_locked(tmp_path):
    path, process = tmp_path / "a.h5", launch.start([sys.executable, "-c", KILLED], tmp_path)
    try:
        launch.wait_until(
            lambda: path.exists() and len(peer_log.read(path).figures) > 300, DEADLINE_S, "rows"
        )
        with pytest.raises(healmpi.UsageError, match="another peer is writing it"):
            record(path, [])
        process.kill()
        process.wait()
        left = peer_log.read(path).figures["value"].tolist()
        assert len(left) > 300 and left == [*range(len(left))]
        assert "still running, or killed" in info.describe(path)
        record(path, [-1.0])
        assert peer_log.read(path).figures["value"].tolist() == [*left, -1]
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.communicate()


def test_a_full_disk_costs_rows_but_neither_the_log_nor_memory(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(event_log, "MOST_BUFFERED_ROWS", 50_000)
    monkeypatch.setattr(event_log, "FLUSH_INTERVAL_S", 0.01)
    path, limits = tmp_path / "a.h5", resource.getrlimit(resource.RLIMIT_FSIZE)
    record(path, [7.0])
    with contextlib.closing(EventLog(path, "10.0.0.1:7460")) as log:
        resource.setrlimit(resource.RLIMIT_FSIZE, (2**20, limits[1]))
        try:
            for step in range(100_000):
                log.record({b"loss": 1.0}, step)
            launch.wait_until(lambda: "training goes on" in caplog.text, DEADLINE_S, "a warning")
            assert peer_log.read(path).figures["value"][0] == 7
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    found = peer_log.read(path)
    dropped = sum(map(int, found.details(DROPPED)))
    assert dropped > 0 and len(found.figures) + dropped == 100_001 and found.has_left


def test_a_file_that_has_replaced_the_log_is_not_written(tmp_path, caplog):
    with contextlib.closing(EventLog(tmp_path / "a.h5", "10.0.0.1:7460")):
        (tmp_path / "b").write_text("notes" * 9999)
        (tmp_path / "b").replace(tmp_path / "a.h5")
    assert (tmp_path / "a.h5").read_text() == "notes" * 9999 and "has changed it" in caplog.text
