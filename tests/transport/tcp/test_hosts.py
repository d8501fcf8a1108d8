"""Runs on several hosts follow the real network, survive dead hosts, and name those that fail.

A busy machine makes a real-time run INVALID, so the tests accept that reason.
"""

import re
import time

import h5py
import pytest
import realtime_runs
from compare import assert_same, tables
from healmpi_analysis.cli import main as report
from hosts import Hosts
from launch import finish, python, run_command, sets, start
from simulate import execute

from healmpi.clocks.realtime.journal import Code, entries
from healmpi.results import info
from healmpi.results.folder import PartsFolder

pytestmark = pytest.mark.hosts

LEARNS = [
    *("data.dataset=synthetic", "data.samples=600", "model.name=logistic"),
    *("learner.optimizer=sgd", "learner.learning_rate=0.1", "run.nodes=12", "elevator.hub_count=3"),
]
"""All nodes know each other, so nodes 0 to 2 become the hubs. They are on rank 0."""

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


@pytest.mark.mpi
@pytest.mark.parametrize("flavour", ["openmpi", "mpich"])
def test_lockstep_on_three_hosts_has_the_bits_of_one_process(hosts, flavour, tmp_path):
    settings = [*LEARNS, "run.cycles=4", "faults.crash_hubs=all", "faults.crash_cycle=3"]
    command = [*hosts.mpirun(flavour, 3), *HEALMPI, "run", *sets(*settings), "-o", "x.h5"]
    done = run_command(command, tmp_path)
    assert done.code == 0 and "on h1, h2, h3" in done.out, done.err
    assert_same(tables(tmp_path / "x.h5"), tables(execute(settings, tmp_path / "one.h5")), flavour)


# A slow network.


@pytest.mark.mpi
def test_nodes_wait_as_long_as_the_real_network_needs(hosts, tmp_path):
    """A round trip takes twice as long as nodes would wait without the measurement."""
    hosts.delay("h3", 40)
    arguments = real("x.h5", "clock.slack_ms=20", "run.cycles=8")
    done = run_command([*hosts.mpirun("openmpi", 3), *HEALMPI, *arguments], tmp_path)
    path = tmp_path / "x.h5"
    assert done.code in (0, 3) and realtime_runs.complaints(path) == [], done.err
    assert (
        of_ranks(path, "round_trip_us")[0] >= 80_000 and of_ranks(path, "timeout_us")[0] >= 80_000
    )
    assert figures(path)["accuracy_min"] > 0.9 and figures(path)["late_share"] <= 0.05


def test_timeouts_follow_a_network_that_slows_down_as_far_as_the_period_allows(hosts, tmp_path):
    started = {
        name: hosts.start(real(name, "clock.slack_ms=10", *more), tmp_path, port=port)
        for name, port, more in (
            ("long.h5", 7001, ["clock.period_s=0.7", "run.cycles=9"]),
            ("short.h5", 7002, ["clock.period_s=0.1", "run.cycles=60"]),
        )
    }
    for name in started:
        realtime_runs.wait_for_start(tmp_path / name)
    hosts.delay("h3", 60)
    ended = {name: [finish(one, 120) for one in ranks] for name, ranks in started.items()}

    path = tmp_path / "long.h5"
    hops = [one.more[0] for one in entries(PartsFolder(path).journal(0)) if one.code is Code.PACED]
    assert hops[0] < 60_000 < hops[-1] and realtime_runs.complaints(path) == []
    assert figures(path)["late_share"] < figures(tmp_path / "short.h5")["late_share"]

    assert [one.code for one in ended["short.h5"]] == [3, 3, 3]
    assert "% of the messages between ranks came too late" in ended["short.h5"][0].out


# Hosts that die or are cut off.


def test_learning_continues_when_the_host_with_all_hubs_dies(hosts, tmp_path):
    """It also has rank 0, which would have written the results."""
    arguments = real("x.h5", "clock.slack_ms=30", "clock.period_s=0.25", "run.cycles=24")
    ranks, path = hosts.start(arguments, tmp_path, ["h3", "h1", "h2"]), tmp_path / "x.h5"
    realtime_runs.wait_for_start(path)
    time.sleep(1.5)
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
    assert report([str(path), "-o", str(tmp_path / "r")]) == 0
    assert trace in (tmp_path / "r" / "index.html").read_text()


def across_the_cut(path, rank, least_us):
    """How many messages between rank 2 and the others took this long, by a rank's journal."""
    received = [
        one for one in entries(PartsFolder(path).journal(rank)) if one.code is Code.RECEIVED
    ]
    return sum(
        (source >= 8) != (one.node >= 8) and one.tick - sent >= least_us
        for one in received
        for source, sent in zip(one.more[::5], one.more[2::5], strict=True)
    )


def test_a_host_that_is_cut_off_returns_or_counts_as_dead_after_the_timeout(hosts, tmp_path):
    """The run that returns must outlast the start of the other, its timeout and its end."""
    timing = "clock.slack_ms=30", "clock.period_s=0.25"
    started = {
        name: hosts.start(
            [*real(name, *timing, f"run.cycles={cycles}"), "--host-timeout", timeout],
            tmp_path,
            port=port,
        )
        for name, port, timeout, cycles in (("gone.h5", 7002, "3", 36), ("back.h5", 7001, "60", 56))
    }
    for name in started:
        realtime_runs.wait_for_start(tmp_path / name)
    time.sleep(0.5)
    with hosts.cut_off("h3"):
        cut_off = finish(started["gone.h5"].pop(), 120)
    ended = {name: [finish(one, 120) for one in ranks] for name, ranks in started.items()}
    for name, ranks in ended.items():
        assert {one.code for one in ranks} in ({0}, {3}), ranks
        assert realtime_runs.complaints(tmp_path / name) == []

    assert re.findall(r"rank \d on h\d (?=was silent|lost contact)", ended["back.h5"][0].out) == [
        "rank 2 on h3 "
    ]
    assert "rank 2 on h3 was silent for" in ended["back.h5"][0].out
    # Nodes that have given up on a rank just before the cut send it nothing.
    waited = [across_the_cut(tmp_path / "back.h5", rank, 2_500_000) for rank in range(3)]
    assert any(waited) and (of_ranks(tmp_path / "back.h5", "messages_held") >= waited).all()
    assert figures(tmp_path / "back.h5")["live_nodes"] == 12

    assert cut_off.code == 1 and "2 of the 3 ranks are silent" in cut_off.err
    assert "rank 2 on h3 died in cycle" in ended["gone.h5"][0].out
    assert figures(tmp_path / "gone.h5")["live_nodes"] == 8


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
