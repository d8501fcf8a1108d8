"""The Trainer and Lightning follow the steps of a whole team. Expected values come from runs without a peer."""

import json
import os
import pickle
import signal
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import pairwise

import h5py
import numpy as np
import pytest
import torch
from support import launch
from support.peer.integrations.trainer_runs import Samples, falling
from support.peer.peers import DEADLINE_S, free_address
from torch.optim import lr_scheduler
from torch.utils.data import DataLoader, IterableDataset

from healmpi import UsageError

pytestmark = pytest.mark.filterwarnings("ignore:::lightning", "ignore:::torch")

FALLING = np.linspace(0.1, 0, 20, endpoint=False)

only_lightning = pytest.mark.parametrize("library", ["lightning"], indirect=True)
only_transformers = pytest.mark.parametrize("library", ["transformers"], indirect=True)


@pytest.fixture
def callback_of(callback_of):
    return partial(callback_of, count="progress")


def add_partner(team, number, **arguments):
    model = torch.nn.ParameterDict({"weight": torch.zeros(1)})
    return team.add(number, through=[0], model=model, **arguments)


def visit(team, run, callback, steps_at):
    """steps_at: a step of the run -> the steps of another peer, which comes and goes during it."""

    def before_step(number):
        if number in steps_at:
            goal = callback.peer.progress + steps_at[number]
            partner = add_partner(team, number)
            for _ in range(steps_at[number]):
                team.models[number].weight.data += 1
                partner.step()
            team.remove(number)
            launch.wait_until(lambda: callback.peer.progress == goal, DEADLINE_S, "the steps count")

    run.before_step = before_step


@pytest.fixture
def joiner_of(team, callback_of):
    """Makes a callback that joins a new team, whose founder has so many steps and makes none."""

    def joiner_of(progress=0):
        number = len(team.models) + 1
        team.add(
            number, model=torch.nn.ParameterDict({"weight": torch.zeros(1)}), progress=progress
        )
        return callback_of(listen=free_address(), join=team.addresses[number], linger=0)

    return joiner_of


def epochs(library, count):
    return {"max_steps": -1, "max_epochs" if library == "lightning" else "num_train_epochs": count}


def last_checkpoint(folder, step):
    (path,) = [*folder.glob(f"out/checkpoint-{step}"), *folder.glob(f"out/*/*-step={step}.ckpt")]
    return path


def saved_weight(path):
    if path.is_dir():
        load_file = pytest.importorskip("safetensors.torch").load_file
        return load_file(path / "model.safetensors")["weight"]
    return torch.load(path)["state_dict"]["weight"]


# The order of samples.


@pytest.mark.parametrize("workers", [0, 1])
@pytest.mark.parametrize("resumes", [False, True])
def test_the_founder_has_the_scripts_order_and_noise_and_each_other_start_its_own(
    run_of, callback_of, joiner_of, tmp_path, workers, resumes
):
    checkpoint = None
    if resumes:
        run_of(max_steps=10).train()
        checkpoint = last_checkpoint(tmp_path, 10)
    plain = run_of(workers=workers).train(checkpoint)
    assert run_of(callback_of(), workers=workers).train(checkpoint).steps == plain.steps
    progress = 10 if resumes else 0
    first, second = (
        run_of(joiner_of(progress), workers=workers).train(checkpoint) for _ in range(2)
    )
    assert sorted(np.ravel(first.each("samples")[:10])) == [*range(40)]
    for name in "samples", "augmentation", "torch", "numpy", "python":
        assert first.steps[0][name] != second.steps[0][name]
        assert first.steps[-1][name] != second.steps[-1][name]


@only_lightning
def test_loaders_that_lightning_makes_anew_get_an_order_of_their_own(run_of, joiner_of):
    def seeded_loader():
        return DataLoader(Samples(), 4, shuffle=True, generator=torch.Generator().manual_seed(0))

    orders = set()
    for _ in range(2):
        run = run_of(joiner_of(), reload_dataloaders_every_n_epochs=1)
        run.loader = None
        run.module.train_dataloader = seeded_loader
        orders |= {*map(tuple, np.reshape(run.train().each("samples"), (2, 40)))}
    assert len(orders) == 4
    assert tuple(torch.cat([batch["labels"] for batch in seeded_loader()]).tolist()) not in orders


@only_lightning
@pytest.mark.parametrize(
    "kind", [lambda loader: loader, lambda loader: (batch for batch in loader)]
)
def test_a_sequential_order_and_a_stream_stay_whole(run_of, callback_of, kind):
    run = run_of(callback_of(), max_steps=10)
    run.loader = kind(DataLoader(Samples(), 4))
    assert np.ravel(run.train().each("samples")).tolist() == [*range(40)]


# The schedule.


def chained(optimizer):
    parts = [lr_scheduler.LinearLR(optimizer), lr_scheduler.ExponentialLR(optimizer, 0.9)]
    return lr_scheduler.ChainedScheduler(parts)


def one_cycle(optimizer):
    return lr_scheduler.OneCycleLR(optimizer, 0.1, total_steps=20)


def test_a_lone_peer_trains_as_the_plain_trainer(library, run_of, callback_of, warned):
    settings = epochs(library, 2) | {"scheduler": chained}
    if library == "lightning":
        settings["accumulate_grad_batches"] = 3
    else:
        settings |= {"gradient_accumulation_steps": 3, "eval_strategy": "epoch"}
    plain = run_of(**settings).train()
    run = run_of(callback_of(), **settings).train()
    assert run.each("rate") == plain.each("rate")
    assert run.evaluated == pytest.approx(plain.evaluated)
    assert not warned()


@pytest.mark.parametrize("scheduler", [falling, chained, one_cycle])
def test_each_step_has_the_rate_of_the_teams_progress(team, run_of, callback_of, scheduler):
    rates = run_of(scheduler=scheduler).train().each("rate")
    callback = callback_of(progress=3)
    run = run_of(callback, scheduler=scheduler)
    visit(team, run, callback, {2: 7, 5: 30})
    assert run.train().each("rate") == [rates[step] for step in (3, 4, 12, 13, 14)]


@pytest.mark.filterwarnings("error:.*lr_scheduler")
def test_a_very_late_peer_makes_only_the_last_steps(library, run_of, callback_of):
    scheduler = partial(lr_scheduler.ExponentialLR, gamma=0.9999)
    run = run_of(callback_of(progress=99_998), scheduler=scheduler, **epochs(library, 10_000))
    assert run.train().each("rate") == pytest.approx([0.1 * 0.9999**99_998, 0.1 * 0.9999**99_999])


@only_lightning
@pytest.mark.parametrize("interval", ["step", "epoch"])
@pytest.mark.parametrize("frequency", [1, 2])
def test_lightnings_intervals_of_schedulers_are_kept(run_of, callback_of, interval, frequency):
    settings = epochs("lightning", 6) | {"scheduler": chained}
    settings["config"] = {"interval": interval, "frequency": frequency}
    rates = run_of(**settings).train().each("rate")
    assert run_of(callback_of(progress=23), **settings).train().each("rate") == rates[23:]


def test_a_plateau_scheduler_follows_only_its_metric(library, run_of, callback_of):
    settings = {"eval_strategy": "steps", "eval_steps": 10, "metric_for_best_model": "loss"}
    if library == "lightning":
        settings = {"config": {"interval": "epoch", "monitor": "eval_loss"}}
    scheduler = partial(lr_scheduler.ReduceLROnPlateau, patience=0)
    run = run_of(callback_of(progress=50), scheduler=scheduler, max_steps=75, **settings)
    assert run.train().each("rate") == pytest.approx([0.1] * 20 + [0.01] * 5)


@pytest.mark.parametrize(("progress", "first"), [({}, 12), ({"progress": 15}, 15)])
def test_the_trainers_own_checkpoint_keeps_the_teams_step(
    run_of, callback_of, tmp_path, progress, first
):
    run_of(callback_of(progress=5), max_steps=12).train()
    run = run_of(callback_of(**progress)).train(last_checkpoint(tmp_path, 12))
    assert run.each("rate") == pytest.approx(FALLING[first:])


@only_lightning
def test_lightning_resumes_from_the_middle_of_a_teams_training(run_of, callback_of, tmp_path):
    from lightning.pytorch.callbacks import ModelCheckpoint

    saving = partial(ModelCheckpoint, every_n_train_steps=4, save_top_k=-1)
    run_of(callback_of(progress=5), saving()).train()
    run = run_of(callback_of(), saving()).train(last_checkpoint(tmp_path, 8))
    assert run.each("rate") == pytest.approx(FALLING[8:])


def test_a_peer_of_a_finished_team_makes_no_step(run_of, callback_of, tmp_path, warned):
    run_of(callback_of(checkpoint=tmp_path / "state")).train()
    late = run_of(callback_of(checkpoint=tmp_path / "state")).train()
    assert not late.steps
    assert late.weight.item() == pytest.approx(FALLING.sum())
    assert not warned()


@pytest.mark.parametrize("keeps_team", [False, True])
def test_a_further_training_with_one_callback_has_all_its_steps(
    run_of, callback_of, tmp_path, keeps_team
):
    callback = callback_of(checkpoint=tmp_path / "state" if keeps_team else None)
    for phase in range(3):
        run = run_of(callback)
        run.weight.data += phase * FALLING.sum()
        assert run.train().each("rate") == pytest.approx(FALLING)
        assert callback.peer.progress == 20


@pytest.mark.parametrize("has_numbers", [False, True])
def test_each_trial_begins_with_its_new_model_and_resumes_its_own(
    run_of, callback_of, tmp_path, has_numbers
):
    for steps in 20, 0:  # the second time, each finds its finished training
        callback = callback_of(checkpoint=tmp_path / "state")
        for trial in range(3):
            if has_numbers:
                callback = callback_of(checkpoint=tmp_path / "state", trial=trial)
            run = run_of(callback)
            run.weight.data -= trial
            assert len(run.train().steps) == steps
            assert run.weight.item() == pytest.approx(FALLING.sum() - trial, abs=1e-5)


@pytest.mark.parametrize("counts_epochs", [False, True])
def test_without_follow_team_a_restarted_site_makes_all_its_steps_and_says_so(
    library, run_of, callback_of, tmp_path, counts_epochs, warned
):
    def life():
        callback = callback_of(checkpoint=tmp_path / "state", follow_team=False)
        spawned = pickle.loads(pickle.dumps(callback))
        return spawned, run_of(spawned, **epochs(library, 2) if counts_epochs else {})

    callback, first = life()
    first.before_step = lambda number: 1 / (number - 7)
    with pytest.raises(ZeroDivisionError):
        first.train()
    callback.peer.__exit__(ZeroDivisionError)
    assert life()[1].train().each("rate") == pytest.approx(FALLING)
    assert "begins its schedule and its data again" in warned()[0]


@only_lightning
def test_lightning_fits_again_with_more_epochs(run_of, callback_of):
    run = run_of(callback_of(progress=13), scheduler=chained, **epochs("lightning", 2)).train()
    run.trainer.fit_loop.max_epochs = 3
    assert len(run.train().steps) == 30 - 13


@only_transformers
def test_a_trainer_follows_on_a_stream_and_trains_again(run_of, callback_of, tmp_path):
    class Stream(IterableDataset):
        def __iter__(self):
            return (Samples()[index] for index in range(400))

    callback = callback_of(progress=17, checkpoint=tmp_path / "state")
    run = run_of(callback, scheduler=lambda _: None)  # the Trainer's own is linear
    run.trainer.train_dataset = Stream()
    assert np.ravel(run.train().each("samples")).tolist() == [*range(12)]
    assert run.train().each("rate") == pytest.approx([*FALLING[17:], *FALLING])


def test_without_follow_team_a_site_makes_its_own_steps(run_of, callback_of):
    run = run_of(callback_of(progress=50, follow_team=False)).train()
    assert run.each("rate") == pytest.approx(FALLING)
    with pytest.raises(UsageError, match=r"follow_team.*True or False"):
        callback_of(follow_team="no")


@only_transformers
@pytest.mark.parametrize(
    ("strategy", "own_steps", "steps"),
    [("steps", [3, 11, 21], [10, 20, 30]), ("epoch", [10, 20, 21], [19, 29, 30])],
)
def test_the_trainers_intervals_count_the_teams_steps_or_the_sites_epochs(
    team, run_of, callback_of, tmp_path, strategy, own_steps, steps
):
    settings = {}
    for action in "logging", "eval", "save":
        settings |= {f"{action}_strategy": strategy, f"{action}_steps": 10}
    callback = callback_of()
    run = run_of(callback, max_steps=30, **settings)
    visit(team, run, callback, {3: 9})
    history = run.train().trainer.state.log_history
    losses = [(before + 1 + last) / 2 for before, last in pairwise([0, *own_steps])]
    means = dict(zip(steps, losses, strict=True))
    assert {row["step"]: row["loss"] for row in history if "loss" in row} == means
    assert history[-1]["train_loss"] == 11
    assert [10 * row["epoch"] for row in history if "eval_loss" in row] == pytest.approx(own_steps)
    assert sorted(os.listdir(tmp_path / "out")) == ["_peers", *(f"checkpoint-{n}" for n in means)]


@only_lightning
@pytest.mark.parametrize("saving", [{"every_n_train_steps": 20}, {"every_n_epochs": 1}])
def test_lightning_does_what_is_due_at_the_teams_end(run_of, callback_of, tmp_path, saving):
    from lightning.pytorch.callbacks import ModelCheckpoint

    run = run_of(callback_of(progress=13), ModelCheckpoint(**saving), min_epochs=2).train()
    assert run.evaluated == pytest.approx([FALLING[13:].sum()])
    assert saved_weight(last_checkpoint(tmp_path, 20)) == run.weight


# Logs and warnings.


def figures_in(path):
    """name -> its steps and values."""
    with h5py.File(path) as file:
        rows = file["figures"][()]
        return {
            name.decode(): rows[rows["name"] == number][["step", "value"]].tolist()
            for number, name in enumerate(file["names"]["name"])
        }


def test_logged_numbers_reach_the_peers_log_up_to_the_last_step(
    library, run_of, callback_of, tmp_path
):
    settings = {"logging_steps": 5, "eval_strategy": "epoch"}
    losses = [(5, 3), (10, 8), (15, 13), (20, 18)]  # the Trainer logs means
    if library == "lightning":
        settings = {"log_every_n_steps": 5}
        losses = [(5, 5), (10, 10), (15, 15), (20, 20)]
    callback = callback_of(log=tmp_path / "log.h5")
    run = run_of(callback, **settings)

    def after_step(number):
        callback.peer.record(own=number)
        if library == "lightning":
            run.module.log("long" * 50, 1.0)
        elif number == 1:
            run.trainer.log({"long" * 50: 1.0, "text": "a", "list": [1, 2]})

    run.after_step = after_step
    run.train()
    figures = figures_in(tmp_path / "log.h5")
    assert figures["loss"] == losses
    assert figures["eval_loss"] == [*zip((10, 20), run.evaluated, strict=True)]
    assert figures["own"][-1] == (20, 20)
    assert last_checkpoint(tmp_path, 20)


@pytest.mark.parametrize("partner", ["none", "finishes", "trains on"])
def test_early_stopping_warns_if_the_team_trains_on(
    library, team, run_of, callback_of, warned, partner
):
    if library == "lightning":
        from lightning.pytorch.callbacks import EarlyStopping

        stopping = EarlyStopping("eval_loss", patience=1)
        settings = {"val_check_interval": 2}
    else:
        from transformers import EarlyStoppingCallback

        stopping = EarlyStoppingCallback()
        settings = {"eval_strategy": "steps", "eval_steps": 2, "metric_for_best_model": "loss"}
    callback = callback_of(linger=0 if partner == "trains on" else DEADLINE_S)
    run = run_of(callback, stopping, **settings)
    closing = team.enter_context(ThreadPoolExecutor(1))

    def after_step(number):
        if number == 4 and partner != "none":
            other = add_partner(team, 1, linger=DEADLINE_S)
            launch.wait_until(lambda: len(callback.peer.members) == 2, DEADLINE_S, "it has joined")
            if partner == "finishes":
                closing.submit(other.close)

    run.after_step = after_step
    assert len(run.train().steps) == 4
    closing.shutdown()
    assert sum("lacks the further steps" in warning for warning in warned()) == (
        partner == "trains on"
    )


def test_the_callback_needs_no_global_hook(run_of, callback_of):
    from torch.optim.optimizer import _global_optimizer_post_hooks, _global_optimizer_pre_hooks

    def hooks():
        return {*_global_optimizer_pre_hooks, *_global_optimizer_post_hooks}

    run = run_of(callback_of(progress=100), max_steps=101)
    seen = []
    run.before_step = lambda _: seen.append((hooks(), len(run.optimizer._optimizer_step_pre_hooks)))
    before = hooks()
    run.train()
    assert seen == [(before, 2)]  # one finds master weights, and one adjusts the step


# Whole programs.


def start(library, folder, name, *options, launcher=(), **arguments):
    program = [
        launch.SUPPORT / "peer/integrations/trainer_runs.py",
        library,
        name,
        json.dumps(arguments),
    ]
    command = [launch.python(), *launcher, *program, *options]
    imports = launch.HUGGING_FACE
    return launch.start_forked(
        command, folder, GLOO_SOCKET_IFNAME="lo", FORK_SERVER_IMPORTS=imports
    )


def each_step(path, name):
    return [json.loads(line)[name] for line in path.read_text().splitlines()]


@pytest.mark.usefixtures("team")
def test_after_sigterm_a_program_goes_on_with_new_batches_and_the_late_rate(library, tmp_path):
    arguments = {"listen": free_address(), "checkpoint": "state"}
    process = start(library, tmp_path, "job", "--pause-at=12", **arguments)
    try:
        launch.wait_until((tmp_path / "waiting").exists, 280, "12 steps are made")
    finally:
        process.send_signal(signal.SIGTERM)
        launch.finish(process, 280)
    done = launch.finish(start(library, tmp_path, "job", **arguments), 280)
    assert done.code == 0, done.err
    assert each_step(tmp_path / "job-0.steps", "rate") == pytest.approx(FALLING)
    batches = each_step(tmp_path / "job-0.steps", "samples")
    assert batches[:8] != batches[12:]
    assert torch.load(tmp_path / "job-0.pt").item() == pytest.approx(FALLING.sum())


@pytest.mark.timeout(600)
@pytest.mark.usefixtures("team")
def test_two_sites_with_one_script_draw_other_batches_and_save_one_model(library, tmp_path):
    founder = free_address()
    processes = []
    for name, place in ("a", {"listen": founder}), ("b", {"join": founder}):
        host, port = free_address().split(":")
        torchrun = ["-m", "torch.distributed.run", "--nproc-per-node", 2, "--master-addr", host]
        torchrun += ["--master-port", port, "--no-python", launch.python()]
        options = "--devices=2", "--sites=2"
        processes.append(start(library, tmp_path, name, *options, launcher=torchrun, **place))
    ends = [launch.finish(process, 280) for process in processes]
    assert [done.code for done in ends] == [0, 0], "\n".join(done.err for done in ends)

    first_batches = set()
    for name in "ab":
        epoch = [each_step(tmp_path / f"{name}-{rank}.steps", "samples")[:5] for rank in (0, 1)]
        assert np.unique(epoch).size == np.size(epoch)
        first_batches.add(tuple(epoch[0][0]))
    assert len(first_batches) == 2
    saved = [*tmp_path.glob("?/checkpoint-20"), *tmp_path.glob("?/*/*-step=20.ckpt")]
    weights = [*map(saved_weight, saved), *map(torch.load, tmp_path.glob("*.pt"))]
    assert weights == [weights[0]] * 6


@only_lightning
def test_a_callbacks_state_of_0_5_0_goes_on_from_its_progress(run_of, callback_of, tmp_path):
    run_of(max_steps=-1, max_epochs=1).train()
    checkpoint = torch.load(last_checkpoint(tmp_path, 10))
    position = {"trial": 0, "phase": 0, "phase_start": 0, "progress": 30, "steps": 10, "epoch": 1}
    position |= {"batches": 0, "seed": -1, "batching": "", "site": "a"}
    checkpoint["callbacks"]["PeerCallback"] = {"progress": 32, "position": position}
    torch.save(checkpoint, tmp_path / "old.ckpt")
    callback = callback_of()
    run = run_of(callback, max_steps=-1, max_epochs=2).train(tmp_path / "old.ckpt")
    assert run.each("rate") == pytest.approx(FALLING[10:])
    assert callback.peer.progress == 42
