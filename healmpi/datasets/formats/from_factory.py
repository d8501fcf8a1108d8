"""Lets `data.factory` name a torch Dataset's class, or a function that returns data.

What it returns is `train` as in python_shards.py, or the tuple (train, test).
"""

import functools
import inspect
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from healmpi.datasets.data import Data, Dataset
from healmpi.datasets.formats.arrays import InPython
from healmpi.datasets.formats.options import ArraySettings
from healmpi.datasets.reading import Reading
from healmpi.plugins import global_generators
from healmpi.plugins.finding import importable_here
from healmpi.settings import NoSettings, Section, UsageError, error_text

if TYPE_CHECKING:
    from healmpi.datasets.arrays.in_python import Parts


def is_plain(factory: Any) -> bool:
    """Whether a callable is a function or the class of a Dataset."""
    if not inspect.isclass(factory):
        return True
    return hasattr(factory, "__getitem__") and not issubclass(factory, Data)


def data_class(text: str, factory: Callable[..., Any], settings: Section) -> type[InPython]:
    """A class that calls the factory when its samples are first needed.

    - text: the value of `data.factory`
    - settings: the options of the factory, which it gets if it declares any
    """

    class FromFactory(InPython):
        @functools.cached_property
        def parts(self) -> Parts:  # type: ignore[override]
            from healmpi.datasets.arrays.in_python import Parts

            arguments = () if isinstance(settings, NoSettings) else (settings,)
            try:
                # All ranks must get the same samples, also from `random_split`.
                with importable_here(), global_generators.while_imported():
                    returned = factory(*arguments)
            except (Exception, SystemExit) as error:
                allowed = f"it failed when called ({error_text(error)})"
                raise UsageError("data.factory", text, allowed) from error
            return Parts.returned(returned)

        def samples(self) -> int:
            return Data.samples(self)

    return FromFactory


def converted(loaded: Any, data: Data, seed: int) -> Any:
    """What `data.load(seed)` has returned; Datasets of torch become a `Dataset`."""
    if isinstance(loaded, Dataset):
        return loaded
    from healmpi.datasets.arrays import in_python
    from healmpi.datasets.arrays.python_shards import is_dataset

    if not all(map(is_dataset, loaded if isinstance(loaded, tuple) and loaded else [loaded])):
        return loaded
    parts = in_python.Parts.returned(loaded)
    return in_python.load(Reading.of(data, "python", ArraySettings(), parts.refused), parts, seed)
