"""Checks of a custom network before the run.

They test that the network can be trained, that equal seeds give equal results, and that it stores
nothing that other nodes on the same rank would see. The checks use a separate instance of the
network, and the same samples on every rank, so that all ranks report the same error. Shipped
networks are not checked.

Each step is taken twice with the same parameters and seeds, and at the end the used network must
give the loss of a new one. That finds state wherever it is, if it has an effect by then. State that
takes effect later, such as a counter that ends a warm-up, is found only in the network's attributes.
"""

import functools
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import torch
from torch import nn

from healmpi.datasets.data import Dataset
from healmpi.datasets.targets import IGNORED
from healmpi.learning.learners import ignored_targets
from healmpi.learning.learners.learner import evaluation_batch
from healmpi.learning.model import CustomModel, shape_of
from healmpi.learning.models.flat import FlatModel
from healmpi.learning.task import Task
from healmpi.learning.trial_samples import trial_samples, trial_test_samples
from healmpi.plugins import global_generators
from healmpi.plugins.digests import digest_of_data, is_installed
from healmpi.settings import UsageError, error_text, plural

SEEDS = (1, 2, 3, 4)
"""Each batch is tried with these seeds, since a network may pick its parameters at random."""


LOSS, VECTOR = "its loss", "a parameter or buffer"
"""Names of the loss and of the model vector in error messages."""

TOLERANCE = 1e-4
"""By how much rounding may change a loss, where equal steps need not give equal bits."""


class Findings(NamedTuple):
    """What the checks have found out about a network.

    - unused: the names of the trainable parameters that never get a gradient, and of the frozen
      parameters that the module itself changes
    - marks: results of the trial that must be the same on every rank, by their name in messages
    """

    unused: frozenset[str] = frozenset()
    marks: Mapping[str, str] = {}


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
) -> Findings:
    """Check a custom network. Raises UsageError unless it can be trained reproducibly.

    - build: creates the network from a seed
    - seeds: the seed of the network to check; if nodes start with different models, it is followed
      by the seeds of two nodes
    - batches: the batches to train on
    """
    module, other = _built_twice(model, build, seeds[0])
    if len(seeds) > 1:
        _check_independent(*map(build, seeds[1:]))
    shape = task.output_shape(dataset)

    largest = max(one.size for one in batches)
    stored, targets = trial_samples(dataset, largest + batches[0].size)
    x, y = (torch.from_numpy(one).to(device) for one in (dataset.scaled(stored), targets))
    # With samples of its own, this step shows if the module remembers its first batch.
    extra_step = batches[0], x[-batches[0].size :], y[-batches[0].size :]
    loss_of_new = _Trial(model, other.to(device), task, shape).loss(*extra_step)
    moving = _moved(other, module)
    del other

    trial = _Trial(model, module.to(device), task, shape, moving)
    unused = trial.unused(batches, x, y) | moving
    evaluated = parts_of(dataset.sizes[1], evaluation_batch(task, dataset))
    x = torch.from_numpy(dataset.scaled(trial_test_samples(dataset, max(evaluated)))).to(device)
    trial.evaluate(x, evaluated)
    loss_of_used = trial.loss(*extra_step)
    trial.check_attributes(extra_step, x)
    if not _is_close(loss_of_used, loss_of_new):
        raise _irreproducible(model, LOSS, "a new module and one that has been used")

    # Kinds of GPUs round differently, and a custom task may have looked at the data of this rank.
    if x.is_cuda or (task.factory and dataset.census is not None):
        return Findings(unused)
    # Four digits, since the last bits may differ between processors.
    return Findings(unused, {"its loss in a trial step": f"{loss_of_new:.4g}"})


def _moved(trained: nn.Module, new: nn.Module) -> frozenset[str]:
    """The names of frozen parameters that the module has changed in a step.

    Moving averages of other parameters are an example. Each node needs its own copy of them.
    """
    before = dict(new.named_parameters())
    return frozenset(
        name
        for name, one in trained.named_parameters()
        if not one.requires_grad and name in before and not _same(before[name], one)
    )


def _irreproducible(model: CustomModel, name: str, where: str) -> UsageError:
    return model.refusal(
        "its module must give the same results for the same parameters and seeds, but "
        f"{name} differs in {where}; the module uses its own random generator or keeps "
        "state between calls"
    )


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
    changed = changed or min(_changed(_attribute_hashes(one), _attribute_hashes(other)), default="")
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
        self._flat = FlatModel(module, moving)
        self._first = self._flat.vector.clone()
        module.train()
        self._before = _attribute_hashes(module)
        self._stored: set[str] = set()  # the attributes that have changed

    def loss(self, batch: Batch, x: torch.Tensor, y: torch.Tensor) -> float:
        """Take a single step, and return its loss."""
        self._module.train()
        with global_generators.seeded(SEEDS[0], x.is_cuda):
            return self._gradients(batch, x, y)[LOSS].item()

    def unused(self, tried: Sequence[Batch], x: torch.Tensor, y: torch.Tensor) -> frozenset[str]:
        """The names of trainable parameters that get no gradient in any step.

        - tried: batches to train on
        - x, y: as many samples as in the largest batch

        Raises UsageError if the module fails, or if a step cannot be repeated.
        """
        used = []
        with global_generators.isolated():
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

    def check_attributes(
        self, step: tuple[Batch, torch.Tensor, torch.Tensor], test_x: torch.Tensor
    ) -> None:
        """Raise UsageError if an attribute has changed, unless it is a number that nothing reads.

        The module cannot be used afterwards.
        """
        for path in sorted(self._stored):
            owner, _, name = path.rpartition(".")
            attributes = vars(self._module.get_submodule(owner))
            if type(attributes.get(name)) not in (int, float):
                raise self._stores(path)
            attributes[name] = _Unreadable()
            try:
                self.loss(*step)
                self._module.eval()
                with global_generators.isolated(), torch.no_grad():
                    self._scores(test_x)
            except UsageError:
                raise self._stores(path) from None

    def _stores(self, name: str) -> UsageError:
        return self._model.refusal(
            "its module must store nothing but parameters and buffers, since all nodes "
            f"of a rank use it; {name} has changed"
        )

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
        changed = [
            name
            for name in one | other
            if not (name in one and name in other and _same(one[name], other[name]))
        ]
        if start.is_cuda:  # GPUs sum in arbitrary order
            is_close = LOSS not in one or _is_close(one[LOSS].item(), other[LOSS].item())
            changed = [] if is_close else [LOSS]
        if changed:
            self._check_kept()
            if self._stored:
                raise self._stores(min(self._stored))
            raise _irreproducible(self._model, changed[0], what)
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
        """Note the attributes that have changed. Raises UsageError if a tensor was replaced."""
        self._flat.check_views()
        self._flat.check_parameters()
        self._flat.check_frozen()
        # Attributes may refer to buffers and submodules. So restore these first.
        self._flat.vector.copy_(self._first)
        self._flat.reset_others()
        self._module.train()
        for path in _changed(self._before, _attribute_hashes(self._module)):
            # Libraries add private notes to any module.
            if path in self._before or not path.rpartition(".")[2].startswith("_"):
                self._stored.add(path)


class _Unreadable:
    """Takes the place of a counter. It can be counted up or down, and any other use fails."""

    def __iadd__(self, amount: object) -> _Unreadable:
        return self

    def __bool__(self) -> bool:
        raise TypeError("the counter is read")

    def __eq__(self, other: object) -> bool:
        return bool(self)

    __isub__ = __iadd__


def _changed(before: Mapping[str, str], after: Mapping[str, str]) -> set[str]:
    """The names whose values differ."""
    return {name for name, _ in before.items() ^ after.items()}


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


def _is_close(loss: float, other: float) -> bool:
    return math.isclose(loss, other, rel_tol=TOLERANCE, abs_tol=TOLERANCE**2)


# Hashes.


def hashes(module: nn.Module) -> dict[str, str]:
    """Everything that must be the same on every rank, as hashes by name.

    These are `_attribute_hashes`, each parameter and buffer, and their order.
    """
    values = _values(module)
    order = {"the order of its parameters and buffers": digest_of_data(list(values))}
    tensors = {name: digest_of_data(value.detach()) for name, value in values.items()}
    return order | tensors | _attribute_hashes(module)


def frozen_hashes(module: nn.Module) -> dict[str, str]:
    """The hash of each frozen parameter, which must be the same on every rank."""
    return {
        name: digest_of_data(one.detach())
        for name, one in module.named_parameters()
        if not one.requires_grad
    }


def _attribute_hashes(module: nn.Module) -> dict[str, str]:
    """The hash of the data in each attribute, by its dotted name. It is the same in any process."""
    return {
        f"{path}.{name}" if path else name: digest_of_data(value)
        for path, part in module.named_modules()
        for name, value in _attributes(part)
    }


def _attributes(part: nn.Module) -> Iterator[tuple[str, Any]]:
    """The attributes of a module and of its custom classes, without those that torch manages.

    The private attributes of a library's module are left out, since they are its caches.
    """
    custom = [kind for kind in type(part).__mro__ if not is_installed(kind.__module__)]
    left_out = vars(nn.Module()).keys() | _computed(part)
    for owner in (*reversed(custom), part):
        for name, value in vars(owner).items():
            if name not in left_out and not name.startswith("__" if custom else "_"):
                yield name, value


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


def _bytes_of(tensor: torch.Tensor) -> bytes:
    """The bytes of a tensor in any layout; empty if it has no readable memory."""
    try:
        plain = tensor.detach().cpu()
        plain = plain if plain.layout is torch.strided else plain.to_dense()
        plain = plain.int_repr() if plain.is_quantized else plain.resolve_conj().resolve_neg()
        return plain.contiguous().reshape(-1).view(torch.uint8).numpy().tobytes()
    except RuntimeError:  # on the meta device, nested, or a subclass without memory
        return b""
