"""Ranks of --hosts find each other, admit no strangers, deliver all bytes, and agree on who is dead."""

import contextlib
import os
import random
import shutil
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import h5py
import pytest
from hypothesis import given, strategies
from support.clocks import realtime_runs
from support.launch import finish, healmpi, sets, start, wait_until

from healmpi.settings import UsageError
from healmpi.transport.tcp import connect as tcp_start
from healmpi.transport.tcp import notes
from healmpi.transport.tcp.address import PORT
from healmpi.transport.tcp.connect import addresses
from healmpi.transport.tcp.connections import LEFT, SILENT, CutOff

SHORT = [
    "clock.kind=realtime",
    "clock.slack_ms=10",
    "clock.period_s=0.25",
    *realtime_runs.drawn.TINY,
]

UNHURRIED = [*SHORT, "clock.slack_ms=100", "clock.period_s=1"]
"""For runs in which models must arrive. On a busy machine, hardly a message takes under 10 ms."""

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


def job_of(text, key, wait_s):
    return tcp_start.Seat(text, key, wait_s, {}).connect()


def connect(lists, keys, wait_s=20.0, meanwhile=lambda: None):
    """Start a rank for each list and key file, in this order. Return their jobs or errors."""
    with ThreadPoolExecutor(len(lists)) as pool:
        started = []
        for text, key in zip(lists, keys, strict=True):
            started.append(pool.submit(job_of, text, key, wait_s))
            if len(started) == 1:
                wait_until(key.exists, 20, "rank 0 has written its key")
                meanwhile()
    return [one.exception() or one.result() for one in started]


def listed(ranks):
    return ",".join(f"127.0.0.1:{port}" for port in realtime_runs.free_ports(ranks))


class Connected:
    """Calling it connects a number of ranks, and returns their connections by rank."""

    def __init__(self, folder):
        self._key, self.jobs, self._ended = folder / "key", [], set()

    def __call__(self, count, silent_s=20.0):
        text = listed(count)
        seats = [tcp_start.Seat(text, self._key, silent_s, {}) for _ in range(count)]
        with ThreadPoolExecutor(count) as pool:
            self.jobs = list(pool.map(tcp_start.Seat.connect, seats))
        return [job.connections for job in self.jobs]

    def end(self, rank, keeps_port=False):
        """Close the connections of a rank without a word."""
        job = self.jobs[rank]
        if rank not in self._ended:
            self._ended.add(rank)
            job.connections._why_cut_off = "the test has ended it"
            job.connections.close()
        if not keeps_port:
            job._release()


@pytest.fixture
def ranks(tmp_path):
    made = Connected(tmp_path)
    yield made
    for rank in range(len(made.jobs)):
        made.end(rank)


def test_strangers_are_ignored_and_the_key_is_private_and_removed(tmp_path):
    text, key = listed(2), tmp_path / "key"
    with contextlib.ExitStack() as strangers:

        def intrude():
            assert key.stat().st_mode & 0o077 == 0
            for garbage in (b"", b"\xff", b"GET / HTTP/1.0\r\n" * 9):
                stranger = strangers.enter_context(socket.create_connection(addresses(text)[0]))
                stranger.sendall(garbage)

        both = connect([text] * 2, [key] * 2, meanwhile=intrude)
        assert [job.place() for job in both] == [(0, 2), (1, 2)] and not list(tmp_path.iterdir())
        with ThreadPoolExecutor(2) as pool:
            assert list(pool.map(lambda job: job.allgather(job.place()[0]), both)) == [[0, 1]] * 2
            list(pool.map(lambda job: job.leave(0), both))


def test_a_rank_without_the_key_is_not_admitted(tmp_path):
    notes.write(tmp_path / "old", {"key": "0" * 64, "absent": []})
    for error in connect([listed(2)] * 2, [tmp_path / "key", tmp_path / "old"], wait_s=2):
        assert "rank 1 on 127.0.0.1 does not see the files of rank 0" in str(error)


def test_a_key_that_a_dead_job_has_left_behind_is_given_up_for_the_new_one(tmp_path):
    text, key = listed(2), tmp_path / "key"
    notes.write(key, {"key": "0" * 64, "absent": []})
    first, second = (tcp_start.Seat(text, key, 20.0, {}) for _ in range(2))
    with ThreadPoolExecutor(2) as pool:
        early = pool.submit(second.connect)
        wait_until(key.with_name("key-1").exists, 20, "rank 1 waits")
        both = first.connect(), early.result()
        assert list(pool.map(lambda job: job.allgather("x"), both)) == [["x", "x"]] * 2
        list(pool.map(lambda job: job.leave(0), both))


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

    first, second = connect([listed(2)] * 2, [key] * 2, wait_s=1.5, meanwhile=meanwhile)
    assert isinstance(second, UsageError) and f"{key} {words}; remove it" in str(second)
    assert isinstance(first, UsageError) and "rank 1 on 127.0.0.1" in str(first)


def test_ranks_name_the_one_that_is_missing(tmp_path):
    first, second = connect([listed(3)] * 2, [tmp_path / "key"] * 2, wait_s=1.5)
    for error in first, second:
        assert "rank 2 on 127.0.0.1 did not connect within 1.5 s" in str(error)


def test_ranks_with_different_lists_do_not_connect(tmp_path):
    text = listed(3)
    first, other = connect([text, text.rpartition(",")[0]], [tmp_path / "key"] * 2, wait_s=1.5)
    assert "has another list" in str(first) and "has another list" in str(other)


# Messages and deaths.


def pump(ranks, holds):
    deadline = time.monotonic() + 20
    while not holds():
        assert time.monotonic() < deadline
        for one in ranks:
            one.poll()
        ranks[0].wait(0.002)


def test_messages_of_any_size_arrive_whole_and_in_order(ranks):
    one, other = both = ranks(2)
    rng = random.Random(1)
    sent = [rng.randbytes(rng.choice([0, 1, 15, 16, 1000, 600_000])) for _ in range(60)]
    for data in sent:
        one.send(1, 7, 8, data)
        other.send(0, 7, 8, data)
    pump(both, lambda: all(len(end.arrived[7, 8]) == len(sent) for end in both))
    assert [[data for _, data in end.arrived[7, 8]] for end in both] == [sent, sent]


def test_the_last_rank_continues_if_all_others_have_certainly_ended(ranks):
    last, *others = ranks(3)
    others[0].send(0, 1, 1, b"last words")
    ranks.end(1)
    ranks.end(2)
    pump([last], lambda: last.dead == {1, 2})
    assert list(last.arrived[1, 1]) == [(1, b"last words")]


def test_a_rank_that_reads_nothing_for_longer_than_the_timeout_stays_and_misses_nothing(ranks):
    one, busy = ranks(2, silent_s=2.0)
    for number in range(3000):
        one.send(1, 1, 1, number.to_bytes(2) * 2000)
    until = time.monotonic() + 4.5
    pump([one], lambda: time.monotonic() > until)
    pump([one, busy], lambda: len(busy.arrived[1, 1]) == 3000)
    assert not one.dead and not busy.dead


def test_a_rank_that_one_finds_silent_is_dropped_by_all_and_ends(ranks):
    first, second, silent = ranks(3)
    first._drop(2, SILENT)
    pump([second], lambda: second.dead == {2})
    for _ in range(2):  # also if a caller has caught the error
        with pytest.raises(CutOff, match="continue without it"):
            pump([silent], lambda: False)


def test_a_rank_that_has_finished_still_counts_for_the_larger_side(ranks):
    _, finished, last = ranks(3)
    finished.send(2, LEFT, 1)
    pump([last], lambda: last.dead == {1})
    last._drop(0, SILENT)
    assert last.dead == {0, 1}


def test_ranks_may_fall_silent_one_after_another_down_to_the_last(ranks):
    left = ranks(5)

    def agree():
        return all(len(one.dead) + len(left) == 5 and not one._silent for one in left)

    while len(left) > 2:
        left[0]._drop(left.pop().rank, SILENT)
        pump(left, agree)
    left[0]._drop(1, SILENT)
    assert left[0].dead == {1, 2, 3, 4}


def test_ranks_that_fall_silent_together_count_together(ranks):
    first, second, *_ = ranks(5)
    for gone in 2, 3:
        first._drop(gone, SILENT)
        pump([second, first], lambda: first._dropped_by[gone])  # noqa: B023
    with pytest.raises(CutOff, match="3 of the 5 ranks are silent"):
        first._drop(4, SILENT)


@pytest.mark.parametrize(("rank", "continues"), [(0, True), (1, False)])
def test_of_two_equal_sides_only_that_of_the_lowest_rank_continues(ranks, rank, continues):
    """While its port is open, a lost connection does not prove that the other rank has ended."""
    here = ranks(2)[rank]
    ranks.end(1 - rank, keeps_port=True)
    with contextlib.nullcontext() if continues else pytest.raises(CutOff, match="are silent"):
        pump([here], lambda: here.dead)
    assert here.dead == {1 - rank}


def test_after_its_own_freeze_a_rank_does_not_take_a_closed_port_for_a_death(ranks):
    """The other rank may have dropped it, and finished the run."""
    _, thawed = ranks(2)
    thawed._pulse.stop()
    thawed._pulse._beat -= 60
    ranks.end(0)
    with pytest.raises(CutOff, match="are silent"):
        pump([thawed], lambda: thawed.dead)


# Whole commands.


@pytest.mark.parametrize("number", [2, 3, 5])
def test_random_runs_end_and_can_be_replayed(number, tmp_path):
    assert realtime_runs.run_over_tcp(number, tmp_path) == []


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


FAULTS = '[{cycle=2, nodes=[5]}, {kind="churn", cycle=3, last_cycle=18, nodes=[4]}]'
"""Of the nodes of rank 1, node 5 crashes for good, and node 4 is replaced in every cycle."""

WITH_FAULTS = [
    *("run", "-o", "x.h5"),
    *sets(*UNHURRIED, "run.nodes=9", "run.cycles=18", f"faults.plan={FAULTS}"),
]


def kill_rank_1(folder):
    """Start three ranks and kill one when both faults have begun. Return it and the others."""
    started = realtime_runs.on_loopback(WITH_FAULTS, 3, folder)
    realtime_runs.wait_for_cycle(folder / "x.h5", 4, rank=1)
    # Those that are not rank 0 say their rank first.
    victim = next(one for one in started if "rank 1 of 3" in one.stderr.readline())
    victim.kill()
    finish(victim, 120)
    return victim, [one for one in started if one is not victim]


@pytest.fixture(scope="module")
def stopped(tmp_path_factory):
    """The folder of a run that was stopped after the death of rank 1."""
    folder = tmp_path_factory.mktemp("stopped")
    _, others = kill_rank_1(folder)
    (folder / "x.h5.stop").touch()
    assert [finish(one, 120).code for one in others] == [75, 75]
    (folder / "x.h5.stop").unlink()
    return folder


def test_newcomers_replace_the_nodes_of_a_dead_rank_that_rejoins(tmp_path):
    victim, others = kill_rank_1(tmp_path)
    again = start([*victim.args, "--resume"], tmp_path)
    assert_ends_with_newcomers([*others, again], tmp_path / "x.h5")


@pytest.mark.parametrize("count", [3, 2])
def test_newcomers_replace_the_nodes_of_a_dead_rank_when_the_run_resumes(count, stopped, tmp_path):
    shutil.copytree(stopped, tmp_path, dirs_exist_ok=True)
    started = realtime_runs.on_loopback([*WITH_FAULTS, "--resume"], count, tmp_path)
    assert_ends_with_newcomers(started, tmp_path / "x.h5")


def assert_ends_with_newcomers(started, path):
    ended = [finish(one, 120) for one in started]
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
def test_wrong_usage_is_rejected(more, words, tmp_path):
    done = healmpi("run", "--hosts", listed(1), *more, cwd=tmp_path)
    assert done.code == 2 and words in done.err and not list(tmp_path.iterdir())
