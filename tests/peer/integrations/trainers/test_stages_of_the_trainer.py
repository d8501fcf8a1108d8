"""The Trainer's ends, restarts and changes. Expected values come from runs without a peer."""

import contextlib
import json
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
import torch
from support import launch
from support.peer.integrations.trainer_runs import Samples
from support.peer.peers import DEADLINE_S, free_address

from healmpi.peer.checkpoint.folder import Folder
from healmpi.peer.peer import TrainerPeer
from healmpi.peer.stages.numbering import forget

transformers = pytest.importorskip("transformers")
load_file = pytest.importorskip("safetensors.torch").load_file

pytestmark = pytest.mark.filterwarnings("ignore:::torch")

BEST = {
    "eval_strategy": "steps",
    "eval_steps": 4,
    "save_steps": 4,
    "load_best_model_at_end": True,  # each step raises the loss, so the first one is the best
}
EPOCHS = {"max_steps": -1, "num_train_epochs": 2}

decaying = partial(torch.optim.lr_scheduler.ExponentialLR, gamma=0.9)


@pytest.fixture
def library():
    return "transformers"


@pytest.fixture
def restart_of(callback_of, tmp_path):
    return partial(callback_of, count="global_step", checkpoint=tmp_path / "state")


class Kill(Exception):
    pass


class Hooks(transformers.TrainerCallback):
    """Calls its functions with the state, and notes the events."""

    def __init__(self, **functions):
        self.events = []
        for name in {"on_step_begin", "on_step_end", "on_epoch_begin", "on_epoch_end", *functions}:
            setattr(self, name, partial(self._call, name, functions.get(name, id)))

    def _call(self, name, function, args, state, control, **_):
        self.events.append((name, state.global_step, round(state.epoch, 6)))
        function(state)


def killing(event, step):
    def kill(state):
        if state.global_step == step:
            raise Kill

    return Hooks(**{event: kill})


def until_killed(run, callback):
    with pytest.raises(Kill):
        run.train()
    callback.peer.__exit__(Kill)
    return run


def files_in(folder):
    return {path: path.stat().st_mtime_ns for path in folder.rglob("*")}


def best_of(run):
    state = run.trainer.state
    best = state.best_metric, state.best_global_step, state.best_model_checkpoint
    return state.global_step, state.epoch, *best, run.weight.item()


def model_with(**tensors):
    return torch.nn.ParameterDict({"weight": torch.zeros(1), **tensors})


# An ended training.


@pytest.mark.parametrize("patience", [2, 9])
def test_an_ended_training_does_nothing_and_looks_as_it_did(run_of, restart_of, tmp_path, patience):
    def life():
        stopping = transformers.EarlyStoppingCallback(patience)
        run = run_of(restart_of(), stopping, **BEST, save_total_limit=1, eval_on_start=True)
        return run, run.trainer.train()

    first, output = life()
    (tmp_path / "out/checkpoint-99").mkdir()  # of a later training
    files = files_in(tmp_path / "out")
    again, same_output = life()
    assert not again.steps and not again.evaluated
    assert files_in(tmp_path / "out") == files
    assert best_of(again) == best_of(first)
    assert again.weight.item() == first.evaluated[1]
    assert same_output[:2] == output[:2] and same_output.metrics.items() >= output.metrics.items()
    assert again.trainer.state.log_history == first.trainer.state.log_history


@pytest.mark.parametrize("strategy", ["steps", "epoch"])
@pytest.mark.parametrize("count", ["global_step", "progress"])
@pytest.mark.parametrize("step", [10, 20])
def test_an_evaluation_that_a_kill_has_cut_off_is_made_up_for(
    run_of, restart_of, tmp_path, strategy, count, step
):
    settings = EPOCHS | {"eval_strategy": strategy, "save_strategy": strategy}
    settings |= {"eval_steps": 10, "save_steps": 10}
    plain = run_of(**settings).train()
    shutil.rmtree(tmp_path / "out")
    callback = restart_of(count=count)
    first = until_killed(run_of(callback, killing("on_step_end", step), **settings), callback)
    second = run_of(restart_of(count=count), **settings).train()
    assert len(second.steps) == 20 - step
    assert first.evaluated + second.evaluated == pytest.approx(plain.evaluated)
    assert {path.name for path in (tmp_path / "out").iterdir()} - {"_peers"} == {
        "checkpoint-10",
        "checkpoint-20",
    }


def test_more_steps_open_a_training_with_a_best_model_again(run_of, restart_of):
    first = run_of(restart_of(), **BEST, max_steps=8).train()
    second = run_of(restart_of(), **BEST, max_steps=12).train()
    assert len(second.steps) == 4
    assert second.evaluated[0] > first.evaluated[-1]
    assert second.weight.item() == first.evaluated[0]


# The best model.


def test_evaluations_that_are_newer_than_the_peers_checkpoint_count_once(
    run_of, restart_of, tmp_path
):
    def run_with(*callbacks):
        stopping = transformers.EarlyStoppingCallback(3)
        return run_of(*callbacks, stopping, **BEST, save_total_limit=2)

    plain = run_with().train()
    shutil.rmtree(tmp_path / "out")
    callback = restart_of()
    until_killed(run_with(callback, killing("on_step_begin", 2)), callback)
    shutil.copytree(tmp_path / "state", tmp_path / "old", ignore=shutil.ignore_patterns("notes*"))
    callback = restart_of()
    second = until_killed(run_with(callback, killing("on_step_begin", 13)), callback)
    shutil.copy(tmp_path / "state/notes.json", tmp_path / "old")
    third = run_with(restart_of(checkpoint=tmp_path / "old")).train()
    assert len(third.steps) == 16 - 2
    assert second.evaluated + third.evaluated == pytest.approx(plain.evaluated)
    assert best_of(third) == pytest.approx(best_of(plain))


def test_a_training_that_a_signal_has_stopped_goes_on_to_a_better_model(run_of, restart_of):
    settings = BEST | {"greater_is_better": True}
    first = run_of(restart_of(), **settings)
    first.before_step = lambda number: number == 6 and signal.raise_signal(signal.SIGTERM)

    def stop(*_):
        first.trainer.control.should_training_stop = True

    handler = signal.signal(signal.SIGTERM, stop)
    try:
        assert first.train().weight.item() == first.evaluated[0]
    finally:
        signal.signal(signal.SIGTERM, handler)
    second = run_of(restart_of(), **settings).train()
    assert len(first.steps + second.steps) == 20
    assert second.weight.item() == second.evaluated[-1]


def test_a_plateau_scheduler_keeps_its_rate_over_a_restart(run_of, restart_of):
    scheduler = partial(torch.optim.lr_scheduler.ReduceLROnPlateau, patience=0)
    settings = BEST | {"scheduler": scheduler}
    callback = restart_of()
    first = until_killed(run_of(callback, killing("on_step_begin", 10), **settings), callback)
    second = run_of(restart_of(), **settings).train()
    assert first.each("rate") + second.each("rate") == run_of(**settings).train().each("rate")


def test_all_sites_end_with_the_best_model_of_the_one_that_has_seen_most(
    run_of, restart_of, team, tmp_path, warned
):
    """The founder of the team evaluates only its last step."""
    names = {"keeper": {}, "late": {"listen": free_address(), "join": team.addresses[0]}}
    callbacks = [restart_of(checkpoint=tmp_path / n, linger=DEADLINE_S, **names[n]) for n in names]
    runs = [run_of(callback, **BEST) for callback in callbacks]
    for run, name in zip(runs, names, strict=True):
        run.trainer.args.output_dir = str(tmp_path / f"{name}-out")

    def await_the_other(_):
        is_over = lambda: callbacks[0].peer.status()["global_step"] >= 20  # noqa: E731
        launch.wait_until(is_over, DEADLINE_S, "the other has finished")

    runs[0].before_step = await_the_other
    with ThreadPoolExecutor(2) as pool:
        [*pool.map(lambda run: run.train(), runs)]
    assert [len(run.evaluated) for run in runs] == [1, 5]
    assert [run.weight.item() for run in runs] == [runs[1].evaluated[0]] * 2
    best = [f"{run.trainer.state.best_model_checkpoint}/model.safetensors" for run in runs]
    assert [load_file(path)["weight"].item() for path in best] == [runs[1].evaluated[0]] * 2
    assert not warned()
    again = run_of(restart_of(checkpoint=tmp_path / "keeper"), **BEST).train()
    assert again.weight.item() == runs[1].evaluated[0]
    longer = run_of(restart_of(checkpoint=tmp_path / "keeper"), **BEST, max_steps=21).train()
    assert len(longer.steps) == 1


# Changes in the middle.

CHANGES = {
    "on_step_begin": lambda state: state.global_step == 10,
    "on_step_end": lambda state: state.global_step == 10,
    "on_epoch_begin": lambda state: state.epoch == 1,
    "on_epoch_end": lambda state: state.epoch == 1,
}


def adding_run(run_of, event, *callbacks):
    """After 10 steps, its model gets a further tensor."""

    def add(state):
        if CHANGES[event](state):
            assert not hasattr(run.module, "adapter")
            run.module.adapter = torch.nn.Parameter(torch.ones(1))

    run = run_of(*callbacks, Hooks(**{event: add}), **EPOCHS, eval_strategy="epoch")
    return run


@pytest.mark.parametrize("event", CHANGES)
@pytest.mark.parametrize("count", ["global_step", "progress"])
def test_a_restart_repeats_a_change_without_a_step(run_of, restart_of, event, count):
    plain = adding_run(run_of, event).train()
    callback = restart_of(count=count)
    first = until_killed(
        adding_run(run_of, event, callback, killing("on_step_begin", 14)), callback
    )
    second, third = (adding_run(run_of, event, restart_of(count=count)).train() for _ in range(2))
    assert first.each("rate") + second.each("rate") == pytest.approx(plain.each("rate"))
    assert first.each("samples") + second.each("samples") == plain.each("samples")
    assert first.evaluated + second.evaluated == pytest.approx(plain.evaluated)
    assert not third.steps and not third.evaluated
    assert best_of(third) == best_of(second)


def test_a_change_in_the_forward_pass_is_repeated_in_a_step_that_is_dropped(run_of, restart_of):
    def life():
        hooks = Hooks()
        run = run_of(restart_of(), hooks, **BEST)
        run.module.backbone = torch.nn.Parameter(torch.ones(1), requires_grad=False)
        state = lambda: run.trainer.state  # noqa: E731
        run.before_step = lambda _: run.module.backbone.requires_grad_(state().global_step >= 10)
        return run.train(), hooks

    (first, _), (again, hooks) = life(), life()
    assert len(again.steps) == 1 and not again.evaluated
    assert best_of(again) == best_of(first)
    assert not any(12 < step < 20 for _, step, _ in hooks.events)


def test_a_resumed_trainer_repeats_the_change_of_its_ended_training(run_of, restart_of, tmp_path):
    first = adding_run(run_of, "on_step_end", restart_of()).train()
    again = adding_run(run_of, "on_step_end", restart_of()).train(tmp_path / "out/checkpoint-20")
    assert not again.steps and best_of(again) == best_of(first)


@pytest.mark.parametrize("event", ["on_step_end", "on_epoch_begin"])
@pytest.mark.parametrize("is_newcomer", [False, True])
def test_a_slow_member_and_a_newcomer_follow_a_change(
    run_of, callback_of, team, event, is_newcomer
):
    arguments = {"count": "global_step", "linger": DEADLINE_S}
    folder = team.key.parent
    fast_peer = callback_of(**arguments, checkpoint=folder / "fast")
    slow_peer = callback_of(**arguments, listen=free_address(), join=team.addresses[0])
    fast, slow = (adding_run(run_of, event, one) for one in (fast_peer, slow_peer))
    for name, run in ("fast", fast), ("slow", slow):
        run.trainer.args.output_dir = str(folder / f"{name}-out")

    def wait(condition):
        launch.wait_until(condition, DEADLINE_S, "the other is there")

    def has_changed():
        return hasattr(fast.module, "adapter")

    def before_fast_step(number):
        if number == 1 and not is_newcomer:
            wait(lambda: slow.steps)
        if number == 15:
            wait(lambda: hasattr(slow.module, "adapter") and len(fast_peer.peer.members) == 2)

    fast.before_step = before_fast_step
    slow.before_step = lambda number: number == 2 and wait(has_changed)
    with ThreadPoolExecutor(1) as pool:
        trained = pool.submit(fast.train)
        if is_newcomer:
            wait(lambda: len(fast.steps) == 14)
        slow.train()
        trained.result()
    assert slow.trainer.state.global_step == 20
    assert slow.weight == fast.weight
    assert not is_newcomer or max(slow.each("rate")) <= fast.each("rate")[10]


# Steps of others, and unequal plans.


def test_the_callbacks_of_a_slow_site_see_each_step_and_epoch_once(
    run_of, callback_of, team, tmp_path
):
    settings = {"max_steps": 40, "eval_strategy": "epoch", "save_strategy": "epoch"}
    alone, hooks = Hooks(), Hooks()
    run_of(alone, **settings).train()
    shutil.rmtree(tmp_path / "out")
    callback = callback_of(count="global_step")
    run = run_of(callback, hooks, **settings)

    def overtake(number):
        if number == 3:
            partner = team.add(1, through=[0], model=model_with())
            for _ in partner.steps(24):
                team.models[1].weight.data += 1
                partner.step()
            team.remove(1)
            is_known = lambda: callback.peer.status()["global_step"] == 24  # noqa: E731
            launch.wait_until(is_known, DEADLINE_S, "its steps are known")

    run.before_step = overtake
    assert len(run.train().steps) == 3 + 16
    assert hooks.events == alone.events
    assert {path.name for path in (tmp_path / "out").iterdir()} - {"_peers"} == {
        f"checkpoint-{step}" for step in (20, 30, 40)
    }


@pytest.mark.parametrize("restarts", [False, True])
def test_a_site_with_less_data_stretches_its_plan(run_of, restart_of, team, restarts):
    """The larger site has 60 steps, and is gone before the restart."""
    settings = EPOCHS | {"scheduler": decaying, "eval_strategy": "epoch"}
    alone, hooks = Hooks(), Hooks()
    plain = run_of(alone, **settings).train()
    callback = restart_of(linger=0)

    def meet(_):
        forget()
        place = {"listen": free_address(), "join": team.addresses[0], "key": team.key}
        large = TrainerPeer(model_with(), **place, options=team.options)
        large.course.plan(60, is_shared=True)
        launch.wait_until(lambda: callback.peer.course.team_end == 60, DEADLINE_S, "it is heard")
        large.__exit__(Kill)

    run = run_of(callback, hooks, Hooks(on_train_begin=meet), **settings)
    runs = [run]
    if restarts:
        run.trainer.add_callback(killing("on_step_begin", 13))
        until_killed(run, callback)
        runs.append(run_of(restart_of(), **settings))
    runs[-1].train()
    rates = [rate for one in runs for rate in one.each("rate")]
    assert rates == pytest.approx([rate for rate in plain.each("rate") for _ in range(3)])
    samples = [sample for one in runs for batch in one.each("samples") for sample in batch]
    assert sorted(samples) == sorted([*range(40)] * 6)
    assert sum(len(one.evaluated) for one in runs) == 2
    assert restarts or hooks.events == alone.events


# Random numbers.


@pytest.mark.parametrize("step", [10, 13])
@pytest.mark.parametrize("workers", [0, 1])
def test_a_founder_resumes_as_the_trainer_alone(run_of, callback_of, tmp_path, step, workers):
    def script(*callbacks):
        settings = {"save_steps": step, "workers": workers}
        first = run_of(*(one() for one in callbacks), **settings).train()
        resumed = run_of(*(one() for one in callbacks), **settings)
        resumed.train(tmp_path / f"out/checkpoint-{step}")
        return first.steps, resumed.steps, resumed.weight.item(), torch.rand(1)

    assert script(callback_of) == script()


def test_a_founder_goes_on_in_an_order_from_the_global_generator(run_of, restart_of):
    def run_with(*callbacks):
        run = run_of(*callbacks, max_steps=10)
        torch.seed()
        run.trainer._get_train_sampler = lambda *_: torch.utils.data.SubsetRandomSampler(range(40))
        return run

    callback = restart_of()
    first = until_killed(run_with(callback, killing("on_step_begin", 4)), callback)
    batches = first.each("samples") + run_with(restart_of()).train().each("samples")
    assert sorted(sample for batch in batches for sample in batch) == [*range(40)]


def test_the_scripts_sampler_gets_its_seed_back(run_of, callback_of, team):
    team.add(1, model=model_with())
    run = run_of(callback_of(join=team.addresses[1], linger=0))
    sampler = torch.utils.data.DistributedSampler(Samples(), 1, 0, seed=7)
    run.trainer._get_train_sampler = lambda *_: sampler
    seeds = set()
    run.before_step = lambda _: seeds.add(sampler.seed)
    run.train()
    assert len(seeds - {7}) == 2 and sampler.seed == 7


# What 0.6.0 has saved.


def as_of_0_6_0(position, phase_start):
    """The position in a second training, if `phase_start` is above 0."""
    new = "generators", "plan", "team_end"
    counts = {name: position[name] + phase_start for name in ("progress", "global_step")}
    phase = {"trial": 0, "phase": int(phase_start > 0), "phase_start": phase_start}
    return {name: one for name, one in position.items() if name not in new} | counts | phase


@pytest.mark.parametrize(("phase_start", "steps"), [(0, 7), (20, 0)])
def test_a_folder_of_0_6_0_continues_as_the_first_training(
    run_of, restart_of, tmp_path, phase_start, steps
):
    callback = restart_of(count="progress")
    until_killed(run_of(callback, killing("on_step_begin", 13), **EPOCHS), callback)
    (tmp_path / "state/notes.json").unlink()
    with contextlib.closing(Folder(tmp_path / "state")) as folder:
        saved = folder.load()
        position = as_of_0_6_0(json.loads(saved.position), phase_start)
        folder.save(saved._replace(position=json.dumps(position)))
    callback = restart_of(count="progress")
    assert len(run_of(callback, **EPOCHS).train().steps) == steps
    assert len(run_of(callback, **EPOCHS).train().steps) == 20


def test_a_trainers_checkpoint_of_a_later_phase_of_0_6_0_goes_on_at_its_step(
    run_of, callback_of, tmp_path
):
    plain = run_of(callback_of(), save_steps=13).train()
    path = tmp_path / "out/checkpoint-13/trainer_state.json"
    state = json.loads(path.read_text())
    states = state["stateful_callbacks"]
    states["healmpi"] = as_of_0_6_0(states["healmpi"], phase_start=20)
    path.write_text(json.dumps(state))
    assert run_of(callback_of()).train(path.parent).each("rate") == plain.each("rate")[13:]
