"""Gives the trainers of an unedited script a callback. Python imports this file when it starts.

`healmpi launch` puts its folder into PYTHONPATH. So it also runs in the processes that torchrun and
Lightning start, and in any other Python program. It imports nothing large until a training begins.
"""

from __future__ import annotations

import functools
import os
import sys
from collections.abc import Sequence
from importlib import machinery, util
from types import ModuleType
from typing import Any

TRAINING_METHODS = {
    "transformers.trainer": "train",
    "lightning.pytorch.trainer.trainer": "fit",
    "pytorch_lightning.trainer.trainer": "fit",
}
"""The modules that have a class Trainer, and its method that trains."""


class _TrainerFinder:
    """Lets Python find these modules as usual, and wraps their method once they are loaded."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> machinery.ModuleSpec | None:
        if name not in TRAINING_METHODS:
            return None
        others = (finder for finder in sys.meta_path if finder is not self)
        specs = (finder.find_spec(name, path, target) for finder in others)
        spec: Any = next(filter(None, specs), None)
        if spec is not None:
            spec.loader.exec_module = functools.partial(_load, spec.loader.exec_module)
        return spec


def _load(execute: Any, module: Any) -> None:
    execute(module)
    if (method_name := TRAINING_METHODS.get(module.__name__)) is None:
        return
    method = getattr(module.Trainer, method_name)

    @functools.wraps(method)
    def with_callback(trainer: Any, *args: Any, **kwargs: Any) -> Any:
        if util.find_spec("healmpi") is None:
            sys.exit(f"healmpi: {sys.executable} runs this script, and has no healmpi; install it")
        from healmpi.peer.launch.callbacks import add_callback

        add_callback(trainer, library=module.__name__.partition(".")[0])
        return method(trainer, *args, **kwargs)

    setattr(module.Trainer, method_name, with_callback)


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
    _run_hidden_file()
