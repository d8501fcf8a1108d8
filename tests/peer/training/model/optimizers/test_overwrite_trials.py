"""How an OverwriteDetector judges steps that take back given shares of a load."""

import pytest
import torch

from healmpi.peer.training.model.optimizers.overwrite_detector import OverwriteDetector

LOAD = torch.tensor([3.0, -4.0, 0.0])
SIDEWAYS = torch.tensor([0.0, 0.0, 1.0])


class Watched:
    """A weight whose detector has just ended its first four steps without a trial."""

    def __init__(self, names=("weight",)):
        self.weight = torch.ones(3)
        self.detector = OverwriteDetector(names)
        self.idle(4)

    def idle(self, steps):
        for _ in range(steps):
            self.detector.after_step()

    def trial(self, *shares):
        """Load in two halves, then make a step with each share of the load."""
        for _ in range(2):
            with self.detector.loading("weight", self.weight):
                self.weight += LOAD / 2
        for share in shares:
            self.weight += share * LOAD + SIDEWAYS
            self.detector.after_step()


@pytest.mark.parametrize(
    ("shares", "is_proven"),
    [((-1, 0), True), ((-0.95, 0.05), True), ((-0.85, 0), False), ((-1, -0.15), False)],
)
def test_eight_loads_that_one_step_takes_back_are_proof(shares, is_proven):
    watched = Watched()
    for _ in range(8):
        assert not watched.detector.is_proven
        watched.trial(*shares)
    assert watched.detector.is_proven == is_proven


def test_a_harmless_trial_cancels_one_suspect_trial():
    watched = Watched(["weight", "bias"])
    for share in [-1] * 7 + [0, -1, -1]:
        assert not watched.detector.is_proven
        watched.trial(share, 0)
    assert watched.detector.is_proven


def test_an_untouched_weight_pauses_loads_for_4_steps_and_ends_its_trial_after_64():
    watched = Watched(["weight", "bias"])
    watched.trial(-1)
    watched.idle(3)
    assert watched.detector.wants_pause
    watched.idle(1)
    assert not watched.detector.wants_pause
    watched.idle(60)
    assert watched.detector.name == "weight"
    watched.idle(1)
    assert watched.detector.name == "bias"


def test_the_backoff_doubles_with_each_pause_that_finds_nothing():
    watched = Watched()
    watched.trial(-1)
    for backoff in 8, 16, 32, 64, 128, 256, 256:
        watched.trial()  # a load during the pause ends the trial
        watched.idle(backoff - 1)
        watched.trial(-1)
        assert not watched.detector.wants_pause
        watched.trial(-1)
        assert watched.detector.wants_pause


@pytest.mark.parametrize("is_own", [True, False])
def test_a_torch_optimizer_that_leaps_back_is_not_blamed(is_own):
    watched = Watched()
    optimizer = torch.optim.SGD([watched.weight if is_own else watched.weight.detach()], lr=1)
    optimizer.param_groups[0]["params"][0].grad = LOAD
    for _ in range(8):
        watched.trial()
        watched.detector.before_step(optimizer)
        optimizer.step()
        watched.idle(1)
        watched.weight += SIDEWAYS
        watched.idle(1)
    assert watched.detector.is_proven != is_own
