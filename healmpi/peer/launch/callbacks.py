"""Makes the trainer of a launched script a peer, unless the script has seen to that itself."""

from __future__ import annotations

import functools
from importlib import import_module
from typing import Any

from healmpi.peer.integrations.trainers.schedule import GLOBAL_STEP
from healmpi.peer.launch.settings import launched
from healmpi.peer.shutdown import SHUTDOWN

_CALLBACKS: dict[str, Any] = {}
"""By library. All trainers of a process share one, which so tells their trials and phases apart."""


def add_callback(trainer: Any, library: str) -> None:
    """Call this before each training. library: the package of the trainer."""
    is_lightning = library != "transformers"
    callbacks = trainer.callbacks if is_lightning else trainer.callback_handler.callbacks
    integration = _integration(library)
    has_callback = any(isinstance(callback, integration) for callback in callbacks)
    has_own_peer = SHUTDOWN.has_peers and not _CALLBACKS
    is_dry_run = getattr(trainer, "fast_dev_run", False)
    if launched() is None or has_callback or has_own_peer or is_dry_run:
        return
    if library not in _CALLBACKS:
        _CALLBACKS[library] = _callback_class(library)(count=GLOBAL_STEP)
    callbacks.append(_CALLBACKS[library])


def _integration(library: str) -> type:
    name = "transformers" if library == "transformers" else "lightning"
    return import_module(f"healmpi.peer.integrations.{name}").PeerCallback


@functools.cache
def _callback_class(library: str) -> type:
    usual = _integration(library)
    if library != "pytorch_lightning":
        return usual
    base = import_module(library).Callback  # its trainer refuses those of `lightning`
    return type("PeerCallback", (usual, base), {"__module__": __name__})


def __getattr__(name: str) -> type:
    """Lightning pickles its callbacks for the processes that it spawns."""
    if name != "PeerCallback":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return _callback_class("pytorch_lightning")
