"""`peer.epochs`, and the pace of schedulers. Expected values come from loops without a peer."""

import itertools

import pytest
import torch
from support.launch import wait_until
from support.peer.peers import DEADLINE_S, Tally, Team
from torch.optim import lr_scheduler

from healmpi import UsageError

EPOCHS = 6
LOADER = range(10)


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path) as team:
        yield team


class Learner:
    """seen: the epoch, the batch and the rate of each turn."""

    def __init__(self):
        self.model = Tally()
        self.optimizer = torch.optim.SGD(self.model.parameters(), lr=0.1)
        self.scheduler = lr_scheduler.StepLR(self.optimizer, 2, 0.1)
        self.seen = []

    def join(self, team, number=0, **arguments):
        self.peer = team.add(
            number, [0][:number], self.model, optimizer=self.optimizer, **arguments
        )
        return self.peer

    def step(self, epoch, batch):
        self.seen.append((epoch, batch, self.optimizer.param_groups[0]["lr"]))
        self.model.counts.grad = torch.ones(300)
        self.optimizer.step()

    def train(self, batches, stop=None, during=lambda: None, accumulation=1):
        for epoch in self.peer.epochs(EPOCHS, self.scheduler):
            for index, batch in enumerate(batches()):
                if len(self.seen) == stop:
                    return self.seen
                during()
                self.step(epoch, batch)
                if (index + 1) % accumulation == 0:
                    self.peer.step()
            self.scheduler.step()
        return self.seen


def plain():
    learner = Learner()
    for epoch in range(EPOCHS):
        for batch in LOADER:
            learner.step(epoch, batch)
        learner.scheduler.step()
    return learner.seen


class Unsized:
    def __iter__(self):
        return iter(LOADER)


INNER_LOOPS = {
    "batches": lambda peer: peer.batches(LOADER),
    "stream": lambda peer, stream=Unsized(): peer.batches(stream),  # noqa: B008
    "plain": lambda peer: LOADER,
}


@pytest.mark.parametrize("accumulation", [1, 2])
@pytest.mark.parametrize("inner", INNER_LOOPS)
def test_alone_the_epochs_are_those_of_the_script(team, inner, accumulation):
    learner = Learner()
    peer = learner.join(team)
    assert learner.train(lambda: INNER_LOOPS[inner](peer), accumulation=accumulation) == plain()
    assert peer.global_step == 60 // accumulation


@pytest.mark.parametrize("inner", INNER_LOOPS)
def test_a_restart_goes_on_in_its_epoch_with_that_epochs_rate(team, tmp_path, inner):
    for stop in 43, None:
        learner = Learner()
        peer = learner.join(team, checkpoint=tmp_path / "state")
        seen = learner.train(lambda peer=peer: INNER_LOOPS[inner](peer), stop)
        team.remove(0)
    first = 40 if inner == "plain" else 43  # the script itself makes the whole pass again
    assert [(epoch, rate) for epoch, _, rate in seen] == [(e, r) for e, _, r in plain()[first:]]


def test_a_slow_peer_skips_epochs_but_no_samples_and_ends_with_the_fast_one(team):
    slow = Learner()
    peer = slow.join(team)

    def let_another_race():
        if len(slow.seen) == 13:
            fast = team.add(1, [0])
            for _ in fast.steps(47):
                team.models[1].counts.data += 1
                fast.step()
            team.remove(1)
            wait_until(lambda: peer.status()["global_step"] == 47, DEADLINE_S, "its steps count")

    seen = slow.train(lambda: peer.batches(LOADER), during=let_another_race)
    expected = plain()[:14] + plain()[47:]
    assert [(epoch, rate) for epoch, _, rate in seen] == [(e, r) for e, _, r in expected]
    assert [batch for _, batch, _ in seen] == [*itertools.islice(itertools.cycle(LOADER), 27)]


def test_the_longest_loader_sets_the_epoch_of_all(team):
    large, small = Learner(), Learner()
    large.join(team)
    large.train(lambda: large.peer.batches(range(100, 125)), stop=2)
    small.join(team, 1)
    wait_until(lambda: small.peer._course.team_end == 150, DEADLINE_S, "the plan has come")
    large.peer.__exit__(Exception)
    seen = small.train(lambda: small.peer.batches(LOADER))
    assert small.peer.global_step == 150
    assert [epoch for epoch, _, _ in seen[-125:]] == [step // 25 for step in range(25, 150)]


def test_bad_arguments_are_refused(team):
    peer = team.add(0)
    assert [*peer.epochs(0)] == []
    with pytest.raises(UsageError, match=r"expected a number of steps, or a loop over peer.epochs"):
        peer.batches(LOADER)
    with pytest.raises(UsageError, match="expected a whole number of epochs"):
        peer.epochs(2.5)


@pytest.mark.parametrize("pace", ["epochs", "fractions", "twice"])
def test_a_scheduler_with_another_pace_is_refused_before_a_wrong_rate(team, pace):
    def rates(learner, peer_step):
        for step in range(60):
            learner.step(0, 0)
            if pace == "fractions":
                learner.scheduler.step((step + 1) / 10)
            for _ in range({"epochs": step % 10 == 9, "fractions": 0, "twice": 2}[pace]):
                learner.scheduler.step()
            peer_step()

    alone, joined = Learner(), Learner()
    for learner in alone, joined:
        learner.scheduler = lr_scheduler.CosineAnnealingWarmRestarts(learner.optimizer, 20)
    rates(alone, lambda: None)
    with pytest.raises(UsageError, match=r"scheduler.*in your first 4 steps.*peer.epochs"):
        rates(joined, joined.join(team, scheduler=joined.scheduler).step)
    assert joined.seen == alone.seen[:4]


def test_a_scheduler_that_the_loop_stops_stepping_stays_where_it_is(team):
    learner = Learner()
    peer = learner.join(team, scheduler=learner.scheduler)
    for step in peer.steps(20):
        learner.step(0, 0)
        if step < 6:
            learner.scheduler.step()
        peer.step()
    assert learner.scheduler.last_epoch == 6


def test_steps_that_a_scaler_skips_at_first_are_no_other_pace(team):
    learner = Learner()
    peer = learner.join(team, scheduler=learner.scheduler)
    for step in peer.steps(20):
        if step >= 8:
            learner.step(0, 0)
            learner.scheduler.step()
        peer.step()
    assert learner.scheduler.last_epoch == 12


def test_a_scheduler_of_transformers_that_follows_a_metric_is_refused(team):
    learner = Learner()
    greedy = pytest.importorskip("transformers.optimization").GreedyLR(learner.optimizer)
    with pytest.raises(UsageError, match=r"GreedyLR.*follows a metric"):
        learner.join(team, scheduler=greedy)
