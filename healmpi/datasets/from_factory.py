"""Lets `data.factory` name a torch Dataset's class, or a function that returns data.

What it returns is `train` as in python_shards.py, or the tuple (train, test).
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any

from healmpi.datasets.data import Data
from healmpi.datasets.in_python import InPython, Parts
from healmpi.datasets.npz_file import Npz
from healmpi.datasets.python_shards import is_dataset, is_per_node
from healmpi.plugins import global_generators
from healmpi.plugins.finding import importable_here
from healmpi.settings import NoSettings, Section, UsageError, error_text


def is_plain(found: Any) -> bool:
    """Whether a callable is a function or the class of a Dataset."""
    if not inspect.isclass(found):
        return True
    return hasattr(found, "__getitem__") and not issubclass(found, Data)


def data_class(text: str, factory: Callable[..., Any], settings: Section) -> type[InPython]:
    """A class that calls the factory when its samples are first needed.

    - text: the value of `data.factory`
    - settings: the options of the factory, which it gets if it declares any
    """

    class FromFactory(InPython):
        @functools.cached_property
        def parts(self) -> Parts:  # type: ignore[override]
            arguments = () if isinstance(settings, NoSettings) else (settings,)
            try:
                # All ranks must get the same samples, also from `random_split`.
                with importable_here(), global_generators.while_imported():
                    found = factory(*arguments)
            except (Exception, SystemExit) as error:
                allowed = f"it failed when called ({error_text(error)})"
                raise UsageError("data.factory", text, allowed) from error
            return _parts(found)

        def samples(self) -> int:
            return Data.samples(self)

    return FromFactory


def converted(found: Any, data: Data, seed: int) -> Any:
    """What `data.load(seed)` has returned; torch Datasets become a `datasets.data.Dataset`."""
    if not all(map(is_dataset, found if isinstance(found, tuple) and found else [found])):
        return found
    reader = InPython(Npz.Settings())
    reader.parts, reader.wanted = _parts(found), data.wanted
    reader.unscaled, reader.keeps_tokens = data.unscaled, data.keeps_tokens
    return reader.load(seed)


def _parts(found: Any) -> Parts:
    is_two = isinstance(found, tuple) and len(found) == 2
    has_test = is_two and (is_per_node(found) or is_per_node(found[0]))
    return Parts.of(*found) if has_test else Parts.of(found, None)
