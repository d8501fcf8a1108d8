"""Peers are stopped if they have the same batches, and only then."""

import copy

import pytest
import torch
from support.launch import wait_until
from support.peer.peers import DEADLINE_S, QUICK, Tally, Team
from torch import nn

from healmpi import UsageError
from healmpi.peer.protocol.membership.same_batches import are_alike
from healmpi.peer.shared_state import FINGERPRINT_STEPS, SharedState
from healmpi.peer.training import fingerprint
from healmpi.peer.training.fingerprint import Fingerprint
from healmpi.peer.training.model.borrowed import BorrowedModel

STEPS = FINGERPRINT_STEPS + 3


class Learner:
    """Fits noisy values. All begin with the same weights."""

    def __init__(self, seed, kind=torch.optim.Adam, batch=8):
        torch.manual_seed(0)
        self.model = nn.Sequential(nn.Linear(8, 16), nn.Tanh(), nn.Linear(16, 2))
        self.optimizer = kind(self.model.parameters(), lr=0.003)
        self._generator = torch.Generator().manual_seed(seed)
        self._batch = batch

    def step(self):
        x, noise = torch.randn(2, self._batch, 8, generator=self._generator)
        self.optimizer.zero_grad()
        nn.functional.mse_loss(self.model(x), (x + noise)[:, :2]).backward()
        self.optimizer.step()


def recorder_of(model, shared):
    borrowed = BorrowedModel(model)
    borrowed.close()
    return Fingerprint(borrowed, shared, is_private=False)


def fingerprint_of(model, step, average=lambda: None, calls=1):
    shared = SharedState()
    recorder = recorder_of(model, shared)
    for _ in range(STEPS):
        step()
        for _ in range(calls):
            with recorder.averaging():
                average()
    assert len(shared.fingerprint) == FINGERPRINT_STEPS
    return shared.fingerprint


@pytest.mark.parametrize("kind", [torch.optim.Adam, torch.optim.SGD])
def test_a_peer_with_the_same_batches_is_recognised(kind):
    learners = Learner(1, kind), Learner(1, kind)
    learners[1].model[0].weight.data += 1e-3  # as by an average that is late
    assert are_alike(*(fingerprint_of(each.model, each.step) for each in learners))


@pytest.mark.parametrize("seed", range(3))
def test_other_batches_are_not_alike_at_a_rate_that_throws_both_models_about(seed):
    torch.manual_seed(seed)
    truth = torch.randn(8, 4)
    model = nn.Sequential(nn.Linear(8, 32), nn.ReLU(), nn.Linear(32, 4))
    models = [model, copy.deepcopy(model)]
    states = [SharedState(), SharedState()]
    recorders = [*map(recorder_of, models, states, strict=True)]
    for _ in range(STEPS):
        for own in models:
            x = torch.randn(512, 8)
            own.zero_grad()
            nn.functional.cross_entropy(own(x), (x @ truth).argmax(1)).backward()
            nn.utils.clip_grad_norm_(own.parameters(), 1)
            torch.optim.SGD(own.parameters(), 10).step()
        with recorders[0].averaging(), recorders[1].averaging():
            for one, other in zip(*(own.parameters() for own in models), strict=True):
                other.data.copy_(one.data.lerp_(other.data, 0.5))
    assert not are_alike(*(state.fingerprint for state in states))


@pytest.mark.parametrize(("batch", "calls"), [(1, 1), (2048, 1), (8, 3)])
def test_other_batches_are_never_alike_even_if_their_gradients_nearly_are(batch, calls):
    learners = (Learner(seed, batch=batch) for seed in (1, 2))
    one, other = (fingerprint_of(each.model, each.step, calls=calls) for each in learners)
    assert not any(are_alike(one[:steps], other) for steps in range(STEPS))


def test_a_common_trend_or_oscillation_is_no_sign():
    for pattern in "0", "5a", "00003c3":
        assert not are_alike((pattern * 128)[:128], (pattern * 128)[:128])


def test_averages_are_no_part_of_a_fingerprint():
    model = Tally()
    counts = model.counts.data
    digits = fingerprint_of(model, lambda: counts.add_(0.1), counts.normal_)
    assert digits == "0" * FINGERPRINT_STEPS


def test_a_private_peer_has_none(tmp_path, monkeypatch):
    monkeypatch.delattr(fingerprint, "sample_of")
    with Team(tmp_path, QUICK | {"privacy.unit": "node", "privacy.noise": 1.0}) as team:
        peer = team.add(0)
        team.until(lambda: peer.progress > 5)
        assert not peer._session._member.shared.fingerprint


def test_of_three_peers_the_one_that_repeats_the_founder_is_stopped(tmp_path):
    learners = [Learner(seed) for seed in (42, 7, 42)]
    with Team(tmp_path) as team:
        for number, learner in enumerate(learners):
            team.add(number, [0][:number], learner.model, optimizer=learner.optimizer)

        def step_all():
            for number, peer in team.peers.items():
                learners[number].step()
                peer.step()

        with pytest.raises(UsageError, match=rf"same changes as {team.addresses[0]}.*peer.seed"):
            wait_until(step_all, DEADLINE_S, "the refusal")
        team.remove(2)
        for _ in range(STEPS):
            step_all()
        team.finish()
    assert learners[0].model[0].weight.equal(learners[1].model[0].weight)
