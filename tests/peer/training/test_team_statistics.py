"""BatchNorm keeps the whole team's statistics when some peers have stopped training."""

import copy

import pytest
import torch
from support.peer.training.stepped_team import SteppedTeam
from torch import nn
from torch.optim.swa_utils import update_bn

WARNING = "BatchNorm's running statistics now describe only"


def feeding(means, deviations=(1, 1, 1), batches=1):
    """A step whose batches have exactly this mean and standard deviation, by member."""

    def train(member, net):
        batch = means[member] + deviations[member] * torch.tensor([[-1.0], [0], [1]])
        for _ in range(batches):
            net(batch.to(net.weight))

    return train


def statistics_of(net):
    return net.running_mean.item(), net.running_var.item()


def norm(momentum=0.5):
    return nn.BatchNorm1d(1, momentum=momentum)


@pytest.mark.parametrize(
    ("momentum", "fragments", "period", "batches"),
    [(0.5, 1, 1, 1), (0.5, 4, 7, 1), (0.1, 2, 2, 4), (1.0, 1, 1, 1), (None, 1, 3, 1)],
)
def test_the_last_peer_keeps_the_mean_of_both(momentum, fragments, period, batches, caplog):
    train = feeding(means=(0, 4), deviations=(1, 3), batches=batches)
    with SteppedTeam(norm(momentum), fragments=fragments, period=period) as team:
        team.run(70, [0, 1], train)
        team.run(40, [1], train)
        assert statistics_of(team.result()) == pytest.approx((2, 5), rel=0.02)
        assert statistics_of(team.nets[1]) == pytest.approx((2, 5), rel=0.02)
    assert not caplog.records


@pytest.mark.gpu
def test_so_does_one_with_bfloat16_on_a_gpu():
    with SteppedTeam(norm().bfloat16().cuda(), fragments=1, period=5) as team:
        team.run(50, [0, 1], feeding((0, 4)))
        team.run(15, [1], feeding((0, 4)))
        assert statistics_of(team.nets[1]) == pytest.approx((2, 1), rel=0.03)


def test_peers_may_finish_one_after_another():
    with SteppedTeam(norm(), count=3, fragments=1) as team:
        for steps, members in (70, [0, 1, 2]), (35, [1, 2]), (20, [2]):
            team.run(steps, members, feeding((0, 3, 9)))
        assert statistics_of(team.result()) == pytest.approx((4, 1), rel=0.02)


def test_a_peer_that_has_stopped_but_keeps_its_share_is_noticed():
    with SteppedTeam(norm(), fragments=1) as team:
        team.run(62, [0, 1], feeding((0, 4)))
        team.run(55, [1], feeding((0, 4)), share=0.5)
        assert statistics_of(team.result()) == pytest.approx((2, 1), rel=0.02)


@pytest.mark.parametrize("scale", [0.1, 3])
def test_the_statistics_follow_an_earlier_layer_that_scales_and_shifts_all_data(scale):
    with SteppedTeam(norm(), fragments=1) as team:
        team.run(70, [0, 1], feeding((0, 4), (1, 3)))
        team.run(40, [1], feeding((1, 1 + 4 * scale), (scale, 3 * scale)))
        expected = 1 + 2 * scale, 5 * scale**2
        assert statistics_of(team.result()) == pytest.approx(expected, rel=0.02)


@pytest.mark.parametrize("later", [0, 0.1])
def test_a_channel_that_hardly_varies_at_the_last_peer_keeps_the_variance_of_the_other(later):
    with SteppedTeam(norm(), fragments=1) as team:
        team.run(70, [0, 1], feeding((0, 0), (2, 0.01)))
        team.run(20, [1], feeding((0, 0), (2, later)))
        assert statistics_of(team.result()) == pytest.approx((0, 2), abs=0.05)


def test_equal_data_give_no_offset_while_the_statistics_still_move():
    with SteppedTeam(norm(), fragments=1) as team:
        for step in range(50):
            team.run(1, [0, 1], feeding((step, step)))
        team.run(30, [1], feeding((50, 50)))
        assert statistics_of(team.result()) == pytest.approx((50, 1), abs=0.01)


def test_a_peer_that_returns_counts_with_its_new_data():
    with SteppedTeam(norm(), fragments=1) as team:
        team.run(40, [0, 1], feeding((0, 4)))
        team.run(20, [1], feeding((0, 4)))
        team.run(70, [0, 1], feeding((8, 4)))
        team.run(20, [1], feeding((8, 4)))
        assert statistics_of(team.result()) == pytest.approx((6, 1), rel=0.02)


def test_a_batch_that_is_not_finite_does_not_spoil_the_offset():
    with SteppedTeam(norm(), fragments=1) as team:
        for steps, members in (30, [0, 1]), (15, [1]):
            for mean, count in (4, steps), (torch.nan, 1), (4, steps):
                team.run(count, members, feeding((0, mean)))
        assert statistics_of(team.result()) == pytest.approx((2, 1), rel=0.03)


@pytest.mark.parametrize(("other_mean", "warnings"), [(0, 1), (4, 0)])
def test_after_longer_apart_than_together_a_peer_has_its_own(other_mean, warnings, caplog):
    with SteppedTeam(norm(), fragments=1) as team:
        team.run(40, [0, 1], feeding((other_mean, 4)))
        team.run(80, [1], feeding((other_mean, 4)))
        assert statistics_of(team.result()) == pytest.approx((4, 1), rel=0.001)
    assert caplog.text.count(WARNING) == len(caplog.records) == warnings


def test_a_peer_that_was_always_alone_has_the_bits_of_plain_torch():
    plain = norm(0.1)
    with SteppedTeam(plain, count=1, period=1000) as team:
        for step in range(60):
            train = feeding([step / 7])
            train(0, plain)
            team.run(1, [0], train)
        assert statistics_of(team.nets[0]) == statistics_of(plain)


def test_a_trained_network_serves_the_first_site_as_if_calibrated_on_both():
    torch.manual_seed(0)
    teacher = torch.randn(8, 4)
    shift = torch.randn(8)
    net = nn.Sequential(nn.Linear(8, 16), nn.BatchNorm1d(16), nn.ReLU(), nn.Linear(16, 4))

    def batch(site, size):
        x = torch.randn(size, 8)
        return x + site * shift, (x @ teacher).argmax(1)

    def train(site, net):
        x, y = batch(site, 64)
        optimizers[site].zero_grad()
        nn.functional.cross_entropy(net(x), y).backward()
        optimizers[site].step()

    with SteppedTeam(net, fragments=1) as team:
        optimizers = [torch.optim.SGD(net.parameters(), 0.2) for net in team.nets]
        team.run(120, [0, 1], train)
        team.run(80, [1], train)
        result = team.result()
    x, y = batch(0, 3000)

    def accuracy(calibrated_on=()):
        net = copy.deepcopy(result)
        if calibrated_on:
            update_bn([batch(site, 3000) for site in calibrated_on], net)
        return (net(x).argmax(1) == y).float().mean().item()

    assert accuracy() == pytest.approx(accuracy(calibrated_on=[0, 1]), abs=0.03)
    assert accuracy() > accuracy(calibrated_on=[1]) + 0.1
