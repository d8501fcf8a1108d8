"""Checks of a custom network before the run.

They test that the network can be trained, that equal seeds give equal results, and that it stores
nothing that other nodes on the same rank would see. The checks use a separate instance of the
network, and the same samples on every rank, so that all ranks report the same error. Each step is
taken twice with the same parameters and seeds. Shipped networks are not checked.

Hashes show whether a step has changed something besides parameters and buffers, and whether all
ranks have built the same network. The hashes are the same in every process. They cover:

- the attributes of all submodules, and the objects in them
- variables captured by hooks and methods
- the globals and class attributes that hooks and methods use, including those in other custom files

Installed packages and the standard library are left out, since their caches do not affect results.
"""

from __future__ import annotations

import ast
import dis
import functools
import hashlib
import itertools
import pickle
import random
import sys
import types
import weakref
from collections import deque
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import nn
from torch.utils.hooks import RemovableHandle

from healmpi.datasets.data import Dataset
from healmpi.datasets.targets import IGNORED
from healmpi.learning.learners import ignored_targets
from healmpi.learning.learners.learner import evaluation_batch
from healmpi.learning.model import CustomModel, shape_of
from healmpi.learning.models.flat import FlatModel
from healmpi.learning.task import Task
from healmpi.learning.trial_samples import trial_samples, trial_test_samples
from healmpi.plugins import digests, global_generators
from healmpi.plugins.digests import is_installed
from healmpi.plugins.finding import file_source
from healmpi.settings import UsageError, error_text, plural

SEEDS = (1, 2, 3, 4)
"""Each batch is tried with these seeds, since a network may pick its parameters at random."""


LOSS, VECTOR = "its loss", "a parameter or buffer"
"""Names of the loss and of the model vector in error messages."""


class Batch(NamedTuple):
    """A batch that occurs in the run.

    - size: number of samples
    - node: a node that trains on such a batch
    - shard: number of samples of that node
    """

    size: int
    node: int
    shard: int

    def __str__(self) -> str:
        return (
            f"a batch of {plural(self.size, 'sample')} (at node {self.node}, which has "
            f"{self.shard} training samples)"
        )


def batches(sizes: Mapping[int, int], batch_size: int, local_steps: int) -> tuple[Batch, ...]:
    """The smallest and the largest batch that occur in the run.

    - sizes: number of samples of each node
    - local_steps: number of steps per cycle; 0: whole passes
    """
    last = [Batch(_last(size, batch_size, local_steps), node, size) for node, size in sizes.items()]
    first = [Batch(min(size, batch_size), node, size) for node, size in sizes.items()]
    return min(last), max(first)


def parts_of(samples: int, size: int) -> tuple[int, ...]:
    """Sizes of the first and last part if `samples` are split into parts of `size`."""
    return (min(samples, size), samples - (-(-samples // size) - 1) * size)


def _last(samples: int, batch_size: int, local_steps: int) -> int:
    """Size of the smallest batch. The last batch of a pass counts only if it is reached."""
    steps = -(-samples // batch_size)
    return batch_size if 0 < local_steps < steps else parts_of(samples, batch_size)[1]


def check(
    model: CustomModel,
    build: Callable[[int], nn.Module],
    seeds: Sequence[int],
    dataset: Dataset,
    batches: Sequence[Batch],
    device: torch.device,
    task: Task,
) -> frozenset[str]:
    """Check a custom network. Raises UsageError unless it can be trained reproducibly.

    - build: creates the network from a seed
    - seeds: the seed of the network to check; if nodes start with different models, it is followed
      by the seeds of two nodes
    - batches: the batches to train on

    Returns the names of the trainable parameters that never get a gradient, and of the frozen
    parameters that the module itself changes.
    """
    module, other = _built_twice(model, build, seeds[0])
    if len(seeds) > 1:
        _check_independent(*map(build, seeds[1:]))
    shape = task.output_shape(dataset)

    largest = max(one.size for one in batches)
    stored, targets = trial_samples(dataset, largest)
    x, y = (torch.from_numpy(one).to(device) for one in (dataset.scaled(stored), targets))
    moving: frozenset[str] = frozenset()
    if not all(one.requires_grad for one in module.parameters()):
        first = _Trial(model, other.to(device), task, shape)
        moving = first.moving(batches[0], x, y, module)
    del other
    trial = _Trial(model, module.to(device), task, shape, moving)
    unused = trial.unused(batches, x, y) | moving
    evaluated = parts_of(dataset.sizes[1], evaluation_batch(task, dataset))
    x = torch.from_numpy(dataset.scaled(trial_test_samples(dataset, max(evaluated)))).to(device)
    trial.evaluate(x, evaluated)
    return unused


def _built_twice(
    model: CustomModel, build: Callable[[int], nn.Module], seed: int
) -> tuple[nn.Module, nn.Module]:
    """Build the network to check, and an identical second one.

    Raises UsageError if two networks that were built with equal seeds differ, or if they share a
    submodule or memory.
    """
    one, other = build(seed), build(seed)
    model.require(
        {*one.modules()}.isdisjoint(other.modules()) and not _storages(one) & _storages(other),
        "each call must build a new module; two calls returned modules that share parts",
    )
    values, again = _values(one), _values(other)
    same = "calls with the same seed must build the same module"
    model.require(values.keys() == again.keys(), f"{same}; parameters or buffers differ")
    changed = next((name for name in values if not _same(values[name], again[name])), None)
    changed = changed or _changed(_attribute_hashes(one), _attribute_hashes(other))
    model.require(not changed, f"{same}; {changed} differs")
    return other, one


def _check_independent(one: nn.Module, other: nn.Module) -> None:
    """Raise UsageError if two networks are equal although they were built with different seeds.

    Frozen parameters are not compared, since all nodes use the same ones.
    """
    values, others = _values(one, frozen=False), _values(other, frozen=False)
    if values.keys() == others.keys() and all(_same(values[name], others[name]) for name in values):
        allowed = (
            "model.factory always returns the same weights, whatever the seeds of torch, numpy and "
            "Python's random module; use 'common'"
        )
        raise UsageError("model.initial", "independent", allowed)


class _Trial:
    """Trial training and evaluation of a custom network, without an optimizer.

    - model: the custom model, for error messages
    - module: the network, which is used for nothing else
    - task: what is learnt
    - shape: shape of the output for one sample; None: any
    - moving: names of frozen parameters that the module itself changes
    """

    def __init__(
        self,
        model: CustomModel,
        module: nn.Module,
        task: Task,
        shape: tuple[int, ...] | None,
        moving: frozenset[str] = frozenset(),
    ):
        self._model, self._module, self._task, self._shape = model, module, task, shape
        self._flat, self._before = FlatModel(module, moving), _attribute_hashes(module)
        self._first = self._flat.vector.clone()

    def moving(
        self, batch: Batch, x: torch.Tensor, y: torch.Tensor, new: nn.Module
    ) -> frozenset[str]:
        """The names of frozen parameters that the module changes in a step.

        Moving averages of other parameters are an example. Each node needs its own copy of them.

        - new: an identical module that has not been trained
        """
        with global_generators.isolated():
            self._module.train()
            global_generators.seed_all(SEEDS[0], x.is_cuda)
            self._gradients(batch, x[: batch.size], y[: batch.size])
        before = dict(new.named_parameters())
        return frozenset(
            name
            for name, one in self._module.named_parameters()
            if not one.requires_grad and name in before and not _same(before[name], one)
        )

    def unused(self, tried: Sequence[Batch], x: torch.Tensor, y: torch.Tensor) -> frozenset[str]:
        """The names of trainable parameters that get no gradient in any step.

        - tried: batches to train on
        - x, y: as many samples as in the largest batch

        Raises UsageError if the module fails, or if it stores something that would affect other
        nodes.
        """
        used = []
        with global_generators.isolated():
            self._module.train()
            for seed in SEEDS:
                for batch in tried:
                    used.append(self._step(batch, seed, x[: batch.size], y[: batch.size]))
        self._check_kept()
        sometimes = frozenset.union(*used) - frozenset.intersection(*used)
        allowed = "its module must use the same parameters in each step"
        name = min(sometimes, default="")
        self._model.require(not name, f"{allowed}; {name} gets a gradient only in some steps")
        named = self._module.named_parameters()
        return frozenset(name for name, one in named if one.requires_grad) - used[0]

    def evaluate(self, x: torch.Tensor, sizes: Sequence[int]) -> None:
        """Check the module in evaluation mode.

        - x: as many samples as the largest of `sizes`
        - sizes: numbers of samples to evaluate at a time

        Raises UsageError as `unused` does.
        """
        self._module.eval()
        with global_generators.isolated(), torch.no_grad():
            for size in sorted(set(sizes)):
                scores = functools.partial(self._scores, x[:size])
                self._twice(scores, SEEDS[0], f"evaluation of {plural(size, 'sample')}")
        self._check_kept()

    def _step(self, batch: Batch, seed: int, x: torch.Tensor, y: torch.Tensor) -> frozenset[str]:
        """Names of the parameters that get a gradient in this step."""
        gradients = functools.partial(self._gradients, batch, x, y)
        return frozenset(self._twice(gradients, seed, f"training on {batch}")) - {LOSS, VECTOR}

    def _twice(
        self, attempt: Callable[[], dict[str, torch.Tensor]], seed: int, what: str
    ) -> dict[str, torch.Tensor]:
        """Call `attempt` twice with the same parameters and seeds, and return its result.

        Raises UsageError if the results differ.
        """
        start = self._flat.vector.clone()
        given = []
        for _ in range(2):
            self._flat.vector.copy_(start)
            self._flat.reset_others()
            global_generators.seed_all(seed, start.is_cuda)
            found = attempt() | {VECTOR: self._flat.vector}
            given.append({name: one.detach().clone() for name, one in found.items()})
        one, other = given
        # GPUs sum in arbitrary order, so differences in the last bits are not an error there.
        changed = [
            name
            for name in one | other
            if not (name in one and name in other and _same(one[name], other[name]))
        ]
        if changed and not start.is_cuda:
            self._check_kept()  # its error may name the attribute that stores something
            raise self._model.refusal(
                "its module must give the same results for the same parameters and seeds, but "
                f"{changed[0]} differs in {what}; the module uses its own random generator or keeps "
                "state between calls"
            )
        return found

    def _gradients(self, batch: Batch, x: torch.Tensor, y: torch.Tensor) -> dict[str, torch.Tensor]:
        """The loss of a step and the gradients, by parameter name."""
        for parameter in self._module.parameters():
            parameter.grad = None
        out = self._outputs(x, "training", "train on", str(batch))
        if self._shape is not None:
            allowed = f"its module must return float32 in training mode, not {out.dtype}"
            self._model.require(out.dtype == torch.float32, allowed)
            allowed = "in training mode the output of its module must depend on its parameters"
            self._model.require(out.requires_grad, f"{allowed}; it is detached from them")
        out = self._task.predictions(out)
        has_ignored = y.dtype == torch.int64 and (y == IGNORED).any()
        loss = ignored_targets.loss(self._task, out, y) if has_ignored else self._task.loss(out, y)
        try:
            loss.backward()
        except (Exception, SystemExit) as error:
            raise self._model.refusal(
                f"its module must support back-propagation; it failed on {batch} ({error_text(error)})"
            ) from error
        gradients = {
            name: one.grad for name, one in self._module.named_parameters() if one.grad is not None
        }
        for name, values in ((LOSS, loss), *gradients.items()):
            what = name if values is loss else f"the gradient of {name}"
            self._model.require(
                torch.isfinite(values).all(),
                f"its module must return finite numbers in training mode; {what} is "
                f"NaN or infinity on {batch}",
            )
        return {LOSS: loss} | gradients

    def _scores(self, x: torch.Tensor) -> dict[str, torch.Tensor]:
        out = self._outputs(x, "evaluation", "evaluate", plural(len(x), "sample"))
        if self._shape is not None:
            allowed = "in evaluation mode its module must return floating-point numbers"
            self._model.require(out.is_floating_point(), f"{allowed}, not {out.dtype}")
        return {"its output": out} if isinstance(out, torch.Tensor) else {}

    def _outputs(self, x: torch.Tensor, mode: str, verb: str, samples: str) -> Any:
        """What the module returns for a batch. mode, verb, samples: for error messages."""
        try:
            out = self._module(x.clone())  # a copy, since the module may change it in place
        except (Exception, SystemExit) as error:
            allowed = f"its module must be able to {verb} {samples}"
            allowed += f" ({error_text(error)})"
            if len(x) == 1 and self._module.training:
                allowed += "; choose a learner.batch_size that leaves no node a single sample"
            raise self._model.refusal(allowed) from error
        if self._shape is not None:
            found, wanted = shape_of(out), (len(x), *self._shape)
            allowed = f"in {mode} mode its module must return the shape {wanted} for {samples}"
            self._model.require(found == wanted, f"{allowed}, not {found}")
        return out

    def _check_kept(self) -> None:
        """Raise UsageError if state has changed that is outside the vector and is not restored."""
        self._flat.check_views()
        self._flat.check_parameters()
        self._flat.check_frozen()
        # Attributes may refer to buffers, which may change. So restore these first.
        self._flat.vector.copy_(self._first)
        self._flat.reset_others()
        after = _attribute_hashes(self._module)
        if after != self._before:
            after |= {
                one: self._before[one] for one in _counters(self._module) & self._before.keys()
            }
        changed = _changed(self._before, after)
        self._model.require(
            not changed,
            "its module must store nothing but parameters and buffers, since all nodes "
            f"of a rank use it; {changed} has changed",
        )


def _changed(before: Mapping[str, str], after: Mapping[str, str]) -> str | None:
    """The first name whose value differs; None if there is none."""
    return min(dict(before.items() ^ after.items()), default=None)


def _values(module: nn.Module, frozen: bool = True) -> dict[str, torch.Tensor]:
    """Parameters and buffers by name. frozen: whether to include frozen parameters."""
    parameters = {
        name: one for name, one in module.named_parameters() if frozen or one.requires_grad
    }
    return {**parameters, **dict(module.named_buffers())}


def _storages(module: nn.Module) -> set[int]:
    return {one.untyped_storage().data_ptr() for one in _values(module).values() if one.numel()}


def _same(one: torch.Tensor, other: torch.Tensor) -> bool:
    """Whether two tensors have the same bits. NaN equals NaN."""
    alike = one.shape == other.shape and one.dtype == other.dtype
    return alike and _bytes_of(one) == _bytes_of(other)


# Hashes.


PLAIN = (
    *(type(None), bool, int, float, complex, str, bytes, bytearray),
    *(torch.dtype, torch.device, torch.Size),
)
EMPTY_AT_FIRST = {"_non_persistent_buffers_set", "_is_full_backward_hook"}
"""Private attributes that torch gives to every module."""

TENSORS = {"_parameters", "_buffers", "_modules", "training"}
STATELESS = (types.ModuleType, weakref.ref, RemovableHandle)
"""Types whose contents are not hashed, like those of `digests.is_display`.

Changes to them affect no result. Python modules are the exception: `_Hasher._enter_file` visits
those of their attributes that a function uses.
"""


def _attribute_hashes(module: nn.Module) -> dict[str, str]:
    """The hash of each attribute, method and class attribute, by its dotted name.

    A hash covers everything that the attribute refers to. Buffers and parameters are left out.
    """
    found = {}
    custom = _CustomNames(module)
    arrays: dict[int, tuple[Any, bytes]] = {}
    for path, part in module.named_modules():
        for name, value in _attributes(part, custom):
            found[f"{path}.{name}" if path else name] = _Hasher(arrays).digest(value)
    return found


def hashes(module: nn.Module) -> dict[str, str]:
    """Everything that must be the same on every rank, as hashes by name.

    These are `_attribute_hashes`, each parameter and buffer, and their order.
    """
    values = _values(module)
    order = {"the order of its parameters and buffers": _Hasher().digest(list(values))}
    return (
        order
        | {name: _Hasher().digest(value.detach()) for name, value in values.items()}
        | _attribute_hashes(module)
    )


def frozen_hashes(module: nn.Module) -> dict[str, str]:
    """The hash of each frozen parameter, which must be the same on every rank."""
    return {
        name: _Hasher().digest(one.detach())
        for name, one in module.named_parameters()
        if not one.requires_grad
    }


def _attributes(part: nn.Module, custom: Container[str]) -> Iterator[tuple[str, Any]]:
    """Attributes and methods that can store something between calls.

    Libraries may set private attributes on any module, so a private attribute counts only if a
    custom file uses its name.

    - custom: names that custom files use
    """
    computed = _computed(part)
    for name, value in vars(part).items():
        if name in TENSORS or name in computed or (name in EMPTY_AT_FIRST and not value):
            continue
        if not name.startswith("_") or "hooks" in name or name in custom:
            # Hooks are numbered across the process, so equal modules have different keys.
            is_numbered = "hooks" in name and isinstance(value, dict)
            yield name, list(value.values()) if is_numbered else value
    for kind in reversed(type(part).__mro__):
        if not _of_library(kind):
            yield from _declared(kind).items()


def _custom_files() -> set[str]:
    """The files of all loaded modules that are not installed; '' for a module without a file."""
    return {_file_of(name) for name in [*sys.modules] if not is_installed(name)}


def _file_of(module: str) -> str:
    return getattr(sys.modules.get(module), "__file__", None) or ""


class _CustomNames:
    """The names of all attributes that the loaded custom files and a network's session use.

    The files are read only if a name is looked up, which many networks do not need.
    """

    def __init__(self, module: nn.Module):
        self._module = module

    def __contains__(self, name: object) -> bool:
        return name in self._names

    @functools.cached_property
    def _names(self) -> frozenset[str]:
        of_files = (_names_in(file).used for file in _custom_files())
        return _session_names(self._module).used.union(*of_files)


def _counters(module: nn.Module) -> set[str]:
    """The dotted names of numbers that are counted, as in `self.calls += 1`, but never read.

    They cannot affect results. There are none if some code is compiled to machine code.
    """
    files = {_file_of(one) for one in _homes(module) if not _is_session(one)}
    if not all(file.endswith(".py") for file in files):
        return set()
    custom, session = _custom_files(), _session_names(module)
    unread = set(session.counted).union(*(_names_in(file).counted for file in custom))
    unread -= session.read
    for file in files | custom:
        unread -= _names_in(file).read if file in custom else _names_in(file).used
    return {
        f"{path}.{name}" if path else name
        for path, part in module.named_modules()
        for name in unread
        if type(vars(part).get(name)) in (int, float)
    }


def _homes(module: nn.Module) -> set[str]:
    """The Python modules of a network's classes, hooks and functions."""
    return {
        getattr(one, "__module__", None) or "builtins"
        for part in module.modules()
        for one in (
            *type(part).__mro__[:-1],
            *part._forward_pre_hooks.values(),
            *part._forward_hooks.values(),
            *filter(callable, vars(part).values()),
        )
    }


def _is_session(module: str) -> bool:
    """Whether a module may have code that is in no file, as a notebook has."""
    return module == "__main__" or not (is_installed(module) or _file_of(module))


class _Names(NamedTuple):
    """Names of attributes in a file. Strings count as read, since `getattr` may take them."""

    used: frozenset[str] = frozenset()
    read: frozenset[str] = frozenset()
    counted: frozenset[str] = frozenset()


def _session_names(module: nn.Module) -> _Names:
    """Like `_names_in`, for the compiled code that a network of a session can reach."""
    if not any(map(_is_session, _homes(module))):
        return _Names()
    used, read, counted = set[str](), set[str](), set[str]()
    for function in digests.functions_in([(type(one), vars(one)) for one in module.modules()]):
        for code in digests.codes_in(function.__code__):
            used.update(code.co_names)
            read.update(one for one in code.co_consts if isinstance(one, str))
            for before, step in itertools.pairwise(dis.get_instructions(code)):
                if step.opname in ("LOAD_ATTR", "LOAD_METHOD"):
                    # `self.calls += 1` copies `self` before it loads the attribute.
                    (counted if before.opname == "COPY" else read).add(step.argval)
    return _Names(frozenset(used | read), frozenset(read), frozenset(counted))


def _names_in(file: str) -> _Names:
    path = Path(file)
    return _parsed(path, file_source(path).sha256) if path.suffix == ".py" else _Names()


@functools.cache
def _parsed(path: Path, sha256: str) -> _Names:
    """sha256: it changes if the file is edited between two runs of a process."""
    try:
        tree = ast.parse(path.read_bytes())
    except (OSError, SyntaxError):  # it was removed or edited after it was imported
        return _Names()
    used, read, counted = set[str](), set[str](), set[str]()
    defining: set[ast.AST] = set()
    for one in ast.walk(tree):  # parents come first
        if isinstance(one, ast.Call) and getattr(one.func, "attr", "") == "register_buffer":
            defining.update(one.args[:1])
        elif isinstance(one, ast.Attribute):
            (read if isinstance(one.ctx, ast.Load) else used).add(one.attr)
        elif isinstance(one, ast.Constant) and isinstance(one.value, str):
            (used if one in defining else read).add(one.value)
        elif isinstance(one, ast.AugAssign) and isinstance(one.target, ast.Attribute):
            counted.add(one.target.attr)
    return _Names(frozenset(used | read), frozenset(read), frozenset(counted))


def _computed(part: nn.Module) -> set[str]:
    """Attributes that torch's hooks rewrite before each call.

    These are the hooks of spectral_norm, weight_norm and pruning.
    """
    return {
        str(getattr(hook, field))
        for hook in part._forward_pre_hooks.values()
        if type(hook).__module__.startswith("torch.nn.utils.")
        for field in ("name", "_tensor_name")
        if hasattr(hook, field)
    }


def _declared(kind: type) -> dict[str, Any]:
    """Attributes and methods that a class declares itself, without those that Python adds.

    The constructor of a module is left out. It may read large globals, such as the training data,
    and all that it keeps of them is in the attributes.
    """
    return {
        name: value
        for name, value in vars(kind).items()
        if not name.startswith("__") or isinstance(value, types.FunctionType)
        if name != "__init__" or not issubclass(kind, nn.Module)
    }


def _of_library(one: Any) -> bool:
    """Whether a class or function belongs to an installed package or the standard library."""
    return is_installed(getattr(one, "__module__", None))


class _Hasher:
    """Computes one hash of an object and everything that it refers to.

    - arrays: by id, tensors and arrays whose memory was hashed just now, and their hashes
    """

    def __init__(self, arrays: dict[int, tuple[Any, bytes]] | None = None) -> None:
        self._arrays = {} if arrays is None else arrays
        self._hash = hashlib.blake2b(digest_size=16)
        self._seen: dict[int, Any] = {}  # keeps the objects alive, so that no id is used twice
        self._files: set[str] = set()

    def digest(self, value: Any) -> str:
        self._visit(value)
        return self._hash.hexdigest()

    def _add(self, *words: Any) -> None:
        self._hash.update(repr(words).encode())

    def _visit(self, value: Any) -> None:
        self._add(type(value).__qualname__)
        if isinstance(value, PLAIN):
            self._add(value)
        elif id(value) in self._seen:
            self._add("again")
        else:
            self._seen[id(value)] = value
            self._enter(value)

    def _enter(self, value: Any) -> None:
        if isinstance(value, torch.Tensor):
            self._add(value.dtype, tuple(value.shape))
            self._add_memory(value, _bytes_of)
        elif isinstance(value, np.ndarray) and not value.dtype.hasobject:
            self._add(value.dtype.str, value.shape)
            self._add_memory(value, np.ndarray.tobytes)
        elif isinstance(value, dict):
            self._all(item for pair in value.items() for item in pair)
        elif isinstance(value, set | frozenset):
            self._add(sorted(_Hasher().digest(one) for one in value))
        elif isinstance(value, list | tuple | deque):
            self._add(len(value))
            self._all(value)
        elif not self._enter_generator(value):
            self._enter_code(value)

    def _add_memory(self, value: Any, bytes_of: Callable[[Any], bytes]) -> None:
        if id(value) not in self._arrays:
            self._arrays[id(value)] = value, hashlib.blake2b(bytes_of(value)).digest()
        self._hash.update(self._arrays[id(value)][1])

    def _enter_generator(self, value: Any) -> bool:
        if isinstance(value, torch.Generator):
            self._visit(value.get_state())
        elif isinstance(value, np.random.Generator):
            self._visit(value.bit_generator.state)
        elif isinstance(value, np.random.RandomState):
            self._visit(value.get_state(legacy=False))
        elif isinstance(value, random.Random):
            self._visit(value.getstate())
        else:
            return False
        return True

    def _enter_code(self, value: Any) -> None:
        """Visit what a function captures and uses, or what a class or object contains."""
        if isinstance(value, STATELESS) or digests.is_display(value):
            return
        if isinstance(value, types.MethodType):
            self._all((value.__self__, value.__func__))
        elif isinstance(value, functools.partial):
            self._all((value.func, value.args, value.keywords))
        elif hasattr(value, "cache_info"):
            # The number of cache hits does not affect results.
            info = value.cache_info()
            self._add(info.misses, info.currsize)
            self._visit(value.__wrapped__)
        elif isinstance(value, types.FunctionType):
            self._enter_function(value)
        elif isinstance(value, type):
            self._all(() if _of_library(value) else _declared(value).values())
        else:
            self._enter_object(value)

    def _enter_function(self, function: types.FunctionType) -> None:
        if _of_library(function):
            return
        self._add(function.__qualname__)
        cells = function.__closure__ or ()
        self._all(cell.cell_contents for cell in cells if cell != types.CellType())
        self._all((function.__defaults__, function.__kwdefaults__, vars(function)))
        names, spaces = _names(function.__code__), function.__globals__
        # An attribute, as in `x.data`, is not the global of the same name.
        used = digests.global_names(function.__code__)
        self._all(spaces[name] for name in used if name in spaces)
        for name in names:
            # If the name is not a global, an import inside the function may have defined it.
            self._enter_file(spaces.get(name, sys.modules.get(name)), names)

    def _enter_file(self, other: Any, names: list[str]) -> None:
        """Visit what `names` refer to in another custom file, as in `counters.calls`."""
        name = other.__name__ if isinstance(other, types.ModuleType) else ""
        if not name or name in self._files or is_installed(name):
            return
        self._files.add(name)
        for name in names:
            if name in vars(other):
                self._visit(vars(other)[name])
                self._enter_file(vars(other)[name], names)

    def _enter_object(self, value: Any) -> None:
        parts = [
            getattr(value, name)
            for kind in type(value).__mro__
            for name in getattr(kind, "__slots__", ())
            if name != "__dict__" and hasattr(value, name)
        ]
        if hasattr(value, "__dict__"):
            left = isinstance(value, nn.Module)
            parts.append(
                {
                    name: one
                    for name, one in vars(value).items()
                    if not (left and ("hooks" in name or name == "training"))
                }
            )
        self._all(parts)
        if not parts:
            # The object is an iterator of the standard library or comes from compiled code. If it
            # cannot be pickled, it cannot be compared.
            try:
                self._hash.update(pickle.dumps(value))
            except Exception:
                self._add("no state to be seen")

    def _all(self, values: Any) -> None:
        for one in values:
            self._visit(one)


def _bytes_of(tensor: torch.Tensor) -> bytes:
    """The bytes of a tensor in any layout; empty if it has no readable memory."""
    try:
        plain = tensor.detach().cpu()
        plain = plain if plain.layout is torch.strided else plain.to_dense()
        plain = plain.int_repr() if plain.is_quantized else plain.resolve_conj().resolve_neg()
        return plain.contiguous().reshape(-1).view(torch.uint8).numpy().tobytes()
    except RuntimeError:  # on the meta device, nested, or a subclass without memory
        return b""


def _names(code: types.CodeType) -> list[str]:
    """The global and attribute names that a function and its nested functions use."""
    inner = [one for one in code.co_consts if isinstance(one, types.CodeType)]
    return sorted({*code.co_names, *(name for one in inner for name in _names(one))})
