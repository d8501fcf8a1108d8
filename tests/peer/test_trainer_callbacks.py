"""The callbacks for Lightning and the Hugging Face Trainer, each with a second peer."""

import runpy
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
from launch import ROOT
from peers import DEADLINE_S, QUICK, Tally, Team, free_address

import healmpi

EXAMPLES = ROOT / "docs/examples"

# The trainers warn of their own use of other packages, and give advice on speed.
foreign_warnings = pytest.mark.filterwarnings("ignore:::lightning", "ignore:::torch")


@pytest.mark.parametrize("name", ["lightning_peer.py", "trainer_peer.py"])
def test_the_manual_shows_the_callback_unchanged(name):
    text = (EXAMPLES / name).read_text()
    assert f"```python\n{text[text.index('class ') :]}```" in (ROOT / "docs/peer.md").read_text()


class Partner:
    """The founder of a team, who steps when the trainer does.

    - counted: the calls of `step` at the trainer's peer
    """

    def __init__(self, team, model, monkeypatch):
        self._team, self.model, self.counted = team, model, 0
        self.peer, self._closing = team.add(0, model=model, linger=DEADLINE_S), None
        self._deadline, step = time.monotonic() + DEADLINE_S, healmpi.Peer.step

        def counting(peer):
            self.counted += peer is not self.peer
            step(peer)

        monkeypatch.setattr(healmpi.Peer, "step", counting)

    def callback(self, name):
        made = runpy.run_path(str(EXAMPLES / name))["PeerCallback"]
        addresses = {"listen": free_address(), "join": [self._team.addresses[0]]}
        return made(**addresses, key=self._team.key, options=QUICK, linger=DEADLINE_S)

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


def fit(callback, after_step, folder):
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
    trainer.fit(Module(), torch.utils.data.DataLoader(range(8)))
    return trainer


@pytest.mark.slow
@foreign_warnings
def test_a_lightning_trainer_mixes_with_another_peer(tmp_path, monkeypatch):
    with Team(tmp_path) as team:
        partner = Partner(team, Tally(), monkeypatch)

        def after_step(module):
            partner.model.counts.data[0] += 1
            return partner.step_or_close(bool(module.counts[0] > 0 and partner.model.counts[1] > 0))

        callback = partner.callback("lightning_peer.py")
        trainer = fit(callback, after_step, tmp_path)
        partner.assert_same_model(trainer.lightning_module)
        partner.assert_same_model(callback.peer.global_model())
        assert partner.counted == trainer.global_step


@pytest.mark.slow
@foreign_warnings
def test_the_peer_of_a_lightning_trainer_leaves_after_an_exception(tmp_path, monkeypatch):
    with Team(tmp_path) as team:
        callback = Partner(team, Tally(), monkeypatch).callback("lightning_peer.py")
        with pytest.raises(ZeroDivisionError):
            fit(callback, lambda _: 1 / 0, tmp_path)
        with pytest.raises(healmpi.UsageError, match="closed"):
            callback.peer.step()


@pytest.mark.slow
@foreign_warnings
def test_a_hugging_face_trainer_mixes_with_another_peer(tmp_path, monkeypatch):
    from tiny_models import CAUSAL, make, packages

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
        callback, texts = partner.callback("trainer_peer.py"), [tokens] * 8
        data = [{"input_ids": one, "labels": one} for one in texts]
        trainer = transformers.Trainer(
            model, arguments, train_dataset=data, callbacks=[callback, Stop()]
        )
        trainer.train()
        partner.assert_same_model(model)
        partner.assert_same_model(callback.peer.global_model())
        assert partner.counted == trainer.state.global_step
