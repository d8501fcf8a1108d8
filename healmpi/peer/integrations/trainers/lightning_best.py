"""Gives all sites one best checkpoint, since a script may test it or train on from it."""

from collections.abc import Mapping
from typing import Any

from healmpi.peer.integrations.trainers.lightning_names import is_instance
from healmpi.peer.integrations.trainers.training import Training


def share_best(trainer: Any, training: Training, path: str, validations: int, writes: bool) -> None:
    """The site with the most validations gives the weights in its file. The module keeps its own.

    - writes: whether the others replace the weights in theirs
    """
    module, strategy = trainer.lightning_module, trainer.strategy
    has_file = bool(path) and not is_instance(strategy, "ModelParallelStrategy")  # sharded files
    saved: dict[str, Any] = {}
    if has_file and trainer.is_global_zero:  # other ranks may not see it
        saved = strategy.checkpoint_io.load_checkpoint(path, weights_only=False)
    best = strategy.broadcast(saved.get("state_dict", {}))
    last = _copied(module.state_dict())
    module.load_state_dict(best, strict=False)
    is_own = training.share_model(1 + validations if has_file else 0)
    if has_file and writes and not is_own:
        shared = _copied(module.state_dict())
        weights = {name: shared.get(name, tensor) for name, tensor in best.items()}
        strategy.save_checkpoint(saved | {"state_dict": weights}, path)
    module.load_state_dict(last)
    strategy.barrier()


def _copied(state: Mapping[str, Any]) -> dict[str, Any]:
    return {
        name: one.to("cpu", copy=True) if hasattr(one, "to") else one for name, one in state.items()
    }
