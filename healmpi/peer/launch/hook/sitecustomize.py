"""Gives the trainers of an unedited script a callback. Python imports this file when it starts.

`healmpi launch` puts its folder into PYTHONPATH, so it runs in every Python that the command starts,
also in one that lacks healmpi. If a shell script replaces PYTHONPATH, healmpi-launch.pth adds the
folder again; setup.py installs that file. Nothing large is imported until a training begins.
"""

from __future__ import annotations

import atexit
import functools
import os
import sys
from collections.abc import Sequence
from importlib import import_module, machinery, util
from types import ModuleType
from typing import Any

WRAPPED = {
    "transformers.trainer": ("Trainer", "train", "hyperparameter_search"),
    "lightning.pytorch.trainer.trainer": ("Trainer", "_fit_impl"),
    "pytorch_lightning.trainer.trainer": ("Trainer", "_fit_impl"),
    "lightning.fabric.fabric": ("Fabric", "backward"),
    "lightning_fabric.fabric": ("Fabric", "backward"),
}
"""Modules, each with a class and its methods. Unlike `fit`, `_fit_impl` runs in spawned ranks."""


class _TrainerFinder:
    """Lets Python find these modules as usual, and wraps their methods once they are loaded."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> machinery.ModuleSpec | None:
        if name not in WRAPPED:
            return None
        others = (finder for finder in sys.meta_path if finder is not self)
        specs = (finder.find_spec(name, path, target) for finder in others)
        spec: Any = next(filter(None, specs), None)
        if spec is not None:
            spec.loader.exec_module = functools.partial(_load, spec.loader.exec_module)
        return spec


def _load(execute: Any, module: Any) -> None:
    execute(module)
    if module.__name__ in WRAPPED:
        owner, *names = WRAPPED[module.__name__]
        for name in names:
            _wrap(getattr(module, owner), name, library=module.__name__.partition(".")[0])


def _wrap(owner: type, name: str, library: str) -> None:
    method = getattr(owner, name)

    @functools.wraps(method)
    def wrapper(trainer: Any, *args: Any, **kwargs: Any) -> Any:
        if name == "backward" and "healmpi" in sys.modules:  # the loop may have its own Peer
            return method(trainer, *args, **kwargs)
        if util.find_spec("healmpi") is None:
            print(f"healmpi: {sys.executable} has no healmpi; install it", file=sys.stderr)
            sys.exit(2)
        with import_module("healmpi.peer.launch.callbacks").training(trainer, library, name):
            return method(trainer, *args, **kwargs)

    setattr(owner, name, wrapper)


def _report_error() -> None:
    """Python keeps the error that has ended a program, whoever has replaced `sys.excepthook`."""
    if "healmpi" in sys.modules and (error := getattr(sys, "last_value", None)) is not None:
        from healmpi.peer.launch.settings import launched

        if launch := launched():
            launch.tell_of(error)


def _run_hidden_file() -> None:
    """Import the sitecustomize.py that Python would have found without this one."""
    folder = os.path.dirname(os.path.realpath(__file__))
    sys.path[:] = [entry for entry in sys.path if os.path.realpath(entry) != folder]
    spec = machinery.PathFinder.find_spec("sitecustomize")
    if spec is not None and spec.loader is not None:
        sys.modules["sitecustomize"] = hidden = util.module_from_spec(spec)
        spec.loader.exec_module(hidden)


if __name__ == "sitecustomize":
    sys.meta_path.insert(0, _TrainerFinder())
    atexit.register(_report_error)
    _run_hidden_file()
