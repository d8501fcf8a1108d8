"""Makes the trainer of a launched script a peer, unless the script has seen to that itself."""

import contextlib
from collections.abc import Iterator
from importlib import import_module
from typing import Any

from healmpi.peer.launch.settings import REFUSED, USAGE, launched
from healmpi.peer.shutdown import SHUTDOWN

REFUSALS = {
    "hyperparameter_search": "hyperparameter_search would average the unlike trials of the "
    "machines. Search without `healmpi launch`, and launch the training with the best values",
    "backward": "a loop with Lightning's Fabric is a loop of your own. It needs "
    "`with healmpi.Peer(model, optimizer=optimizer) as peer`, and `peer.step()` in each step",
}
"""By the name of the method."""

_TRAINERS: list[Any] = []
"""Those that train now. All but the first do so inside another's training, and stay alone."""


@contextlib.contextmanager
def training(trainer: Any, library: str, method: str) -> Iterator[None]:
    """Surrounds a method that hook/sitecustomize.py wraps. library: the package of the trainer."""
    launch = launched()
    if launch is not None and method in REFUSALS:
        launch.tell(REFUSED, REFUSALS[method])
        raise SystemExit(USAGE)
    is_lightning = library != "transformers"
    callbacks = trainer.callbacks if is_lightning else trainer.callback_handler.callbacks
    integration = "lightning" if is_lightning else library
    kind = import_module(f"healmpi.peer.integrations.{integration}").PeerCallback
    callback: Any = next((one for one in callbacks if isinstance(one, kind)), None)
    is_inner = _TRAINERS or SHUTDOWN.has_peers
    if launch is not None and callback is None and not (is_inner or _is_dry_run(trainer)):
        if library == "pytorch_lightning":  # its trainer refuses the callbacks of `lightning`
            kind = type("PeerCallback", (kind, import_module(library).Callback), {})
        callback = kind()
        callbacks.append(callback)
    _TRAINERS.append(trainer)
    try:
        yield
    except BaseException as error:
        if not is_lightning and callback and callback.peer:  # that Trainer tells no callback
            callback.peer.__exit__(type(error))
        raise
    finally:
        _TRAINERS.remove(trainer)


def _is_dry_run(trainer: Any) -> bool:
    """Lightning's Tuner calls `fit` with a callback that ends it before the training."""
    is_tuned = any(getattr(one, "_early_exit", False) for one in getattr(trainer, "callbacks", ()))
    return is_tuned or bool(getattr(trainer, "fast_dev_run", False))
