"""What a Guard releases and charges, and the steps of its optimizer, without a team."""

import contextlib
import copy
import json
import math

import numpy as np
import pytest
import torch
from support.peer.training.lone_loop import LoneLoop
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from healmpi import UsageError
from healmpi.learning.privacy.options import PrivacySettings
from healmpi.peer.options import plan_of
from healmpi.peer.privacy.guard import Guard
from healmpi.peer.training.initial_state import model_info_of
from healmpi.peer.training.model.borrowed import BorrowedModel

pytest.importorskip("opacus")
pytestmark = pytest.mark.filterwarnings("ignore:Full backward hook is firing")

FAINT = 1e-9


@pytest.fixture(autouse=True)
def seeded():
    with torch.random.fork_rng():
        torch.manual_seed(0)
        yield


@pytest.fixture
def guard_of(tmp_path):
    def make(model, unit="node", noise=FAINT, clip_norm=5.0, **others):
        settings = PrivacySettings(unit=unit, noise=noise, clip_norm=clip_norm, **others)
        guard = Guard(settings, model, local_steps=10, spent=tmp_path / "spent")
        stack.callback(guard.close)
        return guard

    with contextlib.ExitStack() as stack:
        yield make


def charged(guard, tmp_path):
    guard.close()
    return sum(use["steps"] for use in json.loads((tmp_path / "spent").read_text())["uses"])


# The unit "node".


@pytest.fixture
def peer(guard_of):
    with LoneLoop(fragments=1, guard_of=guard_of) as peer:
        peer.loop.join(0)
        yield peer


def test_an_update_is_clipped_in_the_model_too_and_one_without_steps_is_free(peer, tmp_path):
    peer.step(torch.tensor([30, 0, 40]))
    for _ in range(2):
        peer.loop.flush()
        assert peer.submitted() == peer.module.values() == [13, 20, 34, 40]
    assert charged(peer.guard, tmp_path) == 1


def test_a_copy_is_clipped_and_the_model_stays(peer):
    peer.step(torch.tensor([30, 0, 40]))
    peer.loop.submit_copy(peer.model.read())
    assert peer.submitted() == [13, 20, 34, 40]
    assert peer.module.values() == [40, 20, 70, 40]


def test_a_step_beyond_the_budget_is_undone(peer):
    peer.guard.budget.left = 0
    with pytest.raises(UsageError, match="used up"):
        peer.step()
    assert peer.module.values() == [10, 20, 30, 40]


def test_a_diverged_model_releases_only_noise_with_one_warning(peer, caplog):
    for change in 0, math.nan, math.nan:
        peer.step(change)
        peer.loop.flush()
        assert peer.submitted() == [10, 20, 30, 40]
        assert caplog.text.count("only noise") == (change != 0)


def test_after_a_buffer_has_changed_nothing_is_released(peer):
    peer.module.mean += 1
    with pytest.raises(UsageError, match="mean has changed without noise"):
        peer.loop.flush()
    peer.module.mean -= 1
    with pytest.raises(UsageError, match="mean has changed without noise"):
        peer.loop.submit_copy(peer.model.read())


# The unit "sample".


class PrivateLoop:
    """A linear model of zeros. With its output as the loss, a sample is its own gradient."""

    def __init__(self, guard_of, samples=((30, 40), (1, 2)), reduction="sum", batch=2, **settings):
        samples = torch.as_tensor(samples, dtype=torch.float32)
        self.net = nn.Linear(samples.shape[1], 1, bias=False)
        nn.init.zeros_(self.net.weight)
        self.guard = guard_of(BorrowedModel(self.net), "sample", **settings)
        optimizer = torch.optim.SGD(self.net.parameters(), lr=1)
        loader = DataLoader(TensorDataset(samples), batch)
        self.optimizer, self.loader = self.guard.make_private(optimizer, loader, reduction)

    def backward(self, loss_of=torch.sum):
        (batch,) = next(iter(self.loader))
        loss = loss_of(self.net(batch))
        loss.backward()
        return loss

    def step(self, loss_of=torch.sum):
        """Returns the sum of the private gradients so far."""
        self.optimizer.zero_grad()
        self.backward(loss_of)
        self.optimizer.step()
        return (-self.net.weight[0]).tolist()


def near(*values):
    return pytest.approx(values, abs=1e-4)


@pytest.mark.parametrize(("reduction", "divisor"), [("sum", 1), ("mean", 2)])
def test_each_sample_is_clipped_on_its_own(guard_of, caplog, reduction, divisor):
    loop = PrivateLoop(guard_of, reduction=reduction)
    assert loop.step(getattr(torch, reduction)) == near((3 + 1) / divisor, (4 + 2) / divisor)
    assert caplog.text == ""


@pytest.mark.parametrize(("reduction", "deviation"), [("sum", 15), ("mean", 15 / 4)])
def test_the_noise_is_divided_by_the_expected_batch_size(guard_of, reduction, deviation):
    """Abadi et al. 2016, Algorithm 1. The tolerance is seven standard errors."""
    loop = PrivateLoop(guard_of, torch.zeros(12, 10_000), reduction, batch=4, noise=3.0)
    assert np.std(loop.step()) == pytest.approx(deviation, rel=0.05)


def test_a_step_takes_a_closure_and_calls_the_hook_of_opacus(guard_of):
    loop = PrivateLoop(guard_of)
    seen = []
    loop.optimizer.attach_step_hook(lambda optimizer: seen.append(optimizer.params[0].grad[0]))
    assert loop.optimizer.step(loop.backward) == 0
    assert seen[0].tolist() == near(4, 6)
    assert loop.optimizer.steps == 1


@pytest.mark.parametrize(
    ("combine", "expected"),
    [
        (lambda loss, penalty: loss - penalty, (-96, -94)),
        (lambda loss, penalty: torch.stack([loss, penalty]).sum(), (104, 106)),
        (lambda loss, penalty: 2 * (loss + penalty), (205, 208)),
        (lambda loss, penalty: (loss + penalty) / 2, (53.5, 55)),
        (lambda loss, penalty: (loss + penalty) * loss.detach(), None),
        (lambda loss, penalty: loss + penalty / (loss + 1), None),
        (lambda loss, penalty: (loss.expand(2) + penalty).sum(), None),
    ],
)
def test_a_penalty_passes_unclipped_only_as_a_summand(guard_of, combine, expected):
    def loss_of(output):
        return combine(output.sum(), 100 * loop.net.weight.sum())

    loop = PrivateLoop(guard_of)
    if expected is None:
        with pytest.raises(UsageError, match="meets the samples"):
            loop.step(loss_of)
        assert loop.step() == near(4, 6)
    else:
        assert loop.step(loss_of) == near(*expected)


def test_a_change_of_grad_is_ignored_with_one_warning(guard_of, caplog):
    loop = PrivateLoop(guard_of)
    for _ in range(2):
        loop.backward()
        loop.net.weight.grad *= 100
        loop.optimizer.step()
    assert loop.step() == near(12, 18)
    assert caplog.text.count("changes `grad`") == 1


def test_a_dropped_batch_leaves_no_gradient_and_all_but_the_last_are_charged(guard_of, tmp_path):
    loop = PrivateLoop(guard_of)
    for _ in range(3):
        loop.net.zero_grad()
        loop.backward(lambda output: output.sum() + loop.net.weight.sum())
    loop.optimizer.step()
    assert loop.net.weight[0].tolist() == near(-5, -7)
    assert charged(loop.guard, tmp_path) == 2
    with pytest.raises(UsageError, match="closed"):
        loop.optimizer.step()


@pytest.mark.parametrize(("left", "is_made"), [(3, True), (2, False), (1, False)])
def test_skipped_batches_are_charged_before_the_step(guard_of, tmp_path, left, is_made):
    guard = PrivateLoop(guard_of).guard
    guard.budget.left = left
    steps = []
    guard.pay_for_step(2, lambda: steps.append("made"))
    assert (bool(steps), charged(guard, tmp_path)) == (is_made, left)


def test_the_last_step_of_the_budget_is_allowed_and_no_further_one(guard_of):
    loop = PrivateLoop(guard_of)
    loop.guard.budget.left = 1
    loop.step()
    loop.guard.step(None)
    for further in loop.step, lambda: loop.guard.step(None):
        with pytest.raises(UsageError, match="used up"):
            further()


def test_a_change_beside_the_optimizer_is_refused_and_left_out_of_a_copy(guard_of):
    loop = PrivateLoop(guard_of)
    base = np.zeros(2, np.float32)
    loop.step()
    assert loop.guard.release(base, 1).tolist() == near(-4, -6)
    loop.net.weight.data += 1
    assert loop.guard.release_copy(base, base + 9, 1).tolist() == near(-4, -6)
    with pytest.raises(UsageError, match="weight has changed without noise"):
        loop.guard.step(base)


@pytest.mark.parametrize("setting", ["noise_multiplier", "max_grad_norm"])
def test_the_mechanism_cannot_be_changed_in_the_optimizer(guard_of, setting):
    loop = PrivateLoop(guard_of)
    setattr(loop.optimizer, setting, 7.0)
    with pytest.raises(UsageError, match="noise or norm has changed"):
        loop.step()


def test_a_delta_that_allows_to_reveal_a_sample_is_refused(guard_of):
    with pytest.raises(UsageError, match="less than 1 / 10"):
        PrivateLoop(guard_of, torch.ones(10, 1), delta=0.1)


def test_the_sampler_counts_skipped_batches_and_forgets_prefetched_ones(guard_of):
    sampler = PrivateLoop(guard_of, torch.zeros(100, 1), batch=20).loader.batch_sampler
    assert [len({*batch}) for batch in sampler] == [*sampler.unused]
    assert (sampler.rate, sampler.drawn) == (0.2, 5)
    sampler.unused.clear()
    sampler.unused.extend([3, 1, 4, 2, 5])
    assert (sampler.size_among([1, 4, 9]), sampler.size_among([9])) == (4, None)
    assert sampler.use(4) == 2
    sampler.take_back(1)
    assert ([*sampler.unused], sampler.drawn) == ([2], 4)


def test_a_private_batch_prints_and_copies_like_a_tensor(guard_of):
    ((batch,),) = PrivateLoop(guard_of).loader
    assert repr(copy.deepcopy(batch).sum()) == "tensor(73.)"
    assert f"{batch.sum():.1f}" == "73.0"


class Noisy(nn.Module):
    """A layer whose randomness no seed of torch repeats."""

    def __init__(self):
        super().__init__()
        self.random = np.random.default_rng(0)

    def forward(self, x):
        return x * self.random.uniform(1, 9)


def private_steps(guard_of, net, call, samples):
    """Make three steps, and return how often the first layer has run in each."""
    runs = []
    net[0].register_forward_hook(lambda *_: runs.append(optimizer.steps))
    guard = guard_of(BorrowedModel(net), "sample")
    optimizer = torch.optim.SGD(net.parameters(), lr=0.01)
    loader = DataLoader(TensorDataset(samples), len(samples))
    optimizer, loader = guard.make_private(optimizer, loader, "sum")
    for _ in range(3):
        ((batch,),) = loader
        optimizer.zero_grad()
        call(net, batch).sum().backward()
        optimizer.step()
    return [runs.count(step) for step in range(3)]


@pytest.mark.parametrize(("samples", "differ"), [(torch.eye(2), True), (torch.ones(2, 2), False)])
def test_the_first_two_steps_are_replayed_if_their_samples_differ(guard_of, samples, differ):
    runs = private_steps(guard_of, nn.Sequential(nn.Linear(2, 1)), nn.Module.__call__, samples)
    assert [count > 1 for count in runs] == [differ, differ, False]


@pytest.mark.parametrize(
    ("middle", "call", "why"),
    [
        (nn.Identity, lambda net, x: net[2](net[0](x)), "joins the parts of the model itself"),
        (Noisy, nn.Module.__call__, "other results in each pass"),
    ],
)
def test_a_model_that_cannot_be_replayed_gets_one_warning(guard_of, caplog, middle, call, why):
    net = nn.Sequential(nn.Linear(2, 2), middle(), nn.Linear(2, 1))
    private_steps(guard_of, net, call, torch.eye(2))
    (warning,) = caplog.messages
    assert why in warning


def test_a_private_peer_shares_no_later_change_of_its_carried_state(caplog):
    net = nn.Linear(1, 1)
    net.register_buffer("count", torch.tensor(7, dtype=torch.uint8))
    net.register_buffer("lowest", torch.tensor(math.inf))
    net.register_buffer("mask", torch.tensor(-math.inf))
    model = BorrowedModel(net)
    info = model_info_of(model, plan_of({"privacy": {"unit": "node", "noise": 1.0}}, None))
    net.count += 1
    net.lowest.fill_(3)
    model.read()
    assert info.carried() == bytes([0, 0, 0, 0, 7])
    assert info.carried_digests() == info.frozen_digests() == {}
    assert ": lowest, since the changes have no noise" in caplog.text
