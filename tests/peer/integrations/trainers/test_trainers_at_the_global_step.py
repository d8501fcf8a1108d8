"""Both trainers follow the fastest peer. Expected rates come from runs without a peer."""

from functools import partial

import pytest
import torch
from support import launch
from support.peer.peers import DEADLINE_S
from torch.optim import lr_scheduler

from healmpi import UsageError

pytestmark = pytest.mark.filterwarnings("ignore:::lightning", "ignore:::torch")

only_lightning = pytest.mark.parametrize("library", ["lightning"], indirect=True)
only_transformers = pytest.mark.parametrize("library", ["transformers"], indirect=True)

decaying = partial(lr_scheduler.ExponentialLR, gamma=0.9)


def ending(library, by):
    """The settings for 40 steps, which are four epochs."""
    epochs = "max_epochs" if library == "lightning" else "num_train_epochs"
    return {"max_steps": 40} if by == "steps" else {"max_steps": -1, epochs: 4}


def add_partner(team, number):
    model = torch.nn.ParameterDict({"weight": torch.zeros(1)})
    return team.add(number, through=[0], model=model)


def overtake(team, run, callback, goals):
    """goals: a step of the run -> the global step to which two other peers go during it."""

    def before_step(number):
        if number in goals:
            for partner in number, 100 + number:
                add_partner(team, partner)
            for partner in number, 100 + number:
                for _ in team.peers[partner].steps(goals[number]):
                    team.models[partner].weight.data += 1
                    team.peers[partner].step()
            for partner in number, 100 + number:
                team.remove(partner)
            is_known = lambda: callback.peer.status()["global_step"] == goals[number]  # noqa: E731
            launch.wait_until(is_known, DEADLINE_S, "their steps are known")

    run.before_step = before_step


@pytest.mark.parametrize("by", ["steps", "epochs"])
def test_a_slow_site_has_the_fastest_ones_rates_and_end(library, team, run_of, callback_of, by):
    settings = ending(library, by) | {"scheduler": decaying}
    rates = run_of(**settings).train().each("rate")
    callback = callback_of(count="global_step", progress=90, global_step=3)
    run = run_of(callback, **settings)
    overtake(team, run, callback, {2: 17, 4: 40})
    assert run.train().each("rate") == [rates[step] for step in (3, 4, 17, 18)]
    assert callback.peer.global_step == 40


@pytest.mark.parametrize("by", ["steps", "epochs"])
def test_a_restart_goes_on_and_a_finished_team_does_not_train(
    library, run_of, callback_of, tmp_path, warned, by
):
    settings = ending(library, by) | {"scheduler": decaying}
    plain = run_of(**settings).train()

    def life():
        callback = callback_of(count="global_step", checkpoint=tmp_path / "state")
        return callback, run_of(callback, **settings)

    callback, first = life()
    first.before_step = lambda number: 1 / (number - 24)
    with pytest.raises(ZeroDivisionError):
        first.train()
    callback.peer.__exit__(ZeroDivisionError)
    second = life()[1].train()
    assert first.each("rate") + second.each("rate") == pytest.approx(plain.each("rate"))
    assert not warned()
    third = life()[1].train()
    assert not third.steps and third.weight.item() == pytest.approx(plain.weight.item())


def test_the_trainers_own_checkpoint_keeps_both_counts(run_of, callback_of, tmp_path):
    run_of(callback_of(count="global_step", progress=90, global_step=5), max_steps=12).train()
    (saved,) = [*tmp_path.glob("out/checkpoint-12"), *tmp_path.glob("out/*/*-step=12.ckpt")]
    callback = callback_of(count="global_step")
    run = run_of(callback).train(saved)
    assert run.each("rate") == pytest.approx([0.1 * (1 - step / 20) for step in range(12, 20)])
    assert (callback.peer.progress, callback.peer.global_step) == (105, 20)


class Told:
    """A scheduler without a count of its own, like those of timm."""

    def __init__(self, optimizer):
        self.optimizer = optimizer

    def set(self, count):
        self.optimizer.param_groups[0]["lr"] = 0.1 / (2 + count)

    def state_dict(self):
        return {}

    def load_state_dict(self, _):
        pass


@only_lightning
@pytest.mark.parametrize(
    ("count", "interval", "steps"),
    [
        ("progress", "epoch", [*range(23, 40)]),
        ("global_step", "epoch", [23, 24, *range(35, 40)]),
        ("global_step", "step", [23, 24, *range(35, 40)]),
    ],
)
def test_a_scheduler_that_is_told_the_epoch_or_the_step_follows(
    team, run_of, callback_of, count, interval, steps
):
    def run_with(*callbacks):
        settings = ending("lightning", "epochs") | {"config": {"interval": interval}}
        run = run_of(*callbacks, scheduler=Told, **settings)
        told = "current_epoch" if interval == "epoch" else "global_step"
        kind = type(run.module)
        kind.lr_scheduler_step = lambda module, one, metric: one.set(getattr(module, told))
        return run

    rates = run_with().train().each("rate")
    callback = callback_of(count=count, progress=23)
    run = run_with(callback)
    overtake(team, run, callback, {2: 35})
    assert run.train().each("rate") == [rates[step] for step in steps]


@only_transformers
@pytest.mark.parametrize(
    ("scheduler", "first"), [(lambda _: None, 0), (decaying, 0), (decaying, 5)]
)
def test_a_trainer_that_runs_out_of_memory_keeps_its_peer_and_its_schedule(
    run_of, callback_of, tmp_path, scheduler, first
):
    rates = run_of(scheduler=scheduler, save_steps=5).train().each("rate")
    callback = callback_of(count="global_step", options={"rule.weighting": "samples"})
    run = run_of(callback, scheduler=scheduler, auto_find_batch_size=True)
    peers = []

    def before_step(number):
        peers.append(callback.peer)
        if len(peers) == 8:
            raise RuntimeError("CUDA out of memory.")

    run.before_step = before_step
    run.train(tmp_path / f"out/checkpoint-{first}" if first else None)
    assert run.each("rate") == rates[first:]
    assert {*peers} == {callback.peer}
    assert {*map(len, run.each("samples"))} == {4, 3}
    assert callback.peer._session._member.shared.samples == 7 * 4 + (13 - first) * 3


def test_a_wrong_count_is_refused(callback_of):
    with pytest.raises(UsageError, match="expected 'global_step' or 'progress'"):
        callback_of(count="steps")
    with pytest.raises(UsageError, match="only with follow_team=True"):
        callback_of(count="global_step", follow_team=False)
