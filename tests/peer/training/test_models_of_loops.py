"""The loop's model is the team's model, whatever else the loop keeps or wraps around it."""

import copy
import time

import pytest
import torch
from support.peer.peers import DEADLINE_S, Team
from support.peer.training import own_loops
from torch import nn

from healmpi.settings import UsageError


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path) as made:
        yield made


def linear(seed, dtype=torch.float32):
    torch.manual_seed(seed)
    return nn.Linear(8, 4, bias=False, dtype=dtype)


def pulled_to(target):
    return lambda net: (net.weight.float() - target).square().sum() / 4


def train(team, loops, rounds):
    """Each peer makes a step of its loop before each `peer.step()`."""
    goal = max(peer.round for peer in team.peers.values()) + rounds

    def steps_and_is_done():
        if all(peer.round >= goal for peer in team.peers.values()):
            return True
        for loop in loops:
            loop.step()
        return False

    team.until(steps_and_is_done)


def wait_until_met(team):
    team.until(lambda: all(len(peer.members) == len(team.peers) for peer in team.peers.values()))


def warnings_of(caplog):
    return [record.message for record in caplog.records if record.levelname == "WARNING"]


KINDS = [
    (own_loops.Masters, torch.bfloat16),
    (own_loops.FlatMasters, torch.float16),
    (own_loops.MastersByHand, torch.bfloat16),
    (own_loops.StateMasters, torch.bfloat16),
    (own_loops.Lookahead, torch.float32),
]


@pytest.mark.parametrize(("kind", "dtype"), [*KINDS, (own_loops.HiddenMasters, torch.float32)])
def test_a_newcomer_with_its_own_weights_does_not_spoil_a_trained_team(kind, dtype, team):
    """Nothing but weight decay moves the model, so nothing would repair it."""
    founder = linear(0, dtype)
    founder.weight.data += 3
    loop = kind(linear(1, dtype), lambda net: 1e-3 * net.weight.float().sum())
    team.add(0, model=founder, linger=DEADLINE_S)
    team.add(1, through=[0], model=loop.net, linger=DEADLINE_S)
    for _ in range(10):
        loop.step()
        team.peers[1].step()
    team.finish()
    assert torch.equal(founder.weight, loop.net.weight)
    torch.testing.assert_close(
        founder.weight.float(), linear(0, dtype).weight.float() + 3, rtol=0, atol=0.2
    )


class Climb(nn.Module):
    """Its loss raises one row alone, which so shows the steps of one peer."""

    def __init__(self, seed, dtype):
        super().__init__()
        self.weight = nn.Parameter(linear(seed, dtype).weight.detach() / 10)
        self.row = -1

    def loss(self):
        return -0.1 * self.weight[self.row].float().sum()


@pytest.mark.parametrize(("kind", "dtype"), KINDS)
def test_each_step_on_own_weights_counts_once(kind, dtype, team, caplog, monkeypatch):
    """Each of two peers has the share 1/2, so the team goes half as far as each would alone."""
    monkeypatch.setattr(own_loops, "DECAY", 0)
    team.options = team.options | {"rule.step": "mean"}
    loops = [kind(Climb(number, dtype), Climb.loss) for number in range(2)]
    first = loops[0].net.weight.detach().float().clone()
    alone = kind(Climb(2, dtype), Climb.loss)
    first_alone = alone.net.weight.detach().float().clone()
    for number, loop in enumerate(loops):
        team.add(number, through=range(number), model=loop.net, linger=DEADLINE_S)
    loops[0].net.row = -2
    train(team, [*loops, alone], rounds=8)  # in the last rows, until both have their shares

    alone.net.row = 0
    for _ in range(100):
        for number, loop in enumerate(loops):
            loop.net.row = number
            loop.step()
            team.peers[number].step()
        alone.step()
        time.sleep(0.01)
    team.finish()

    expected = (alone.net.weight.detach().float() - first_alone)[0].mean() / 2
    for loop in loops:
        risen = (loop.net.weight.detach().float() - first)[:2].mean(1)
        torch.testing.assert_close(risen, expected.expand(2), rtol=0.05, atol=0)
        for _ in range(5):  # the loop's own weights have the other peer's row too
            loop.step()
        other_row = (loop.net.weight.detach().float() - first)[1 - loop.net.row]
        torch.testing.assert_close(other_row, expected.expand(8), rtol=0.1, atol=0)
    assert not warnings_of(caplog)


def test_peers_that_pull_apart_with_plain_steps_meet_between_their_optima(team, caplog):
    loops = [own_loops.ByHand(linear(0), pulled_to(target)) for target in (1, 3)]
    for number, loop in enumerate(loops):
        loop.loss = lambda net, loss=loop.loss: 20 * loss(net)  # half of the way in each step
        team.add(number, through=range(number), model=loop.net, linger=DEADLINE_S)
    train(team, loops, rounds=10)
    team.finish()
    assert torch.equal(loops[0].net.weight, loops[1].net.weight)
    assert ((loops[0].net.weight - 2).abs() < 0.7).all() and not warnings_of(caplog)


class Centre(nn.Module):
    """Sets itself from its first batch."""

    def __init__(self):
        super().__init__()
        self.shift = nn.Parameter(torch.zeros(3))
        self.register_buffer("is_set", torch.tensor(False))
        self.register_buffer("order", torch.randperm(50))

    def forward(self, x):
        if not self.is_set:
            self.shift.data.copy_(-x.mean(0))
            self.is_set.fill_(True)
        return x + self.shift


def test_a_newcomer_gets_integer_and_boolean_buffers(team):
    torch.manual_seed(0)
    founder = Centre()
    newcomer = Centre()
    founder(torch.full((8, 3), -5.0))
    team.add(0, model=founder)
    team.add(1, through=[0], model=newcomer)
    assert newcomer(torch.zeros(8, 3)).unique().tolist() == [5]
    assert torch.equal(newcomer.order, founder.order)


def test_integer_buffers_that_differ_at_the_end_are_named(team, caplog):
    for number in range(2):
        team.add(number, through=range(number), model=Centre(), linger=DEADLINE_S)
    wait_until_met(team)
    team.models[1].order += 1
    team.finish()
    assert any("order" in text and "is_set" not in text for text in warnings_of(caplog))


def with_average():
    net = linear(0)
    parts = {"net": net, "average": copy.deepcopy(net), "base": linear(1)}
    model = nn.ModuleDict(parts)
    model["average"].requires_grad_(False)
    model["base"].requires_grad_(False)
    return model


def test_a_peer_restarts_from_its_checkpoint_and_gets_the_moving_average_of_the_team(team):
    founder = with_average()
    team.add(0, model=founder)
    founder["average"].weight.data += 1
    team.peers[0].step()
    restarted = with_average()
    restarted["average"].weight.data += 2
    team.add(1, through=[0], model=restarted)
    assert torch.equal(restarted["average"].weight, linear(0).weight + 1)

    stranger = with_average()
    stranger["base"].weight.data += 1
    with pytest.raises(UsageError, match=r"frozen base\.weight.*model\.local"):
        team.add(2, through=[1], model=stranger)


def test_a_newcomer_with_other_frozen_values_is_refused(team):
    team.add(0, model=with_average())
    stranger = with_average()
    stranger["base"].weight.data += 1
    with pytest.raises(UsageError, match=r"frozen base\.weight"):
        team.add(1, through=[0], model=stranger)


def test_wrapped_and_plain_models_form_one_team(team):
    team.options = team.options | {"model.local": ["1.*"]}
    nets = [nn.Sequential(linear(seed), linear(seed + 10)) for seed in range(3)]
    wrapped = nets[0], torch.compile(nets[1], backend="eager"), nn.DataParallel(nets[2])
    for number, model in enumerate(wrapped):
        team.add(number, through=range(number), model=model)
    for seed, net in enumerate(nets):
        assert torch.equal(net[0].weight, linear(0).weight)
        assert torch.equal(net[1].weight, linear(seed + 10).weight)


def test_a_layer_that_is_added_later_reaches_a_newcomer(team, caplog):
    net = nn.Sequential(linear(0))
    peer = team.add(0, model=net)
    net.append(nn.BatchNorm1d(2))
    net[1].running_mean += 7
    peer.step()
    other = nn.Sequential(linear(0), nn.BatchNorm1d(2))
    team.add(1, [0], other, stage=1)
    assert other[1].running_mean.tolist() == [7, 7]
    assert not warnings_of(caplog)


def test_the_global_model_of_a_peer_that_only_watches_follows_the_team(team):
    watcher = team.add(0, model=linear(0))
    net = linear(1)
    worker = team.add(1, through=[0], model=net)
    for _ in range(8):
        net.weight.data += 0.5
        worker.step()
    expected = linear(0).weight + 4
    deadline = time.monotonic() + DEADLINE_S
    while not torch.allclose(watcher.global_model().weight, expected, atol=1e-4):
        assert time.monotonic() < deadline, "the watcher has not got the whole of the steps"
        worker.step()
        time.sleep(0.01)


@pytest.mark.filterwarnings("ignore:Full backward hook")
def test_a_private_newcomer_with_masters_stays_near_the_team(team, tmp_path, caplog):
    pytest.importorskip("opacus")
    team.options = team.options | {"privacy.unit": "sample", "privacy.noise": 0.01}
    team.add(0, model=linear(0), spent=tmp_path / "0.spent")
    net = linear(1)
    optimizer = own_loops.StateMasterSgd([net.weight])
    peer = team.add(1, through=[0], model=net, spent=tmp_path / "1.spent")
    samples = torch.utils.data.TensorDataset(torch.ones(40, 8))
    optimizer, loader = peer.make_private(optimizer, torch.utils.data.DataLoader(samples, 10))
    for (batch,) in loader:
        optimizer.zero_grad()
        (1e-3 * net(batch).mean()).backward()
        optimizer.step()
        peer.step()
    torch.testing.assert_close(net.weight, linear(0).weight, rtol=0, atol=0.02)
    assert not warnings_of(caplog)
