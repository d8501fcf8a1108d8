"""Runs on several hosts follow the real network, survive dead hosts, and name those that fail.

A busy machine makes a real-time run INVALID, so the tests accept that reason.
"""

import re
import time

import h5py
import pytest
from healmpi_analysis.cli import main as report
from support.clocks import realtime_runs
from support.launch import finish, python, run_command, sets, start, wait_for_start
from support.results.compare import assert_same, tables
from support.runs.simulate import execute
from testbed.hosts import Hosts

from healmpi.clocks.realtime.journal import Code, entries
from healmpi.results import info
from healmpi.results.folder import PartsFolder

pytestmark = pytest.mark.hosts

LEARNS = [
    *("data.dataset=synthetic", "data.samples=600", "model.name=logistic"),
    *("learner.optimizer=sgd", "learner.learning_rate=0.1", "run.nodes=12", "elevator.hub_count=3"),
]
"""All nodes know each other, so nodes 0 to 2 become the hubs. They are on rank 0."""

UNHURRIED = "clock.slack_ms=100", "clock.period_s=0.6"
"""For runs in which models must arrive, also on a busy machine."""

IN_LOCKSTEP = [*LEARNS, "run.cycles=4", "faults.crash_hubs=all", "faults.crash_cycle=3"]

HEALMPI = ["-m", "mpi4py", "-m", "healmpi"]


@pytest.fixture
def hosts():
    with Hosts(3) as made:
        yield made


def real(name, *more):
    return ["run", *sets("clock.kind=realtime", *LEARNS, *more), "-o", name]


def figures(path):
    return {one.name: one.value for one in info.conclusion(path)[1]}


def of_ranks(path, name):
    with h5py.File(path) as file:
        return file["ranks"][name][:]


def journal(path, rank):
    return entries(PartsFolder(path).journal(rank))


def messages_of(entry):
    """The rank of the sender and the time under way, for each message that an entry records."""
    sent = zip(entry.more[::5], entry.more[2::5], strict=True)
    return [(source // 4, entry.tick - tick) for source, tick in sent]


@pytest.fixture(scope="module")
def alone(tmp_path_factory):
    return tables(execute(IN_LOCKSTEP, tmp_path_factory.mktemp("alone") / "x.h5"))


@pytest.mark.mpi
@pytest.mark.parametrize("flavour", ["openmpi", "mpich"])
@pytest.mark.gate
def test_lockstep_on_three_hosts_has_the_bits_of_one_process(hosts, flavour, alone, tmp_path):
    command = [*hosts.mpirun(flavour, 3), *HEALMPI, "run", *sets(*IN_LOCKSTEP), "-o", "x.h5"]
    done = run_command(command, tmp_path)
    assert done.code == 0 and "on h1, h2, h3" in done.out, done.err
    assert_same(tables(tmp_path / "x.h5"), alone, flavour)


# A slow network.


def hops(path, rank):
    """How long the nodes of a rank waited for a message, after each change."""
    return [one.more[0] for one in journal(path, rank) if one.code is Code.PACED]


def punctual(path, rank):
    """The times under way of the messages from other ranks that came within a hop.

    The first messages after a change of the hop are left out: they may have come before it.
    """
    times = []
    for one in journal(path, rank):
        if one.code is Code.PACED:
            hop, first_tick = one.more[0], None
        elif one.code is Code.RECEIVED:
            first_tick = first_tick or one.tick
            crossed = [took for sender, took in messages_of(one) if sender != rank]
            if one.tick != first_tick:
                times += [took for took in crossed if took <= hop]
    return times


def assert_slow_messages_are_not_late(path, slow_us):
    """No message that came within a hop counts as late, although some took longer than this."""
    times = [punctual(path, rank) for rank in range(3)]
    not_late = of_ranks(path, "messages_crossed") - of_ranks(path, "messages_late")
    assert (not_late >= [len(of_rank) for of_rank in times]).all()
    assert any(took > slow_us for of_rank in times for took in of_rank)


@pytest.mark.mpi
def test_nodes_wait_as_long_as_the_real_network_needs(hosts, tmp_path):
    """A round trip takes twice as long as nodes would wait without the measurement.

    tests/clocks/realtime/test_measured_pace.py checks what they learn with these timeouts.
    """
    hosts.delay("h3", 40)
    arguments = real("x.h5", "clock.slack_ms=20", "run.cycles=8")
    done = run_command([*hosts.mpirun("openmpi", 3), *HEALMPI, *arguments], tmp_path)
    path = tmp_path / "x.h5"
    assert done.code in (0, 3) and realtime_runs.complaints(path) == [], done.err
    round_trip = of_ranks(path, "round_trip_us")[0]
    assert round_trip >= 80_000 and of_ranks(path, "timeout_us")[0] >= 80_000
    for rank in range(3):
        assert min(hops(path, rank)) >= 20_000 + 3 * round_trip // 4
    assert_slow_messages_are_not_late(path, 40_000)


def slowed_down(hosts, path, *settings):
    """Execute a run in which h3 gets a delay of 60 ms. Return how each rank has ended."""
    begin_delay = hosts.prepare_delay("h3", 60)
    ranks = hosts.start(real(path.name, "clock.slack_ms=10", *settings), path.parent)
    wait_for_start(path)
    begin_delay()
    ended = [finish(one, 120) for one in ranks]
    assert realtime_runs.complaints(path) == []
    return ended


def test_timeouts_follow_a_network_that_slows_down(hosts, tmp_path):
    """In a ring, nodes keep sending to neighbours whose messages were late."""
    path = tmp_path / "x.h5"
    slowed_down(hosts, path, "run.algorithm=ring", "clock.period_s=0.7", "run.cycles=9")
    for rank in range(3):
        first, *_, last = hops(path, rank)
        assert first < 60_000 < last
    assert_slow_messages_are_not_late(path, 60_000)


def test_timeouts_follow_the_network_only_as_far_as_the_period_allows(hosts, tmp_path):
    """The four hops of an overlay step must fit into the period."""
    path = tmp_path / "x.h5"
    ended = slowed_down(hosts, path, "clock.period_s=0.2", "run.cycles=20")
    assert max(hops(path, 0)) == 49_999
    assert [one.code for one in ended] == [3, 3, 3]
    assert "% of the messages between ranks came too late" in ended[0].out


# Hosts that die or are cut off.


@pytest.mark.gate
def test_learning_continues_when_the_host_with_all_hubs_dies(hosts, tmp_path):
    """It also has rank 0, which would have written the results.

    Healing can take nine cycles. New hubs first wait for the answers of the dead ones, then for a
    coordinator whose proposal has expired meanwhile, and then for that coordinator's promise.
    """
    arguments = real("x.h5", *UNHURRIED, "run.cycles=20")
    ranks, path = hosts.start(arguments, tmp_path, ["h3", "h1", "h2"]), tmp_path / "x.h5"
    realtime_runs.wait_for_cycle(path, 5)
    hosts.crash("h3")
    dead, first, other = (finish(one, 120) for one in ranks)
    assert dead.code == -9 and first.code == other.code in (0, 3), first.err
    assert realtime_runs.complaints(path) == []

    with h5py.File(path) as file:
        alive, faults = file["cycles/alive"][:], file["faults"]
        cycle = faults["cycle"][0]
        assert faults["node"][:].tolist() == [0, 1, 2, 3]
        assert alive[: cycle - 1].all() and not alive[cycle - 1 :, :4].any() and alive[:, 4:].all()
        loss = file["cycles/loss"][:, 4:].mean(axis=1)
        assert loss[-1] < loss[cycle - 1] and file["groups/coordinator"][-1] >= 4
    found = figures(path)
    trace = (
        f"rank 0 on h3 died in cycle {cycle}; noticed after {found['noticed_ms']:.0f} ms, "
        f"healed after {found['healed_ms']:.0f} ms"
    )
    assert "rank 0 on h3 has died" in first.err
    assert trace in first.out and trace in info.describe(path)
    assert report([str(path), "--no-figures", "-o", str(tmp_path / "r")]) == 0
    assert trace in (tmp_path / "r" / "index.html").read_text()


def across_the_cut(path, rank, least_us):
    """How many messages between rank 2 and the others took this long, by a rank's journal."""
    return sum(
        (sender == 2) != (rank == 2) and took >= least_us
        for one in journal(path, rank)
        if one.code is Code.RECEIVED
        for sender, took in messages_of(one)
    )


def test_a_host_that_is_cut_off_returns(hosts, tmp_path):
    """The run must outlast the cut and TCP's next attempt, which may take as long again."""
    path = tmp_path / "x.h5"
    arguments = [*real(path.name, *UNHURRIED, "run.cycles=20"), "--host-timeout", "60"]
    ranks = hosts.start(arguments, tmp_path)
    realtime_runs.wait_for_cycle(path, 2)
    with hosts.cut_off("h3"):
        time.sleep(3.5)
    ended = [finish(one, 120) for one in ranks]
    assert {one.code for one in ended} in ({0}, {3}), ended
    assert realtime_runs.complaints(path) == []

    named = re.findall(r"rank \d on h\d (?=was silent|lost contact)", ended[0].out)
    assert named == ["rank 2 on h3 "]
    assert "rank 2 on h3 was silent for" in ended[0].out
    # Nodes that have given up on a rank just before the cut send it nothing.
    waited = [across_the_cut(path, rank, 2_500_000) for rank in range(3)]
    assert any(waited) and (of_ranks(path, "messages_held") >= waited).all()
    assert figures(path)["live_nodes"] == 12


def test_a_host_that_is_cut_off_counts_as_dead_after_the_timeout(hosts, tmp_path):
    path = tmp_path / "x.h5"
    arguments = [*real(path.name, *UNHURRIED, "run.cycles=15"), "--host-timeout", "3"]
    *others, last = hosts.start(arguments, tmp_path)
    realtime_runs.wait_for_cycle(path, 2)
    with hosts.cut_off("h3"):
        cut_off = finish(last, 120)
    ended = [finish(one, 120) for one in others]
    assert {one.code for one in ended} in ({0}, {3}), ended
    assert realtime_runs.complaints(path) == []

    assert cut_off.code == 1 and "2 of the 3 ranks are silent" in cut_off.err
    assert "rank 2 on h3 died in cycle" in ended[0].out
    assert figures(path)["live_nodes"] == 8


# Mistakes that are named at the start.

OWN_FOLDER = '[ "$(hostname)" != h3 ] || { mount -t tmpfs none "$PWD" && cd "$PWD"; }; exec "$@"'
"""For a shell in a mount namespace: on h3 the current folder is one that no other host sees."""


@pytest.mark.mpi
def test_a_host_that_does_not_see_the_folder_is_named(hosts, tmp_path):
    *launcher, interpreter = hosts.mpirun("mpich", 3)
    own = ["unshare", "--mount", "sh", "-c", OWN_FOLDER, "-", interpreter]
    done = finish(start([*launcher, *own, *HEALMPI, "run", "-o", "x.h5"], tmp_path), 120)
    assert done.code == 2 and "that h1 writes there cannot be seen on h3" in done.err
    assert not list(tmp_path.iterdir())


@pytest.mark.mpi
def test_hosts_that_mpi_cannot_reach_are_named(hosts, tmp_path):
    """Docker gives every host the same address, which Open MPI then tries to use."""
    for name in hosts.names:
        docker = "link add docker0 up type veth peer name container", "link set container up"
        hosts.ip(name, *docker, "address add 172.17.0.1/16 dev docker0")
    arguments = [*HEALMPI, "run", "--dry-run", "--host-timeout"]
    done = run_command([*hosts.mpirun("openmpi", 2), *arguments, "2"], tmp_path)
    assert done.code and "rank 1 on h2 cannot reach rank 0 within 2 s" in done.err
    mended = hosts.mpirun("openmpi", 2, "--mca", "btl_tcp_if_include", "eth0")
    assert run_command([*mended, *arguments, "60"], tmp_path).code == 0


@pytest.mark.parametrize(
    ("listed", "words"),
    [
        ("{h3},{h1}", "rank 0 on {h3}, port 7460, cannot be reached from h1 within 2 s"),
        ("{h2},{h3}", "none of these addresses belongs to h1"),
        ("localhost,{h2}", "localhost means 127.0.0.1 on h1, which other hosts cannot reach"),
    ],
)
def test_a_list_of_hosts_that_cannot_work_is_explained(hosts, listed, words, tmp_path):
    addresses = {name: hosts.address(name) for name in hosts.names}
    more = ["--hosts", listed.format(**addresses), "--host-timeout", "2"]
    done = run_command([*hosts.on("h1"), python(), "-m", "healmpi", *real("x.h5"), *more], tmp_path)
    assert done.code == 2 and words.format(**addresses) in done.err
