"""Makes a Hugging Face Trainer a peer, with one process or with several (docs/sites.md)."""

from __future__ import annotations

import inspect
from typing import Any

from transformers import TrainerCallback, TrainerControl, TrainerState, TrainingArguments
from transformers.trainer_callback import CallbackHandler, DefaultFlowCallback

from healmpi.api.peer import Peer
from healmpi.peer.integrations.sites.process_group import default_group


class PeerCallback(TrainerCallback):
    """A callback that makes all processes of a Hugging Face Trainer one peer.

    It takes the arguments of `healmpi.Peer` except the model.

    The peer closes as soon as the Trainer has decided to stop. So the evaluation and the checkpoint
    of the last step have the last average, and `load_best_model_at_end` does not reach the team.
    After resuming, the Trainer's `global_step` is the default of `progress`.
    It reports samples if `rule.weighting` needs them. After an exception, the peer leaves when the
    process ends or trains again. Once the training has begun, it runs before your other callbacks,
    since these may put other weights than the trained ones into the model. If one of them stops the
    training, the peer closes after that step's evaluation, or else at the end of the epoch.

    - peer: None until the training begins
    """

    def __init__(self, **arguments: Any):
        self.arguments = arguments
        self.peer: Peer | None = None

    def on_train_begin(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **objects: Any
    ) -> None:
        """Join the team. The Trainer has loaded its checkpoint by now."""
        if self.peer is not None:  # the Trainer tells no callback of an exception
            self.peer.__exit__(Exception)
        model = objects["model"]
        defaults = {"process_group": default_group(model)}
        if state.global_step:
            defaults["progress"] = state.global_step
        self.peer = Peer(model, **defaults | self.arguments)
        if (handler := _calling_handler()) is not None:
            self._surround_others(handler)

    def _surround_others(self, handler: CallbackHandler) -> None:
        """Put this callback before the user's others, and an _EarlyStop after them.

        The list is new, since the handler is iterating over the present one.
        """
        callbacks = [other for other in handler.callbacks if not isinstance(other, _EarlyStop)]
        callbacks.sort(key=lambda other: other is not self)
        callbacks.sort(key=lambda other: not isinstance(other, DefaultFlowCallback))
        handler.callbacks = [*callbacks, _EarlyStop(self)]

    def on_step_end(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: Any
    ) -> None:
        assert self.peer is not None
        samples = args.train_batch_size * args.gradient_accumulation_steps
        self.peer.step(samples if self.peer.needs_samples else None)
        if control.should_training_stop:
            self.peer.close()

    def on_epoch_end(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: Any
    ) -> None:
        """Close the peer if another callback has stopped the training."""
        if control.should_training_stop:
            self.on_train_end()

    def on_train_end(self, *_: Any, **__: Any) -> None:
        if self.peer is not None:
            self.peer.close()


class _EarlyStop(TrainerCallback):
    """The last callback. It closes the peer before the Trainer can load its best model."""

    def __init__(self, first: PeerCallback):
        self._first = first

    def on_evaluate(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: Any
    ) -> None:
        if control.should_training_stop:
            self._first.on_train_end()


def _calling_handler() -> CallbackHandler | None:
    """The Trainer's handler, from the call stack. Callbacks get neither it nor the Trainer."""
    frame = inspect.currentframe()
    while frame is not None:
        caller = frame.f_locals.get("self")
        if isinstance(caller, CallbackHandler):
            return caller
        frame = frame.f_back
    return None
