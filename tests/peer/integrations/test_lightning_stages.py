"""A Lightning script with a peer does what it does alone. Expected values come from runs without one.

An epoch has 5 batches, unless a test says otherwise.
"""

import contextlib
import os
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from unittest import mock

import pytest
import torch
from support.launch import wait_until
from support.peer.peers import DEADLINE_S, QUICK, Team
from torch import nn
from torch.optim import lr_scheduler
from torch.utils.data import DataLoader, IterableDataset

from healmpi.peer.stages.numbering import forget

lightning = pytest.importorskip("lightning")

from lightning.pytorch import callbacks as usual  # noqa: E402
from lightning.pytorch.loggers import CSVLogger  # noqa: E402
from lightning.pytorch.plugins.environments import LightningEnvironment  # noqa: E402
from lightning.pytorch.tuner import Tuner  # noqa: E402

from healmpi.peer.integrations.lightning import PeerCallback  # noqa: E402

pytestmark = pytest.mark.filterwarnings(
    "ignore:::lightning", "ignore:::torch", "ignore::UserWarning"
)

SAMPLES = torch.linspace(-1, 1, 160).view(40, 4)


class Stop(Exception):
    pass


class Stream(IterableDataset):
    def __iter__(self):
        return iter(SAMPLES[:20])


class Net(lightning.LightningModule):
    """steps: the epoch, the global step and the rates of each batch. hooks: those of the epochs."""

    def __init__(self, batches=5, **loading):
        super().__init__()
        torch.manual_seed(0)
        self.backbone = nn.Sequential(nn.Linear(4, 4), nn.BatchNorm1d(4), nn.Dropout(0.3))
        # It stands for a pretrained one. A site in another thread may draw from the global generator.
        pretraining = torch.Generator().manual_seed(0)
        for tensor in self.backbone[0].parameters():
            nn.init.uniform_(tensor, -0.5, 0.5, pretraining)
        self.head = nn.Linear(4, 1)
        self.batches, self.loading = batches, {"shuffle": True} | loading
        self.batch_size, self.lr = 4, 0.05
        self.steps, self.hooks, self.samples, self.losses = [], [], [], []
        self.before_step = lambda: None

    def train_dataloader(self):
        return DataLoader(SAMPLES[: 4 * self.batches], self.batch_size, **self.loading)

    def val_dataloader(self):
        return DataLoader(SAMPLES, 40)

    def configure_optimizers(self):
        optimizer = torch.optim.SGD([p for p in self.parameters() if p.requires_grad], self.lr)
        each_step = {"scheduler": lr_scheduler.ExponentialLR(optimizer, 0.99), "interval": "step"}
        return [optimizer], [each_step, {"scheduler": lr_scheduler.ExponentialLR(optimizer, 0.7)}]

    def loss(self, x):
        self.before_step()
        rates = [group["lr"] for one in self.trainer.optimizers for group in one.param_groups]
        self.steps.append((self.current_epoch, self.global_step, rates))
        self.samples.append(x[0, 0].item())
        loss = (self.head(self.backbone(x)) - x[:, :1]).square().mean()
        self.losses.append(loss.detach())
        self.log("loss", loss)
        return loss

    def training_step(self, x):
        return self.loss(x)

    def validation_step(self, x):
        self.log("error", abs(self.current_epoch - 1.25))

    def on_train_epoch_start(self):
        self.hooks.append(("start", self.current_epoch))

    def on_train_epoch_end(self):
        self.hooks.append(("end", self.current_epoch))
        self.log("mean", torch.stack(self.losses).mean())
        self.losses.clear()

    def stop_at(self, step):
        def before_step():
            if self.global_step >= step:
                raise Stop

        self.before_step = before_step
        return self


class Thawing(Net):
    """It unfreezes its backbone in a hook: before step 10, or in the middle of an epoch."""

    def __init__(self, hook):
        super().__init__()
        self.hook = hook
        self.backbone.requires_grad_(False)

    def thaw(self, hook, is_due):
        if hook == self.hook and is_due:
            self.backbone.requires_grad_(True)
            group = {"params": self.backbone.parameters(), "lr": 0.01}
            self.trainer.optimizers[0].add_param_group(group)

    def on_train_epoch_start(self):
        self.thaw("epoch start", self.current_epoch == 2)
        super().on_train_epoch_start()

    def on_train_epoch_end(self):
        self.thaw("epoch end", self.current_epoch == 1)
        super().on_train_epoch_end()

    def on_train_batch_start(self, *_):
        self.thaw("batch start", self.global_step == 4)

    def on_train_batch_end(self, *_):
        self.thaw("batch end", self.global_step == 4)


class Gan(Net):
    def __init__(self):
        super().__init__()
        self.automatic_optimization = False

    def configure_optimizers(self):
        optimizers = [torch.optim.SGD(one.parameters(), 0.05) for one in (self.backbone, self.head)]
        return optimizers, [lr_scheduler.ExponentialLR(one, 0.9) for one in optimizers]

    def training_step(self, x):
        for optimizer in self.optimizers():
            with self.toggled_optimizer(optimizer):
                optimizer.zero_grad()
                self.manual_backward(self.loss(x))
                optimizer.step()
        self.lr_schedulers()[0].step()

    def on_train_epoch_end(self):
        self.lr_schedulers()[1].step()
        super().on_train_epoch_end()


class Growing(Net):
    def train_dataloader(self):
        return DataLoader(SAMPLES[: 4 * (3 + self.current_epoch)], 4, shuffle=True)


class Streaming(Net):
    def train_dataloader(self):
        return DataLoader(Stream(), 4)


class Averaged(Net):
    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), self.lr)


class Plateau(Net):
    def configure_optimizers(self):
        optimizer = torch.optim.SGD(self.parameters(), self.lr)
        scheduler = lr_scheduler.ReduceLROnPlateau(optimizer, patience=0)
        return [optimizer], [{"scheduler": scheduler, "monitor": "error"}]


def trainer_of(*callbacks, **settings):
    callbacks = [callback for callback in callbacks if callback]
    saves = any(isinstance(callback, usual.ModelCheckpoint) for callback in callbacks)
    return lightning.Trainer(
        accelerator="cpu",
        callbacks=callbacks,
        enable_checkpointing=saves,
        enable_progress_bar=False,
        enable_model_summary=False,
        plugins=[LightningEnvironment()],  # no MPI
        **{"logger": False, "max_epochs": 5} | settings,
    )


def fit(module, *callbacks, **settings):
    with contextlib.suppress(Stop):
        trainer_of(*callbacks, **settings).fit(module)
    return module


def assert_same_model(first, second):
    for ours, theirs in zip(first.parameters(), second.parameters(), strict=True):
        assert torch.equal(ours, theirs)


def files_in(folder):
    return {path.name: path.stat().st_mtime_ns for path in Path(folder).rglob("*.ckpt")}


@pytest.fixture
def team(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with mock.patch.dict(os.environ), Team(tmp_path) as team:
        yield team


@pytest.fixture
def start(team):
    """Makes the callback of a machine whose script has just started."""

    def start(machine=0, **arguments):
        forget()
        place = {"listen": team.addresses[machine], "join": team.addresses[0] if machine else None}
        named = {"checkpoint": f"state-{machine}", "key": team.key, "options": QUICK}
        return PeerCallback(count="global_step", **place | named | arguments)

    return start


RELOADING = {"reload_dataloaders_every_n_epochs": 1}
BY_STEPS = {"max_epochs": -1, "max_steps": 44}
CHANGES = {
    "finetuning": lambda: (Net(), [usual.BackboneFinetuning(2)], {}),
    **{
        hook: lambda hook=hook: (Thawing(hook), [], {})
        for hook in ("epoch start", "epoch end", "batch start", "batch end")
    },
}
SCRIPTS = CHANGES | {
    "gan": lambda: (Gan(), [], {}),
    "gan by steps": lambda: (Gan(), [], BY_STEPS),
    "growing": lambda: (Growing(), [], RELOADING),
    "stream": lambda: (Streaming(), [], {}),
    "stream by steps": lambda: (Streaming(), [], BY_STEPS),
    "accumulation": lambda: (Net(10), [usual.GradientAccumulationScheduler({2: 3})], {}),
    "plateau": lambda: (Plateau(), [], {}),
    "swa": lambda: (Averaged(), [usual.StochasticWeightAveraging(0.01, 3)], {}),
}


def run(script, callback=None, prepare=lambda module: None):
    module, callbacks, settings = SCRIPTS[script]()
    prepare(module)
    return fit(module, callback, *callbacks, **settings)


@pytest.mark.parametrize("script", SCRIPTS)
def test_a_team_of_one_has_the_bits_of_the_script_alone(start, script):
    alone = run(script)
    module = run(script, start())
    assert (module.steps, module.hooks) == (alone.steps, alone.hooks)
    assert_same_model(module, alone)


@pytest.mark.parametrize("script", SCRIPTS)
def test_a_restart_goes_on_with_the_scripts_epochs_and_rates_and_then_makes_no_step(start, script):
    alone = run(script)
    first = run(
        script, start(), lambda module: module.stop_at(22 if script == "accumulation" else 18)
    )
    second = run(script, start())
    made = [step for step in second.steps if step[1] > first.steps[-1][1]]
    assert first.steps + made == alone.steps
    assert len(second.steps) - len(made) == script.startswith("batch end")  # it is dropped
    assert second.hooks == alone.hooks
    third = run(script, start())
    assert len(third.steps) == {"batch end": 1, "swa": 5}.get(script, 0)  # SWA's only go forward
    assert (third.current_epoch, third.global_step) == (alone.current_epoch, alone.global_step)
    assert_same_model(third, second)


@pytest.mark.parametrize("loading", [{}, {"num_workers": 1, "persistent_workers": True}])
def test_several_fits_have_the_bits_of_the_script_alone(start, loading):
    def script(callback, folder):
        module = Net(**loading)
        saving = partial(usual.ModelCheckpoint, folder, "{step}", save_top_k=-1)
        trainer = trainer_of(callback, saving(every_n_train_steps=6), max_epochs=2)
        trainer.fit(module)
        trainer.fit_loop.max_epochs = 3
        trainer.fit(module)
        trainer.fit(module)  # it has nothing to do
        trainer_of(callback, max_epochs=4).fit(module, ckpt_path=f"{folder}/step=12.ckpt")
        return module, torch.rand(1)

    (alone, drawn), (module, ours) = script(None, "alone"), script(start(), "team")
    assert (module.steps, module.hooks, ours) == (alone.steps, alone.hooks, drawn)
    assert_same_model(module, alone)
    again, ours = script(start(), "team")
    assert (again.steps, again.global_step, ours) == ([], 20, drawn)
    assert_same_model(again, alone)


@pytest.mark.parametrize("finder", ["lr_find", "scale_batch_size", "callbacks"])
def test_the_steps_of_a_finder_are_no_stage_and_do_not_reach_the_team(start, finder):
    def script(callback):
        module = Net(10)
        finders = [usual.BatchSizeFinder(max_trials=1), usual.LearningRateFinder(1e-4, 0.1, 20)]
        trainer = trainer_of(callback, *finders if finder == "callbacks" else (), max_epochs=2)
        if finder == "lr_find":
            Tuner(trainer).lr_find(module, max_lr=0.1, num_training=20)
        if finder == "scale_batch_size":
            Tuner(trainer).scale_batch_size(module, max_trials=1)
        trainer.fit(module)
        return module

    callback = start()
    alone, module = script(None), script(callback)
    assert module.steps == alone.steps
    assert_same_model(module, alone)
    assert callback.peer.progress == alone.global_step
    assert Path("state-0/end.json").exists() and not [*Path("state-0").glob("stage-*")]


@pytest.mark.parametrize("hook", ["epoch start", "epoch end"])
def test_the_hook_of_a_skipped_epoch_overwrites_no_file(start, hook):
    class Saving(Thawing):
        def on_train_epoch_end(self):
            self.thaw("epoch end", self.current_epoch == 1)
            torch.save(self.state_dict(), f"{self.current_epoch}.ckpt")

    fit(Saving(hook).stop_at(17), start())
    before = files_in(".")
    fit(Saving(hook), start())
    assert before.items() < files_in(".").items() and len(before) == 3


# Teams.


def together(*trainings):
    with ThreadPoolExecutor(len(trainings)) as pool:
        return [future.result() for future in [pool.submit(one) for one in trainings]]


def wait_at(module, waits):
    """waits: a global step -> what must be true before the first batch from there on."""

    def before_step():
        for step in [step for step in waits if step <= module.global_step]:
            wait_until(waits.pop(step), DEADLINE_S, f"the other site is ready for step {step}")

    module.before_step = before_step


@pytest.mark.parametrize("comes", ["slowly", "late"])
@pytest.mark.parametrize("script", [*CHANGES, "gan", "growing"])
def test_a_site_that_falls_behind_has_each_epochs_hooks_and_the_teams_rates(start, script, comes):
    alone = run(script)
    fast = start(linger=1 if comes == "slowly" else DEADLINE_S)
    slow = start(1, linger=DEADLINE_S)
    scale = 2 if script == "gan" else 1
    sites = {}

    def has_reached(site, step):
        return lambda: site in sites and any(one[1] >= step * scale for one in sites[site].steps)

    def prepare_fast(module):
        sites["fast"] = module
        waits = {1: has_reached("slow", 0)} if comes == "slowly" else {}
        wait_at(module, waits | {22 * scale: has_reached("slow", 20)})

    def run_slow():
        wait_until(has_reached("fast", 0 if comes == "slowly" else 17), DEADLINE_S, "it may join")
        return run(script, slow, prepare_slow)

    def prepare_slow(module):
        sites["slow"] = module
        module.before_step = lambda: (
            module.steps
            and wait_until(has_reached("fast", 21), DEADLINE_S, "the fast site is ahead")
        )

    first, second = together(partial(run, script, fast, prepare_fast), run_slow)
    for site in first, second:
        assert site.hooks == alone.hooks
        steps = site.steps
        if script == "gan":  # its first batch before an epoch's last shows its pace
            steps = steps[4:] if steps[0][1] % 10 == 8 else steps[2:]
        unusual = [step[1] for step in steps if step not in alone.steps]
        assert unusual in ([], [3] if script == "batch end" else [])  # it is dropped
        assert (site.current_epoch, site.global_step) == (alone.current_epoch, alone.global_step)


@pytest.mark.parametrize("accumulation", [1, 2])
def test_a_site_with_less_data_passes_over_it_more_often_and_has_the_teams_epochs(
    start, accumulation
):
    """The site with more data only comes to tell its plan."""

    def script(module, callback=None):
        finetuning = usual.BackboneFinetuning(2)
        return fit(module, callback, finetuning, max_epochs=4, accumulate_grad_batches=accumulation)

    def visit():
        wait_until(is_waiting.is_set, DEADLINE_S, "the founder is there")
        large = Net(8)
        wait_at(large, {0: knows_plan})
        large.training_step = lambda x: (large.before_step(), 1 / 0)
        with contextlib.suppress(ZeroDivisionError):
            script(large, visitor)
        has_left.set()

    def knows_plan():
        return founder.peer.course.team_end == 32 // accumulation

    founder, visitor = start(), start(1)
    is_waiting, has_left = threading.Event(), threading.Event()
    small = Net(4, shuffle=False)
    small.on_train_start = lambda: (is_waiting.set(), has_left.wait(DEADLINE_S))
    together(partial(script, small, founder), visit)
    assert [step[:2] for step in small.steps] == [step[:2] for step in script(Net(8)).steps]
    rates = [step[2] for step in small.steps[::accumulation]]
    assert rates[1::2] == rates[::2] == [step[2] for step in script(Net(4)).steps[::accumulation]]
    assert small.samples == 2 * 4 * small.samples[:4]


# Checkpoints and early stopping.


def judged(callback, module, folder="logs", **settings):
    """The second epoch is the best, and the fifth is the last."""
    best = usual.ModelCheckpoint(monitor="error", save_top_k=2, save_last=True)
    stopping = usual.EarlyStopping("error", patience=3)
    settings = {"max_epochs": 9, "logger": CSVLogger(folder)} | settings
    trainer = trainer_of(callback, best, stopping, **settings)
    with contextlib.suppress(Stop):
        trainer.fit(module)
    names = [Path(path).name for path in (best.best_model_path, best.last_model_path)]
    counts = trainer.global_step, trainer.current_epoch, stopping.wait_count
    return names, best.best_model_score, counts, trainer.callback_metrics.get("error")


@pytest.mark.parametrize("saved_at", [7, 15, 22])
def test_the_best_checkpoints_and_the_patience_survive_a_restart(start, saved_at):
    expected = judged(None, Net(), "alone")
    judged(start(), Net().stop_at(saved_at))
    shutil.copytree("state-0", "older", ignore=shutil.ignore_patterns("notes*"))
    judged(start(), Net().stop_at(22))
    for path in Path("state-0").glob("team-*"):  # as after a kill
        path.unlink()
    shutil.copytree("older", "state-0", dirs_exist_ok=True)
    module = Net()
    assert judged(start(), module) == expected
    assert len(module.steps) == 25 - saved_at
    files = files_in("logs")
    assert files.keys() == files_in("alone").keys() and len([*Path("logs").rglob("*.ckpt")]) == 3

    module = Net()
    assert judged(start(), module) == expected
    assert not module.steps and files_in("logs") == files
    assert "loss" in module.trainer.callback_metrics
    Net.load_from_checkpoint(module.trainer.checkpoint_callback.best_model_path)


@pytest.mark.parametrize("hook", ["on_validation_start", "on_train_epoch_end", "on_train_end"])
def test_an_end_after_the_last_step_still_gives_the_last_validation_and_checkpoint(start, hook):
    class Crash(lightning.Callback):
        pass

    def crash(_, trainer, module):
        if trainer.global_step == 10:
            raise Stop

    setattr(Crash, hook, crash)
    best = partial(usual.ModelCheckpoint, "best", monitor="error")
    first = fit(Net(), start(), Crash(), best(), max_epochs=2)
    second = fit(Net(), start(), best(), max_epochs=2)
    assert not second.steps and second.trainer.callback_metrics["error"] == 0.25
    assert [*files_in("best")] == ["epoch=1-step=10.ckpt"]
    assert_same_model(Net.load_from_checkpoint("best/epoch=1-step=10.ckpt"), first)


@pytest.mark.parametrize("monitor", [None, "error", "mean"])
def test_a_machine_that_has_missed_a_training_gets_a_checkpoint_of_its_result(start, monitor):
    saving = partial(usual.ModelCheckpoint, monitor=monitor)
    first = fit(Net(), start(), saving("first"), max_epochs=2)
    for path in Path("state-0").glob("notes*"):
        path.unlink()
    late = fit(Net(), start(), best := saving("late"), max_epochs=2)
    assert not late.steps and [*files_in("late")] == ["epoch=1-step=10.ckpt"]
    assert_same_model(Net.load_from_checkpoint(best.best_model_path), first)
    assert late.trainer.callback_metrics == first.trainer.callback_metrics


def test_a_best_checkpoint_that_a_second_fit_has_deleted_is_there_between_the_fits(start):
    def script(module):
        trainer = trainer_of(start(), best := usual.ModelCheckpoint("best"), max_epochs=1)
        trainer.fit(module)
        between = Net.load_from_checkpoint(best.best_model_path)
        trainer.fit_loop.max_epochs = 4
        with contextlib.suppress(Stop):
            trainer.fit(module)
        return between

    assert_same_model(script(Net().stop_at(12)), script(Net()))
    assert [*files_in("best")] == ["epoch=3-step=20.ckpt"]


def test_a_script_that_resumes_its_last_checkpoint_passes_its_stages(start):
    def script(stop):
        callback, modules = start(), [Net().stop_at(stop), Net().stop_at(stop)]
        for name, module, epochs in zip("ab", modules, (3, 5), strict=True):
            saving = usual.ModelCheckpoint(name, save_last=True)
            trainer = trainer_of(callback, saving, usual.BackboneFinetuning(2), max_epochs=epochs)
            with contextlib.suppress(Stop):
                trainer.fit(module, ckpt_path="last")
        return modules

    alone = run("finetuning")
    first, second = script(stop=17), script(stop=99)
    assert not second[0].steps and first[1].steps + second[1].steps == alone.steps
    assert_same_model(first[0], second[0])


def test_an_ended_training_returns_its_average_of_weights(start):
    alone = fit(Net(), usual.WeightAveraging())
    for _ in range(2):
        assert_same_model(fit(Net(), start(), usual.WeightAveraging()), alone)


def test_all_sites_get_the_best_checkpoint_of_the_one_that_has_validated_most(start):
    """The second site comes in the fourth epoch, and has missed the best."""
    fit(Net().stop_at(17), start(), usual.ModelCheckpoint("a", monitor="error"))
    expected = Net.load_from_checkpoint("a/epoch=1-step=10.ckpt")
    callbacks = [start(site, linger=DEADLINE_S) for site in (0, 1)]
    best = [usual.ModelCheckpoint(name, monitor="error") for name in "ab"]
    first, late = Net(), Net()
    wait_at(first, {18: lambda: late.steps})

    def join():
        wait_until(lambda: first.steps, DEADLINE_S, "the first site is back")
        fit(late, callbacks[1], best[1])

    together(partial(fit, first, callbacks[0], best[0]), join)
    assert_same_model(first, late)
    assert first.head.bias != expected.head.bias
    for saving in best:
        assert_same_model(Net.load_from_checkpoint(saving.best_model_path), expected)


def test_a_state_of_0_6_0_goes_on_where_its_schedulers_were(start):
    """Its trainer had made 3 steps, and the team 8, in a second training."""
    alone = fit(Net())
    own, followed = (fit(Net().stop_at(step)).trainer for step in (3, 8))
    checkpoint, later = (one._checkpoint_connector.dump_checkpoint() for one in (own, followed))
    checkpoint |= {name: later[name] for name in ("optimizer_states", "lr_schedulers")}
    position = {"trial": 0, "phase": 1, "phase_start": 20, "progress": 31, "global_step": 28}
    position |= {"steps": 3, "epoch": 0, "batches": 3, "seed": 5, "batching": "", "site": "a"}
    state = {"progress": 31, "global_step": 28, "followed_step": 8, "phase_start": 20}
    checkpoint["callbacks"]["PeerCallback"] = state | {"position": position}
    torch.save(checkpoint, "old.ckpt")
    module = Net()
    trainer_of(start()).fit(module, ckpt_path="old.ckpt")
    assert module.steps == alone.steps[8:]
