"""Loops, schedulers and ranks of real peers. Expected rates come from loops without a peer."""

import itertools

import pytest
import torch
from support.launch import wait_until
from support.peer.peers import DEADLINE_S, Tally, Team
from torch.optim import lr_scheduler
from torch.utils.data import DataLoader, DistributedSampler

from healmpi import UsageError

END = 40


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path) as team:
        yield team


def race_ahead(team, slow, step):
    """Another peer comes, steps until that global step, and goes."""
    number = max(team.addresses) + 1
    fast = team.add(number, through=[0])
    for _ in fast.steps(step):
        team.models[number].counts.data += 1
        fast.step()
    team.remove(number)
    wait_until(lambda: slow.status()["global_step"] >= step, DEADLINE_S, "its steps are known")


def test_a_slow_peer_skips_numbers_but_no_interval_and_ends_at_the_last(team):
    peer = team.add(0)
    assert not peer.every(1)
    jumps = {2: 17, 18: 35, 36: END}
    seen, due = [], []
    for step in peer.steps(END):
        if step in jumps:
            race_ahead(team, peer, jumps[step])
            assert peer.global_step == step
        team.models[0].counts.data += 1
        peer.step()
        seen.append(step)
        if peer.every(10):
            due.append(peer.global_step)
    assert seen == [0, 1, 2, 17, 18, 35, 36]
    assert due == [17, 35, END]


def test_batches_pass_over_a_loader_again_in_new_orders_and_draw_none_too_many(team):
    peer = team.add(0)
    sampler = DistributedSampler(range(12), num_replicas=1, rank=0)
    batches = []
    for batch in peer.batches(DataLoader(range(12), 4, sampler=sampler), 6):
        batches.append(batch.tolist())
        peer.step()
    first, second = ([*itertools.chain(*epoch)] for epoch in (batches[:3], batches[3:]))
    assert sorted(first) == sorted(second) == [*range(12)] and first != second
    stream = iter(range(100))
    for _ in peer.batches(stream, 9):
        peer.step()
    assert next(stream) == 3


def test_loops_that_cannot_end_say_so(team, caplog):
    peer = team.add(0)
    with pytest.raises(UsageError, match="no batch for step 2"):
        for _ in peer.batches(iter("ab"), END):
            peer.step()
    assert {*itertools.islice(peer.steps(END), 3000)} == {2}
    (record,) = caplog.records
    assert "only if it calls peer.step()" in record.message


def test_bad_numbers_are_refused(team):
    for argument, value in ("min_peers", 0), ("min_peers", 2.0), ("global_step", -1):
        with pytest.raises(UsageError, match=f"{argument} = {value} is not allowed: expected"):
            team.add(0, **{argument: value})
    peer = team.add(0)
    for call, value in (peer.steps, 1e3), (peer.steps, -1), (peer.every, 0), (peer.every, True):
        with pytest.raises(UsageError, match="expected a whole number"):
            call(value)


@pytest.mark.parametrize(
    ("given", "counts"),
    [({"progress": 30}, (30, 30)), ({"global_step": 7}, (7, 7)), ({"progress": 30, "global_step": 7}, (30, 7))],
)  # fmt: skip
def test_the_counts_of_an_own_checkpoint_reach_a_newcomer(team, given, counts):
    team.add(0, **given)
    newcomer = team.add(1, through=[0])
    assert (newcomer.progress, newcomer.global_step) == counts


def test_a_checkpoint_keeps_both_counts(team, tmp_path):
    team.add(0, progress=30, global_step=7, checkpoint=tmp_path / "state")
    team.remove(0)
    again = team.add(0, checkpoint=tmp_path / "state")
    assert (again.progress, again.global_step) == (30, 7)


# Schedulers.


def warm_then_cosine(optimizer):
    parts = [lr_scheduler.LinearLR(optimizer), lr_scheduler.CosineAnnealingLR(optimizer, END - 5)]
    return lr_scheduler.SequentialLR(optimizer, parts, [5])


def chained(optimizer):
    parts = [lr_scheduler.LinearLR(optimizer), lr_scheduler.ExponentialLR(optimizer, 0.9)]
    return lr_scheduler.ChainedScheduler(parts)


def one_cycle(optimizer):
    return lr_scheduler.OneCycleLR(optimizer, 0.1, total_steps=END)


def of_transformers(optimizer):
    return pytest.importorskip("transformers").get_cosine_schedule_with_warmup(optimizer, 5, END)


class Learner:
    def __init__(self, schedule):
        self.model = Tally()
        self.optimizer = torch.optim.SGD(self.model.parameters(), lr=0.1)
        self.scheduler = schedule(self.optimizer)
        self.rates = []

    def join(self, team, **arguments):
        parts = {"model": self.model, "optimizer": self.optimizer, "scheduler": self.scheduler}
        self.peer = team.add(0, **parts, **arguments)
        return self.peer

    def step(self, *order):
        self.rates.append(self.optimizer.param_groups[0]["lr"])
        self.model.counts.grad = torch.ones(300)
        self.optimizer.step()
        for name in order:
            getattr(self, name).step()


def plain_rates(schedule):
    plain = Learner(schedule)
    for _ in range(END):
        plain.step("scheduler")
    return plain.rates


@pytest.mark.parametrize(
    ("schedule", "order", "has_own_loop"),
    [
        (warm_then_cosine, ("scheduler", "peer"), True),
        (chained, ("peer", "scheduler"), True),
        (one_cycle, ("peer", "scheduler"), False),
        (one_cycle, ("scheduler", "peer"), False),
        (of_transformers, ("scheduler", "peer"), False),
    ],
)
def test_each_step_has_the_rate_of_its_global_step(team, caplog, schedule, order, has_own_loop):
    learner = Learner(schedule)
    peer = learner.join(team, global_step=3)
    by_hand = itertools.takewhile(END.__gt__, iter(lambda: peer.global_step, None))
    for step in by_hand if has_own_loop else peer.steps(END):
        if step in (4, 22):
            race_ahead(team, peer, {4: 20, 22: END}[step])
        learner.step(*order)
    rates = plain_rates(schedule)
    assert learner.rates == [rates[step] for step in (3, 4, 20, 21, 22)]
    assert "scheduler" not in caplog.text


@pytest.mark.parametrize("loads_scheduler", [False, True])
def test_after_a_restart_the_schedule_goes_on(team, tmp_path, loads_scheduler):
    first = Learner(warm_then_cosine)
    for step in first.join(team, checkpoint=tmp_path / "state").steps(25):
        first.step("scheduler", "peer")
        if step == 9:
            states = first.optimizer.state_dict(), first.scheduler.state_dict()
    team.remove(0)
    again = Learner(warm_then_cosine)
    if loads_scheduler:
        again.optimizer.load_state_dict(states[0])
        again.scheduler.load_state_dict(states[1])
    for _ in again.join(team, checkpoint=tmp_path / "state").steps(END):
        again.step("scheduler", "peer")
    assert first.rates + again.rates == plain_rates(warm_then_cosine)


def test_a_team_that_is_past_the_end_of_a_schedule_makes_no_step(team, caplog):
    caplog.set_level("INFO")
    peer = Learner(one_cycle).join(team, global_step=END + 5)
    assert [*peer.steps(END)] == []
    assert "at step 45 already" in caplog.text


def test_only_schedulers_that_count_steps_are_taken(team):
    with pytest.raises(UsageError, match="follows a metric"):
        Learner(lr_scheduler.ReduceLROnPlateau).join(team)
    with pytest.raises(UsageError, match="expected a scheduler of torch"):
        Learner(lambda optimizer: optimizer).join(team)


def test_a_peer_whose_schedule_has_begun_again_says_so(team, caplog):
    learners = [Learner(chained) for _ in range(2)]
    learners[0].optimizer.param_groups[0]["lr"] = 1e-4
    for number, learner in enumerate(learners):
        learner.peer = team.add(number, [0][:number], learner.model, optimizer=learner.optimizer)

    def is_told():
        for learner in learners:
            learner.step("peer")
        return "learning rate is 0.0333" in caplog.text

    wait_until(is_told, DEADLINE_S, "the warning")
    assert "the others have at most 0.0001" in caplog.text
