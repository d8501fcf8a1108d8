"""The hooks of the two callbacks, called in the order of their trainers, on a peer that is alone."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
import torch
from support.peer.peers import Tally, free_address

from healmpi import Peer
from healmpi.transport.tcp.key import write_key

pytestmark = pytest.mark.filterwarnings("ignore:::lightning", "ignore:::torch")


@pytest.fixture
def arguments(tmp_path):
    write_key(tmp_path / "key")
    options = {"rule.weighting": "samples"}
    return {"listen": free_address(), "key": tmp_path / "key", "options": options, "linger": 0}


@pytest.fixture
def reported(monkeypatch):
    """The samples of each call of Peer.step."""
    counts = []
    step = Peer.step

    def counted(peer, samples):
        counts.append(samples)
        step(peer, samples)

    monkeypatch.setattr(Peer, "step", counted)
    return counts


def is_open(peer):
    return peer._session.is_open


def test_lightning_steps_with_its_optimizer_and_closes_before_the_epoch_of_swa(arguments, reported):
    callbacks = pytest.importorskip("lightning.pytorch.callbacks")
    from healmpi.peer.integrations.lightning import PeerCallback

    callback = PeerCallback(**arguments)
    assert callback.state_dict() == {"progress": 0, "global_step": 0}
    swa = callbacks.StochasticWeightAveraging(0.1)
    swa._max_epochs = 1  # as at the start of `fit`
    trainer = MagicMock(global_step=0, max_steps=-1, max_epochs=2, log_every_n_steps=50)
    trainer.configure_mock(num_training_batches=4, accumulate_grad_batches=2)
    trainer.callbacks = [swa, callback]
    callback.on_train_start(trainer, Tally())
    assert trainer.callbacks == [callback, swa]
    for epoch in range(2):
        trainer.current_epoch = epoch
        callback.on_train_epoch_start(trainer, None)
        for index, size in enumerate([2, 3, 4, 5]):
            trainer.global_step += index % 2
            callback.on_train_batch_end(trainer, None, None, torch.ones(size), index)
    assert reported == [2 + 3, 4 + 5]
    assert not is_open(callback.peer)
    assert callback.state_dict()["progress"] == 2


@pytest.mark.parametrize("event", ["on_step_end", "on_evaluate", "on_epoch_end"])
def test_the_peer_closes_at_the_first_event_after_the_trainer_stops(arguments, reported, event):
    library = pytest.importorskip("transformers.trainer_callback")
    from healmpi.peer.integrations.transformers import PeerCallback

    class Flow(library.DefaultFlowCallback):
        on_step_end = on_epoch_end = library.TrainerCallback.on_step_end

    flow = Flow()
    other = library.TrainerCallback()
    callback = PeerCallback(**arguments)
    handler = library.CallbackHandler([flow, other, callback], Tally(), None, None, None)
    control = library.TrainerControl()
    sizes = SimpleNamespace(train_batch_size=4, gradient_accumulation_steps=3, max_steps=9)
    state = library.TrainerState()
    for name in "on_train_begin", "on_train_begin", "on_step_end", "on_evaluate", "on_epoch_end":
        handler.call_event(name, sizes, state, control)
    assert handler.callbacks[:-1] == [flow, callback, other]
    assert reported == [12]
    assert is_open(callback.peer)
    control.should_training_stop = True
    handler.call_event(event, sizes, state, control)
    assert not is_open(callback.peer)
