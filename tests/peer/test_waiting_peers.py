"""Peers on loopback with `wait=True`. Each trains in a thread of its own."""

import contextlib
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
from support import launch
from support.peer.peers import DEADLINE_S, Tally, Team

from healmpi.results import peer_log

RATE = 0.01

OTHER_PROCESS = """
import sys, torch, healmpi
listen, join, key = sys.argv[1:]
model = torch.nn.Module()
model.counts = torch.nn.Parameter(torch.zeros(300))
options = {"rule.codec": "none"}
with healmpi.Peer(model, listen=listen, join=join, key=key, options=options, wait=True) as peer:
    while True:
        model.counts.data[2] += 1
        peer.step()
"""


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path, {"rule.codec": "none"}) as team:
        yield team


@contextlib.contextmanager
def training(team, learn):
    """Yields for each peer a growing list: some of its values after each step."""
    histories = [[] for _ in team.peers]
    is_over = threading.Event()

    def train(number):
        with team.peers[number] as peer:
            while not is_over.is_set():
                learn(number)
                peer.step()
                histories[number].append(sample_of(team.models[number].counts))

    with ThreadPoolExecutor(len(team.peers)) as pool:
        loops = [pool.submit(train, number) for number in team.peers]
        try:
            yield histories
        finally:
            is_over.set()
            for loop in loops:
                loop.result()


def sample_of(values):
    return tuple(values[:: len(values) // 300].tolist())


def next_steps(histories, count):
    """The first peer's next models. The other peers must have had them too, bit for bit."""
    start = len(histories[0])
    launch.wait_until(lambda: len(histories[0]) > start + count + 1, DEADLINE_S, "further steps")
    models = histories[0][start : start + count]
    assert all({*models} <= {*history} for history in histories[1:])
    return torch.tensor(models)


def await_common_models(histories):
    """Wait until all peers have had the same 20 new models."""
    start = len(histories[0])

    def have_come():
        return len({*histories[0][start:]}.intersection(*histories[1:])) >= 20

    launch.wait_until(have_come, DEADLINE_S, "all train together")


def loss_of(values, number):
    """It has no minimum, and the gradient of each value depends on that value alone."""
    return (torch.sin(values + number) + number * values).sum()


@pytest.mark.parametrize("size", [300, 120_000])
def test_sgd_peers_equal_one_process_with_the_mean_gradient(team, size):
    def learn(number):
        optimizers[number].zero_grad()
        loss_of(team.models[number].counts, number).backward()
        optimizers[number].step()

    for number in range(3):
        model = Tally(size)
        model.counts.data = torch.linspace(-3, 3, size)
        team.add(number, [0][:number], model, wait=True)
    optimizers = [torch.optim.SGD(model.parameters(), RATE) for model in team.models.values()]
    with training(team, learn) as histories:
        await_common_models(histories)
        first, *following = next_steps(histories, 30)

    expected = torch.nn.Parameter(first)
    optimizer = torch.optim.SGD([expected], RATE)
    for values in following:
        optimizer.zero_grad()
        (sum(loss_of(expected, number) for number in range(3)) / 3).backward()
        optimizer.step()
        torch.testing.assert_close(values, expected.data, rtol=1e-5, atol=1e-5)


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
def test_a_dead_member_holds_the_others_up_only_until_it_is_suspected(
    team, tmp_path, caplog, fault
):
    def learn(number):
        team.models[number].counts.data[number] += 1

    first = team.add(0, wait=True, linger=0)
    team.add(1, [0], wait=True, linger=0)
    command = [sys.executable, "-c", OTHER_PROCESS, team.addresses[2], team.addresses[0], team.key]
    with launch.start(command, tmp_path) as process, contextlib.ExitStack() as stack:
        stack.callback(process.kill)
        launch.wait_until(lambda: len(first.members) == 3, DEADLINE_S, "it has joined")
        with training(team, learn) as histories:
            await_common_models(histories)
            mark = histories[0][-1][2] + 10
            launch.wait_until(lambda: histories[0][-1][2] > mark, DEADLINE_S, "it trains")
            before = next_steps(histories, 10)
            process.send_signal(fault)
            launch.wait_until(lambda: len(first.members) == 2, DEADLINE_S, "it is suspected")
            await_common_models(histories)
            after = next_steps(histories, 10)
    assert before.diff(dim=0)[:, :3].tolist() == [pytest.approx([1 / 3] * 3, abs=0.01)] * 9
    assert after.diff(dim=0)[:, :3].tolist() == [pytest.approx([0.5, 0.5, 0], abs=0.01)] * 9
    assert "goes on without it" not in caplog.text


def test_status_and_log_show_an_average_at_each_step_without_age(team, tmp_path):
    def learn(number):
        team.models[number].counts.data[number] += 1

    def is_shown():
        rows = [*first.status()["members"], *peer_log.read(path).freshness[-1:]]
        figures = [(row["interval_steps"], row["age_steps"]) for row in rows]
        return figures == [pytest.approx((1, 0), abs=0.05)] * 3

    path = tmp_path / "log.h5"
    first = team.add(0, wait=True, log=path)
    team.add(1, [0], wait=True)
    with training(team, learn):
        launch.wait_until(is_shown, DEADLINE_S, "both members and the log have the figures")
        assert [member["precision"] for member in first.status()["members"]] == ["none"] * 2
