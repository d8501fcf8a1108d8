"""Turns a lack of memory before a run into a refusal that names the file and a way out."""

import contextlib
import math
from collections.abc import Iterator

from healmpi.datasets.data import Data, Dataset
from healmpi.datasets.formats.arrays import ArrayFiles, InPython
from healmpi.datasets.formats.tables import Csv
from healmpi.datasets.user_files import UserData
from healmpi.learning.task import Task
from healmpi.machine import memory
from healmpi.settings import UsageError

_MORE = "or give each rank more memory"

_TO_ARRAYS = (
    "save the samples as x.npy and their labels as y.npy with numpy.save, and set data.file to "
    "x.npy, which stays on disk"
)

_WAYS_OUT = {
    "text": "save its tokens with array.astype('uint16').tofile('train.bin'), and set data.file to "
    "train.bin, which stays on disk",
    "tokens": "raise data.context, since each sample needs an index",
    "npz": "save the arrays with numpy.savez, not savez_compressed, so that the samples stay on disk",
}

_OF_CUSTOM = "let it return views of numpy.load(FILE, mmap_mode='r'), which stay on disk"

_LEAST_SHARE = 0.4
"""Memory that a csv file needs at least, for each of its bytes: two float32 for 20 digits."""

_COPIES_OF_OUTPUTS = 3
"""The outputs of a batch, their logarithms, and their gradient."""

_MANY_TOKENS = 2**20
"""No tokenizer has more."""


@contextlib.contextmanager
def of_samples(data: Data) -> Iterator[None]:
    """Context manager for loading. Raises UsageError if memory is lacking."""
    try:
        yield
    except (MemoryError, RuntimeError, OSError, UsageError) as error:
        if not memory.is_lack(error):
            raise
        what = f"the samples do not fit into memory{_figures(error)}"
        raise _refusal(data, f"{what}; {_way_out(data)}, {_MORE}") from None


def foresee(data: Data) -> None:
    """Raise MemoryError if csv files cannot fit into memory, before minutes are spent on them."""
    if isinstance(data, Csv) and not data.settings.drop:
        tables = [path for path in data.files() if path.suffix.lower() in (".csv", ".tsv")]
        memory.require(_LEAST_SHARE * sum(path.stat().st_size for path in tables), "they")


@contextlib.contextmanager
def of_learner(data: Data, found: Dataset) -> Iterator[None]:
    """Context manager for creating the learner. Raises UsageError if memory is lacking."""
    try:
        yield
    except (MemoryError, RuntimeError, UsageError) as error:
        is_explained = isinstance(error, UsageError) and error.args[0] == "learner.chunk_size"
        if is_explained or not memory.is_lack(error):
            raise
        if found.has_position_targets and found.classes > _MANY_TOKENS:
            raise _vocabulary(data, found, error) from None
        how = "use a smaller model or learner.batch_size"
        how += "" if found.is_lazy else f"; or {_way_out(data)}"
        what = f"the model and these samples do not fit into memory{_figures(error)}"
        raise _refusal(data, f"{what}; {how}, {_MORE}") from None


def check_vocabulary(data: Data, found: Dataset, task: Task, batch: int) -> None:
    """Raise UsageError if the outputs for a batch of so many texts cannot fit into memory."""
    if not found.has_position_targets or (shape := task.output_shape(found)) is None:
        return
    try:
        size = _COPIES_OF_OUTPUTS * 4 * batch * math.prod(shape)
        memory.require(size, f"the outputs for {batch} samples of {shape[0]} tokens")
    except MemoryError as error:
        if found.classes > _MANY_TOKENS:
            raise _vocabulary(data, found, error) from None
        what = f"with {found.classes} different tokens a batch does not fit into memory"
        how = "use a smaller learner.batch_size or shorter samples"
        raise _refusal(data, f"{what}{_figures(error)}; {how}, {_MORE}") from None


def _vocabulary(data: Data, found: Dataset, error: BaseException) -> UsageError:
    if getattr(data.settings, "vocabulary", 0):
        return data.settings.refusal("vocabulary", f"it is too large for memory{_figures(error)}")
    how = "number the tokens from 0 without gaps, as numpy.unique(tokens, return_inverse=True) does"
    how += ", or correct data.token_type" if hasattr(data.settings, "token_type") else ""
    return _refusal(
        data,
        f"the vocabulary is too large for memory: the largest token is {found.classes - 1}, and a "
        f"model has an output for each number up to it{_figures(error)}; {how}",
    )


def _way_out(data: Data) -> str:
    if not isinstance(data, UserData):
        return "use fewer samples" if data.name else _OF_CUSTOM
    if isinstance(data, ArrayFiles | InPython) and not data.name:
        return "pass views of numpy.load(FILE, mmap_mode='r') or a torch Dataset"
    return _WAYS_OUT.get(data.name, _TO_ARRAYS)


def _figures(error: BaseException) -> str:
    return f" ({error})" if isinstance(error, memory.Foreseen) else ""


def _refusal(data: Data, allowed: str) -> UsageError:
    if isinstance(data, UserData):
        return data.refused(allowed)
    if data.name:
        return UsageError("data.dataset", data.name, allowed)
    return UsageError("data.factory", f"{type(data).__module__}:{type(data).__name__}", allowed)
