"""Gives all sites one model after `load_best_model_at_end`.

Each site has evaluated and saved its own weights, and one that came late has missed some steps. So
a further stage without steps follows. It is stored and served like any other.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from typing import Any

from healmpi.peer.integrations.trainers.training import Training
from healmpi.peer.peer import TrainerPeer

NOT_INHERITED = "optimizer", "log", "stage"
"""Of the training's arguments."""


def share_best_model(
    training: Training, trainer: Any, trained: Iterable[Any], writes: bool
) -> None:
    """The site that has seen the most evaluations gives its model, since the most `progress` wins.

    - trained: the parameters that the training has changed
    - writes: whether it replaces the weights in this site's best checkpoint
    """
    state = trainer.state
    seen = sum(any(name.startswith("eval_") for name in row) for row in state.log_history)
    rank = seen if state.best_model_checkpoint else 0
    arguments = {name: one for name, one in training.arguments.items() if name not in NOT_INHERITED}
    arguments |= {"progress": rank, "global_step": 0, "min_peers": training.course.trainers}
    with contextlib.ExitStack() as thawed:
        for parameter in trained:
            thawed.callback(parameter.requires_grad_, parameter.requires_grad)
            parameter.requires_grad_(True)
        peer = TrainerPeer(training.model, **arguments)
        peer.close()
        is_own = peer.course.keeps_generators
        peer.course.end()
    if state.best_model_checkpoint and writes and not is_own:  # the script may load it from there
        trainer.save_model(state.best_model_checkpoint, _internal_call=True)
