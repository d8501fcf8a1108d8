"""The callbacks for Lightning and the Hugging Face Trainer, with one process and with several."""

import json
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
import torch
from support import launch
from support.launch import ROOT
from support.peer.peers import DEADLINE_S, QUICK, Tally, Team, free_address

import healmpi
from healmpi.peer.checkpoint.folder import read_latest
from healmpi.transport.tcp.key import write_key

EXAMPLES = ROOT / "docs/examples"

# The trainers warn of their own use of other packages, and give advice on speed.
foreign_warnings = pytest.mark.filterwarnings("ignore:::lightning", "ignore:::torch")


def lightning_callback(recipe):
    """The class of the package, or the one that the manual of 0.2 told users to copy."""
    lightning = pytest.importorskip("lightning")
    from healmpi.peer.integrations.lightning import PeerCallback

    class Copied(lightning.Callback):
        def __init__(self, **arguments):
            self.arguments, self.peer = arguments, None

        def on_train_start(self, trainer, module):
            self.peer, self.steps = healmpi.Peer(module, **self.arguments), trainer.global_step

        def on_train_batch_end(self, trainer, *_):
            if trainer.global_step > self.steps:
                self.steps = trainer.global_step
                self.peer.step()

        def on_train_end(self, *_):
            self.peer.close()

        def on_exception(self, trainer, module, error):
            if self.peer is not None:
                self.peer.__exit__(type(error))

    return Copied if recipe == "copied" else PeerCallback


def trainer_callback(recipe):
    """As `lightning_callback`."""
    transformers = pytest.importorskip("transformers")
    from healmpi.peer.integrations.transformers import PeerCallback

    class Copied(transformers.TrainerCallback):
        def __init__(self, **arguments):
            self.arguments, self.peer = arguments, None

        def on_train_begin(self, *_, model, **__):
            self.peer = healmpi.Peer(model, **self.arguments)

        def on_step_end(self, *_, **__):
            self.peer.step()

        def on_train_end(self, *_, **__):
            self.peer.close()

    return Copied if recipe == "copied" else PeerCallback


both_recipes = pytest.mark.parametrize("recipe", ["imported", "copied"])


class Partner:
    """The founder of a team, who steps when the trainer does.

    - counted: the calls of `step` at the trainer's peer
    """

    def __init__(self, team, model, monkeypatch):
        self._team, self.model, self.counted = team, model, 0
        self.peer, self._closing = team.add(0, model=model, linger=DEADLINE_S), None
        self._deadline, step = time.monotonic() + DEADLINE_S, healmpi.Peer.step

        def counting(peer, *samples):
            self.counted += peer is not self.peer
            step(peer, *samples)

        monkeypatch.setattr(healmpi.Peer, "step", counting)

    def callback(self, made, **arguments):
        addresses = {"listen": free_address(), "join": [self._team.addresses[0]]}
        return made(**addresses, key=self._team.key, options=QUICK, linger=DEADLINE_S, **arguments)

    def step_or_close(self, has_mixed):
        assert time.monotonic() < self._deadline, "the peers did not mix"
        if has_mixed:
            self._closing = self._team.enter_context(ThreadPoolExecutor(1)).submit(self.peer.close)
        else:
            self.peer.step()
            time.sleep(0.01)
        return has_mixed

    def assert_same_model(self, other):
        self._closing.result()
        torch.testing.assert_close(other.state_dict(), self.model.state_dict())


def fit(callback, after_step, folder, checkpoint=None):
    """Let Lightning raise entry 1 of a Tally, until `after_step(module)` is true."""
    lightning = pytest.importorskip("lightning")
    from lightning.pytorch.plugins.environments import LightningEnvironment

    class Module(Tally, lightning.LightningModule):
        def training_step(self, *_):
            return -self.counts[1]

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), lr=1.0)

        def on_train_batch_end(self, _, __, index):
            if index % 2:
                self.trainer.should_stop = after_step(self)

    quiet = ("logger", "enable_checkpointing", "enable_progress_bar", "enable_model_summary")
    trainer = lightning.Trainer(
        accelerator="cpu",
        max_epochs=-1,
        accumulate_grad_batches=2,
        callbacks=[callback],
        default_root_dir=folder,
        plugins=[LightningEnvironment()],  # no MPI
        **dict.fromkeys(quiet, False),
    )
    trainer.fit(Module(), torch.utils.data.DataLoader(range(8)), ckpt_path=checkpoint)
    return trainer


@foreign_warnings
@both_recipes
def test_a_lightning_trainer_mixes_with_another_peer(tmp_path, monkeypatch, recipe):
    with Team(tmp_path) as team:
        partner = Partner(team, Tally(), monkeypatch)

        def after_step(module):
            partner.model.counts.data[0] += 1
            return partner.step_or_close(bool(module.counts[0] > 0 and partner.model.counts[1] > 0))

        callback = partner.callback(lightning_callback(recipe))
        trainer = fit(callback, after_step, tmp_path)
        partner.assert_same_model(trainer.lightning_module)
        partner.assert_same_model(callback.peer.global_model())
        assert partner.counted == trainer.global_step


@foreign_warnings
@both_recipes
def test_the_peer_of_a_lightning_trainer_leaves_after_an_exception(tmp_path, monkeypatch, recipe):
    with Team(tmp_path) as team:
        callback = Partner(team, Tally(), monkeypatch).callback(lightning_callback(recipe))
        with pytest.raises(ZeroDivisionError):
            fit(callback, lambda _: 1 / 0, tmp_path)
        with pytest.raises(healmpi.UsageError, match="closed"):
            callback.peer.step()


@foreign_warnings
@both_recipes
def test_a_hugging_face_trainer_mixes_with_another_peer(tmp_path, monkeypatch, recipe):
    from support.learning.tiny_models import CAUSAL, make, packages

    transformers, _ = packages()
    model, other = make("llama", CAUSAL), make("llama", CAUSAL)
    rows, other_rows = (one.get_input_embeddings().weight.data for one in (model, other))
    first, tokens = rows.clone(), torch.arange(5, 10)  # the trainer never reads token 20

    class Stop(transformers.TrainerCallback):
        def on_step_end(self, args, state, control, **_):
            other_rows[20] += 0.01
            changes = rows[20] - first[20], other_rows[5] - first[5]
            has_mixed = all(one.abs().max() > 1e-3 for one in changes)
            control.should_training_stop = partner.step_or_close(has_mixed)

    arguments = transformers.TrainingArguments(
        str(tmp_path),
        max_steps=10**6,
        learning_rate=0.01,
        per_device_train_batch_size=1,
        gradient_accumulation_steps=2,
        use_cpu=True,
        report_to="none",
        save_strategy="no",
        disable_tqdm=True,
    )
    with Team(tmp_path) as team:
        partner = Partner(team, other, monkeypatch)
        own_steps = {"follow_team": False} if recipe == "imported" else {}
        callback = partner.callback(trainer_callback(recipe), **own_steps)
        data = [{"input_ids": tokens, "labels": tokens}] * 8
        trainer = transformers.Trainer(
            model, arguments, train_dataset=data, callbacks=[callback, Stop()]
        )
        trainer.train()
        partner.assert_same_model(model)
        partner.assert_same_model(callback.peer.global_model())
        assert partner.counted == trainer.state.global_step


def alone(folder, **options):
    """The arguments of a peer that founds a team."""
    write_key(folder / "team.key")
    return {"listen": free_address(), "key": folder / "team.key", "options": options}


@pytest.fixture
def reported(monkeypatch):
    """The samples of each call of `Peer.step`."""
    samples = []
    step = healmpi.Peer.step
    monkeypatch.setattr(
        healmpi.Peer, "step", lambda peer, count: (samples.append(count), step(peer, count))
    )
    return samples


def small_trainer(folder, callbacks, **arguments):
    from support.learning.tiny_models import CAUSAL, make, packages

    transformers, _ = packages()
    data = [{"input_ids": torch.arange(5, 10), "labels": torch.arange(5, 10)}] * 12
    quiet = {"use_cpu": True, "report_to": "none", "disable_tqdm": True}
    return transformers.Trainer(
        make("llama", CAUSAL),
        transformers.TrainingArguments(str(folder), **quiet | arguments),
        train_dataset=data,
        eval_dataset=data,
        callbacks=callbacks,
    )


@foreign_warnings
def test_lightning_reports_the_samples_of_accumulated_batches(tmp_path, reported):
    callback = lightning_callback("imported")(**alone(tmp_path, **{"rule.weighting": "samples"}))
    fit(callback, lambda module: bool(module.counts[1] >= 3), tmp_path)
    assert reported == [2, 2, 2]


@foreign_warnings
def test_the_trainer_reports_the_samples_of_accumulated_batches(tmp_path, reported):
    callback = trainer_callback("imported")(**alone(tmp_path, **{"rule.weighting": "samples"}))
    sizes = {"per_device_train_batch_size": 3, "gradient_accumulation_steps": 2}
    small_trainer(tmp_path, [callback], max_steps=2, **sizes).train()
    assert reported == [6, 6]


@foreign_warnings
@pytest.mark.parametrize(("had_peer", "progress"), [(True, 58), (False, 8)])
def test_lightning_resumes_with_the_progress_of_its_checkpoint(tmp_path, had_peer, progress):
    peer_callback = lightning_callback("imported")
    arguments = alone(tmp_path)
    plain = pytest.importorskip("lightning").Callback()
    earlier = peer_callback(**arguments, progress=50) if had_peer else plain
    checkpoint = tmp_path / "own.ckpt"
    fit(earlier, lambda module: module.global_step == progress - 4, tmp_path).save_checkpoint(
        checkpoint
    )
    later = peer_callback(**arguments)
    fit(later, lambda module: module.global_step == progress, tmp_path, checkpoint)
    assert later.peer.progress == progress


@foreign_warnings
def test_the_trainer_resumes_with_its_global_step_as_the_progress(tmp_path):
    small_trainer(tmp_path, [], max_steps=2).train()
    callback = trainer_callback("imported")(**alone(tmp_path))
    small_trainer(tmp_path, [callback], max_steps=3).train(resume_from_checkpoint=True)
    assert callback.peer.progress == 3


@foreign_warnings
def test_on_sigterm_lightning_stops_in_its_own_way_after_the_peer_has_saved(tmp_path):
    arguments = alone(tmp_path, **{"learner.local_steps": 1000})
    callback = lightning_callback("imported")(**arguments, checkpoint=tmp_path / "saved")
    handler = signal.getsignal(signal.SIGTERM)

    def after_step(module):
        if module.global_step == 3:
            signal.raise_signal(signal.SIGTERM)
        return False

    with pytest.raises(SystemExit) as stop:
        fit(callback, after_step, tmp_path)
    assert stop.typename == "SIGTERMException"
    saved = read_latest(tmp_path / "saved", "checkpoint")
    assert saved.fragments[0][1] == saved.progress == callback.peer.progress >= 3
    assert signal.getsignal(signal.SIGTERM) == handler


@foreign_warnings
def test_an_earlier_best_model_of_the_trainer_does_not_reach_the_team(tmp_path):
    callback = trainer_callback("imported")(**alone(tmp_path))
    trainer = small_trainer(
        tmp_path,
        [callback],
        max_steps=3,
        eval_strategy="steps",
        eval_steps=1,
        save_steps=1,
        load_best_model_at_end=True,
        greater_is_better=True,  # so the first model is the best one
    )
    trainer.train()
    assert trainer.state.best_global_step == 1
    last = type(trainer.model).from_pretrained(tmp_path / "checkpoint-3")
    teams = callback.peer.global_model()
    torch.testing.assert_close(teams.state_dict(), last.state_dict(), rtol=0, atol=0)


@foreign_warnings
def test_a_trainer_can_train_again_at_the_same_address_after_an_exception(tmp_path):
    class Failing(pytest.importorskip("transformers").TrainerCallback):
        def on_step_end(self, *_, **__):
            raise ZeroDivisionError

    callback = trainer_callback("imported")(**alone(tmp_path))
    trainer = small_trainer(tmp_path, [callback, Failing()], max_steps=2)
    with pytest.raises(ZeroDivisionError):
        trainer.train()
    trainer.remove_callback(Failing)
    assert trainer.train().global_step == 2


def fit_twenty_steps(callbacks, has_norm):
    """Each step adds 1 to all counts. Returns the module."""
    lightning = pytest.importorskip("lightning")
    from lightning.pytorch.plugins.environments import LightningEnvironment

    class Module(Tally, lightning.LightningModule):
        def training_step(self, *_):
            self.norm(self.counts.detach().view(-1, 1))
            return -self.counts.sum()

        def validation_step(self, *_):
            pass

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), lr=1.0)

    module = Module()
    module.norm = torch.nn.BatchNorm1d(1) if has_norm else torch.nn.Identity()
    quiet = ("logger", "enable_checkpointing", "enable_progress_bar", "enable_model_summary")
    trainer = lightning.Trainer(
        accelerator="cpu",
        max_epochs=4,
        callbacks=callbacks,
        plugins=[LightningEnvironment()],
        **dict.fromkeys(quiet, False),
    )
    loader = torch.utils.data.DataLoader(range(5))
    trainer.fit(module, loader, loader)
    return module


both_orders = pytest.mark.parametrize("order", [1, -1], ids=["peer first", "peer last"])


@foreign_warnings
@both_orders
@pytest.mark.parametrize(
    ("name", "arguments", "has_norm"),
    [
        ("WeightAveraging", (), False),
        ("StochasticWeightAveraging", (1.0, 1), False),
        ("StochasticWeightAveraging", (1.0, 1), True),
    ],
)
def test_the_team_gets_the_trained_weights_and_the_user_lightnings_average(
    tmp_path, order, name, arguments, has_norm
):
    averaging = getattr(pytest.importorskip("lightning.pytorch.callbacks"), name, None)
    if averaging is None:
        pytest.skip(f"this Lightning has no {name}")
    callback = lightning_callback("imported")(**alone(tmp_path), checkpoint=tmp_path / "saved")
    module = fit_twenty_steps([callback, averaging(*arguments)][::order], has_norm)
    expected = fit_twenty_steps([averaging(*arguments)], has_norm)
    torch.testing.assert_close(module.state_dict(), expected.state_dict())
    saved = read_latest(tmp_path / "saved", "checkpoint")
    assert saved.fragments[0][0] == saved.progress == 20 > module.counts[0]


@foreign_warnings
@both_orders
@pytest.mark.parametrize("stops_early", [False, True])
@pytest.mark.parametrize("strategy", ["steps", "epoch"])
def test_weights_that_a_callback_of_the_trainer_swaps_in_do_not_reach_the_team(
    tmp_path, order, stops_early, strategy
):
    class Swapping(pytest.importorskip("transformers").TrainerCallback):
        def on_step_end(self, args, state, control, model, **_):
            if control.should_evaluate:
                self.trained = model.lm_head.weight.detach().clone()
                model.lm_head.weight.data.zero_()

        on_epoch_end = on_step_end

        def on_evaluate(self, args, state, control, model, **_):
            model.lm_head.weight.data.copy_(self.trained)
            control.should_training_stop |= stops_early and state.global_step == 4

        def on_train_end(self, *_, model, **__):
            model.lm_head.weight.data.zero_()

    callback = trainer_callback("imported")(**alone(tmp_path))
    swapping = Swapping()
    trainer = small_trainer(
        tmp_path,
        [callback, swapping][::order],
        max_steps=6,
        learning_rate=0.01,
        eval_strategy=strategy,
        save_strategy=strategy,
        eval_steps=2,
        save_steps=2,
        load_best_model_at_end=True,
    )
    trainer.train()
    assert callback.peer.progress == (4 if stops_early else 6)
    torch.testing.assert_close(callback.peer.global_model().lm_head.weight, swapping.trained)
    assert not trainer.model.lm_head.weight.any()


def run_two_sites(folder, example, arguments_of, forks_ranks):
    """Run an example under torchrun with two ranks, and beside it with one process.

    Asserts that the ranks agree after each step, and that all end with the same new model.
    Forked ranks start sooner. Only new ones show that gloo lets the interpreter shut down.
    """
    write_key(folder / "team.key")
    addresses = [free_address(), free_address()]
    host, port = free_address().split(":")
    torchrun = ["-m", "torch.distributed.run", "--nproc-per-node", 2]
    torchrun += ["--master-addr", host, "--master-port", port]
    if forks_ranks:
        torchrun += ["--no-python", launch.python()]
    environment = {"GLOO_SOCKET_IFNAME": "lo", "FORK_SERVER_IMPORTS": launch.HUGGING_FACE}
    places = {"pair": ["--listen", addresses[0]]}
    places["single"] = ["--listen", addresses[1], "--join", addresses[0]]
    processes = []
    for name, launcher in ("pair", torchrun), ("single", []):
        traced = [launch.SUPPORT / "peer/integrations/traced_example.py", name, EXAMPLES / example]
        command = [launch.python(), *launcher, *traced, *arguments_of(name), *places[name]]
        processes.append(launch.start_forked(command, folder, **environment))
    ends = [launch.finish(process, 280) for process in processes]
    assert [done.code for done in ends] == [0, 0], "\n".join(done.err for done in ends)
    first, second, single = (
        json.loads((folder / f"{name}.json").read_text())
        for name in ("pair-0", "pair-1", "single-0")
    )
    assert first == second
    assert first[0][0] == single[0][0]
    assert first[-1][0] == single[-1][0] != first[0][0]
    assert first[-1][1] > 0


@pytest.mark.timeout(600)
def test_the_example_for_lightning_runs_under_torchrun(tmp_path):
    pytest.importorskip("lightning")
    x = np.random.default_rng(0).normal(size=(256, 4))
    np.savez(tmp_path / "data.npz", x=x, y=x.argmax(1))
    devices = {"pair": 2, "single": 1}

    def arguments_of(name):
        return ["data.npz", f"{name}.ckpt", "--epochs", 20, "--devices", devices[name]]

    run_two_sites(tmp_path, "lightning_peer.py", arguments_of, forks_ranks=True)
    pair, single = (torch.load(tmp_path / f"{name}.ckpt")["state_dict"] for name in devices)
    torch.testing.assert_close(pair, single, rtol=0, atol=0)


@pytest.mark.timeout(600)
def test_the_example_for_the_trainer_runs_under_torchrun(tmp_path):
    from support.learning.tiny_models import CAUSAL, load, make, packages

    make("gpt2", CAUSAL, tmp_path / "tiny", vocab_size=384)
    packages()[0].ByT5Tokenizer().save_pretrained(tmp_path / "tiny")
    (tmp_path / "text.txt").write_text("A site is one peer. " * 100)

    def arguments_of(name):
        return ["tiny", "text.txt", name, "--tokens", 8, "--steps", 40]

    run_two_sites(tmp_path, "trainer_peer.py", arguments_of, forks_ranks=False)
    # The Trainer has written these checkpoints before the end of the training.
    pair, single = (load(CAUSAL, tmp_path / name / "checkpoint-40") for name in ("pair", "single"))
    torch.testing.assert_close(pair.state_dict(), single.state_dict(), rtol=0, atol=0)
