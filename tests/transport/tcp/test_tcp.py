"""Ranks of --hosts find each other, admit no strangers, deliver all bytes, and agree on who is dead."""

import contextlib
import os
import random
import select
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import h5py
import pytest
import realtime_runs
from hypothesis import given, strategies
from launch import finish, healmpi, sets, start, wait_until

from healmpi.settings import UsageError
from healmpi.transport.tcp import connect as tcp_start
from healmpi.transport.tcp.connect import PORT, addresses
from healmpi.transport.tcp.job import ENDED, LEFT, SILENT, CutOff

SHORT = [
    "clock.kind=realtime",
    "clock.slack_ms=10",
    "clock.period_s=0.1",
    *realtime_runs.drawn.TINY,
]

# The list of hosts.


def test_a_host_that_is_repeated_gets_the_next_port():
    assert addresses("a, b.c,a,a:2000,[::1]:3000") == [
        ("a", PORT), ("b.c", PORT), ("a", PORT + 1), ("a", 2000), ("::1", 3000),
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("a:4,b:4", "for several ranks, repeat the host"),
        ("a,,b", "but one entry is ''"),
        ("a b", "separated by commas"),
        ("a:70000", "from 1024 to 65535"),
        (f"a,a:{PORT}", "a port of its own"),
    ],
)
def test_a_wrong_list_is_rejected_with_its_cause(text, words):
    with pytest.raises(UsageError, match=words):
        addresses(text)


@given(strategies.text("ab1:,.[]% -\u0663", max_size=20))
def test_any_list_is_parsed_or_rejected(text):
    with contextlib.suppress(UsageError):
        assert len(addresses(text)) == text.count(",") + 1


# The start. Ranks are threads here.


def connect(lists, keys, wait_s=20.0, meanwhile=lambda: None):
    """Start a rank for each list and key file, in this order. Return their jobs or errors."""
    with ThreadPoolExecutor(len(lists)) as pool:
        started = []
        for text, key in zip(lists, keys, strict=True):
            started.append(pool.submit(tcp_start.connect, text, key, wait_s))
            if len(started) == 1:
                wait_until(key.exists, 20, "rank 0 has written its key")
                meanwhile()
    return [one.exception() or one.result() for one in started]


def listed(ranks):
    return ",".join(f"127.0.0.1:{port}" for port in realtime_runs.free_ports(ranks))


@pytest.fixture
def ranks(tmp_path):
    """A function that connects a number of ranks, and returns them by rank."""
    made = []

    def make(count):
        made.extend(connect([listed(count)] * count, [tmp_path / "key"] * count))
        return sorted((job.connections for job in made), key=lambda one: one.rank)

    yield make
    for job in made:
        job.connections._silent_s = 0  # do not wait for the others, which are in this thread
        job.leave(0)


def test_a_stranger_is_ignored_and_the_key_is_private_and_removed(tmp_path):
    text, key = listed(2), tmp_path / "key"

    def intrude():
        assert key.stat().st_mode & 0o077 == 0
        for garbage in (b"", b"GET / HTTP/1.0\r\n" * 9):
            with socket.create_connection(addresses(text)[0]) as stranger:
                stranger.sendall(garbage)

    both = connect([text] * 2, [key] * 2, meanwhile=intrude)
    assert [job.place() for job in both] == [(0, 2), (1, 2)] and not key.exists()
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda job: job.leave(0), both))


def test_a_rank_without_the_key_is_not_admitted(tmp_path, monkeypatch):
    monkeypatch.setattr(tcp_start, "FOLDER_S", 0.1)
    (tmp_path / "old").write_bytes(bytes(32))
    (tmp_path / "old").chmod(0o600)
    for error in connect([listed(2)] * 2, [tmp_path / "key", tmp_path / "old"]):
        assert "rank 1 on 127.0.0.1 does not see the files of rank 0" in str(error)


def link_to_copy(link):
    def spoil(key):
        link(key.rename(key.with_name("copy")), key)

    return spoil


def pipe_in_place(key):
    key.unlink()
    os.mkfifo(key, 0o600)


@pytest.mark.parametrize(
    ("spoil", "words"),
    [
        (lambda key: key.chmod(0o640), "has the mode 640 instead of 600"),
        (lambda key: key.chmod(0o602), "has the mode 602 instead of 600"),
        (link_to_copy(os.symlink), "is a link"),
        (link_to_copy(os.link), "is a link"),
        (pipe_in_place, "is not a regular file"),
        pytest.param(
            lambda key: os.chown(key, 4321, -1),
            "belongs to user 4321, and this rank runs as user 0",
            marks=pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away"),
        ),
    ],
)
def test_a_key_that_others_could_know_is_refused_although_it_is_right(spoil, words, tmp_path):
    key = tmp_path / "key"

    def meanwhile():
        wait_until(key.with_name("key-0").exists, 20, "rank 0 waits")
        spoil(key)

    first, second = connect([listed(2)] * 2, [key] * 2, meanwhile=meanwhile)
    assert isinstance(second, UsageError) and f"{key} {words}; remove it" in str(second)
    assert isinstance(first, UsageError) and "rank 1 on 127.0.0.1" in str(first)


def test_ranks_name_the_one_that_is_missing(tmp_path):
    first, second = connect([listed(3)] * 2, [tmp_path / "key"] * 2, wait_s=1.5)
    for error in first, second:
        assert "rank 2 on 127.0.0.1 did not connect within 1.5 s" in str(error)


def test_ranks_with_different_lists_do_not_connect(tmp_path):
    text = listed(3)
    first, other = connect([text, text.rpartition(",")[0]], [tmp_path / "key"] * 2, wait_s=1.5)
    assert "has another list" in str(first) and "cannot be reached" in str(other)


# Messages and deaths.


def pump(ranks, holds):
    deadline = time.monotonic() + 20
    while not holds():
        assert time.monotonic() < deadline
        for one in ranks:
            one.poll()


def test_messages_of_any_size_arrive_whole_and_in_order(ranks):
    one, other = both = ranks(2)
    rng = random.Random(1)
    sent = [rng.randbytes(rng.choice([0, 1, 15, 16, 1000, 3_000_000])) for _ in range(60)]
    for data in sent:
        one.send(1, 7, 8, data)
        other.send(0, 7, 8, data)
    assert one.is_sending(), "the kernel cannot take all of it at once"
    pump(both, lambda: all(len(end.arrived[7, 8]) == len(sent) for end in both))
    assert [[data for _, data in end.arrived[7, 8]] for end in both] == [sent, sent]


def test_the_last_rank_continues_if_all_others_have_certainly_ended(ranks):
    last, *others = ranks(3)
    others[0].send(0, 1, 1, b"last words")
    for other in others:
        other._peers[0].socket.shutdown(socket.SHUT_RDWR)
    pump([last], lambda: last.dead == {1, 2})
    assert list(last.arrived[1, 1]) == [(1, b"last words")]


def test_a_rank_that_one_finds_silent_is_dropped_by_all_and_ends(ranks):
    first, second, silent = ranks(3)
    first._drop(2, SILENT)
    pump([second], lambda: second.dead == {2})
    with pytest.raises(CutOff, match="continue without it"):
        pump([silent], lambda: False)


def test_a_timeout_that_a_write_has_met_is_not_mistaken_for_a_death(ranks, monkeypatch):
    _, cut_off = ranks(2)
    peer = cut_off._peers[0]
    monkeypatch.setattr(peer, "write", Mock(side_effect=[TimeoutError, BrokenPipeError, None]))
    peer.socket.shutdown(socket.SHUT_RD)  # reads now find the end, as they do after that error
    for _ in range(2):
        cut_off.send(0, 1, 1, b"lost")
    with pytest.raises(CutOff, match="are silent"):
        pump([cut_off], lambda: False)


def test_a_rank_that_has_finished_still_counts_for_the_larger_side(ranks):
    _, finished, last = ranks(3)
    last._drop(0, SILENT)
    finished.send(2, LEFT, 1)
    pump([last], lambda: last.dead == {0, 1})


def test_if_only_one_connection_breaks_one_of_its_ranks_must_end(ranks):
    first, second, third = ranks(3)
    first._peers[1].socket.shutdown(socket.SHUT_RDWR)
    pump([first, third], lambda: third.dead == {1})
    with pytest.raises(CutOff):
        pump([second], lambda: False)


@pytest.mark.parametrize(("rank", "continues"), [(0, True), (1, False)])
def test_of_two_equal_sides_only_that_of_the_lowest_rank_continues(ranks, rank, continues):
    """After a long silence a reset connection does not prove that the other rank has ended."""
    both = ranks(2)
    here, there = both[rank], both[1 - rank]
    here._peers[there.rank].heard -= 60
    there._peers[rank].outgoing.append(memoryview(b"so that it cannot say why"))
    there._drop(rank, ENDED)
    select.select([here._peers[there.rank].socket], [], [], 20)
    with contextlib.nullcontext() if continues else pytest.raises(CutOff, match="are silent"):
        here.poll()
    assert here.dead == {there.rank}


# Whole commands.


@pytest.mark.slow
@pytest.mark.parametrize("number", [2, 3, 5])
def test_random_runs_end_and_can_be_replayed(number, tmp_path):
    assert realtime_runs.run_over_tcp(number, tmp_path) == []


@pytest.mark.slow
def test_a_run_with_large_models_stops_and_resumes(tmp_path):
    large = ["model.name=mlp", "model.hidden=[200, 200]", "learner.local_steps=1", "run.cycles=16"]
    command = ["run", *sets(*SHORT, *large), "-o", "x.h5", "--exit-file", "code"]
    (tmp_path / "x.h5.stop").touch()
    assert [finish(one, 120).code for one in realtime_runs.on_loopback(command, 2, tmp_path)] == [
        75,
        75,
    ]
    assert (tmp_path / "code").read_text() == "75\n"
    (tmp_path / "x.h5.stop").unlink()
    ended = [
        finish(one, 120) for one in realtime_runs.on_loopback([*command, "--resume"], 2, tmp_path)
    ]
    assert {one.code for one in ended} in ({0}, {3}), ended
    assert realtime_runs.complaints(tmp_path / "x.h5") == []


@pytest.mark.slow
@pytest.mark.parametrize("how", ["rejoins", "resumes", "resumes on two ranks"])
def test_newcomers_replace_the_nodes_of_a_dead_rank_that_is_started_again(how, tmp_path):
    """It joins the running ranks, or all resume after a stop.

    Of its nodes, 5 has crashed for good, and 4 is replaced in every cycle.
    """
    faults = '[{cycle=2, nodes=[5]}, {kind="churn", cycle=3, last_cycle=50, nodes=[4]}]'
    plan = "run.nodes=9", "run.cycles=50", f"faults.plan={faults}"
    command, path = ["run", *sets(*SHORT, *plan), "-o", "x.h5"], tmp_path / "x.h5"
    started = realtime_runs.on_loopback(command, 3, tmp_path)
    realtime_runs.wait_for_start(path)
    time.sleep(0.5)
    # Those that are not rank 0 say their rank first.
    victim = next(one for one in started if "rank 1 of 3" in one.stderr.readline())
    victim.kill()
    finish(victim, 120)
    others = [one for one in started if one is not victim]
    if how == "rejoins":
        others.append(start([*victim.args, "--resume"], tmp_path))
    else:
        (tmp_path / "x.h5.stop").touch()
        assert [finish(one, 120).code for one in others] == [75, 75]
        (tmp_path / "x.h5.stop").unlink()
        others = realtime_runs.on_loopback(
            [*command, "--resume"], 3 if how == "resumes" else 2, tmp_path
        )
    ended = [finish(one, 120) for one in others]
    assert {one.code for one in ended} in ({0}, {3}), ended
    assert realtime_runs.complaints(path) == []
    with h5py.File(path) as file:
        alive, lives = file["cycles/alive"][:], file["cycles/incarnation"][-1]
        back = file["faults/cycle"][file["faults/node"][:] == 3][-1]
        assert alive[-1].tolist() == [1, 1, 1, 1, 1, 0, 1, 1, 1] and lives[3] == 1
        assert not alive[back - 2, 3:6].any() and alive[back - 1 :, 3:5].all()
        heir = 1 if file.attrs["ranks"] == 3 else 0  # the rank that has node 3
        assert file["ranks/incident"][heir].decode().endswith(f"; back in cycle {back}")
        assert file["cycles/staleness"][-1, 3] >= 0, "a newcomer has received a global model"


@pytest.mark.slow
def test_if_a_rank_returns_with_another_command_the_run_stops_with_its_state_saved(tmp_path):
    command = ["run", *sets(*SHORT, "run.cycles=1000"), "-o", "x.h5"]
    survivor, victim = realtime_runs.on_loopback(command, 2, tmp_path)
    realtime_runs.wait_for_start(tmp_path / "x.h5")
    victim.kill()
    finish(victim, 120)
    other = start([*victim.args, *sets("run.seed=9")], tmp_path)
    ended = [finish(one, 120) for one in (survivor, other)]
    assert [one.code for one in ended] == [75, 75], ended
    assert any("the ranks cannot join: run.seed" in one.err for one in ended)
    assert "the run stopped, and its state" in healmpi("info", "x.h5", cwd=tmp_path).err


@pytest.mark.slow
def test_in_a_suite_the_first_rank_runs_the_other_clocks_alone(tmp_path):
    (tmp_path / "s.toml").write_text(
        '[base.run]\nnodes = 4\ncycles = 3\n[axes.clock.steps]\n[axes.clock.real.clock]\nkind = "realtime"\n'
    )
    command = ["suite", "s.toml", *sets(*realtime_runs.drawn.TINY), "-o", "new/s"]
    ended = [finish(one, 120) for one in realtime_runs.on_loopback(command, 2, tmp_path)]
    assert {one.code for one in ended} in ({0}, {3}), ended
    found = {}
    for path in (tmp_path / "new" / "s").glob("*.h5"):
        with h5py.File(path) as file:
            found[path.stem] = file["provenance"].attrs["world"], file.attrs["ranks"]
    assert found == {"steps": ("local", 1), "real": ("tcp", 2)}
    assert not list((tmp_path / "new" / "s").glob(".*"))


@pytest.mark.parametrize(
    ("more", "words"),
    [
        (["-o", "x.h5"], "expected 'realtime' with --hosts"),
        ([], "expected a path in a folder that all hosts share"),
        (["-o", "x.h5", "--world", "mpi"], "expected auto with --hosts"),
        (["-o", "x.h5", "--host-timeout", "nan"], "expected 2 to 86400 seconds"),
    ],
)
@pytest.mark.slow
def test_wrong_usage_is_rejected(more, words, tmp_path):
    done = healmpi("run", "--hosts", listed(1), *more, cwd=tmp_path)
    assert done.code == 2 and words in done.err and not list(tmp_path.iterdir())
