"""The base class of models, and custom models.

This module does not import torch, which takes seconds, so options can be read quickly.
"""

from __future__ import annotations

import contextlib
import inspect
import itertools
import math
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

import numpy as np

from healmpi.datasets.data import EXTRAS, MASK, Dataset
from healmpi.learning.models.files import Start
from healmpi.learning.models.flat import OtherBuffers
from healmpi.learning.models.huggingface import pad_tokens
from healmpi.learning.models.modes import keep_evaluation_mode
from healmpi.plugins import global_generators, model_arguments
from healmpi.plugins.finding import importable_here
from healmpi.plugins.objects import is_of_session
from healmpi.settings import NoSettings, Section, UsageError, error_text, plural

if TYPE_CHECKING:
    from torch import nn

    from healmpi.learning.task import Task


class Model:
    """Base class of models that `model.name` can name.

    - name: name of the model
    - Settings: its options
    - needs_images: whether it accepts only images of 28 x 28 pixels
    - reads_tokens: whether its inputs are tokens, int64 [batch, positions]
    - may_convolve: whether it may have convolutions of torch, which gain from channels last
    - cost: computation per sample, in arbitrary units
    - sized_by: the options that make it smaller, in parentheses, for messages
    - start: file with the initial weights of all networks of the run, including those of newcomers;
      None: random weights
    - remarks: sentences for the user about the network that `build` has created
    """

    name: ClassVar[str] = ""
    Settings: ClassVar[type[Section]] = NoSettings
    needs_images: ClassVar[bool] = False
    reads_tokens: ClassVar[bool] = False
    may_convolve: ClassVar[bool] = False
    cost: ClassVar[float] = 2.0
    sized_by: ClassVar[str] = ""

    settings: Any
    start: Start | None = None
    remarks: tuple[str, ...] = ()

    def __init__(self, settings: Any):
        self.settings = settings

    def expect(self, data: Dataset, task: Task) -> None:
        """Prepare for the data and task of the run. Raises UsageError if they do not fit."""
        reads_tokens = data.train_x.dtype == np.int64
        if reads_tokens != self.reads_tokens:
            allowed = (
                "consists of tokens; use a model for tokens, such as 'gpt'"
                if reads_tokens
                else "consists of numbers, but this model reads tokens; use a model that reads numbers"
            )
            allowed = f"the data set {data.name!r} {allowed}{_tokens_hint(data)}"
            raise self.refusal(allowed)

    def refusal(self, allowed: str) -> UsageError:
        """The exception to raise if the model cannot be used. allowed: see UsageError."""
        return UsageError("model.name", self.name, allowed)

    def files(self) -> tuple[Path, ...]:
        """The user's files that `build` reads, in a fixed order. Their SHA-256 is recorded."""
        return ()

    def base_files(self) -> tuple[Path, ...]:
        """Like `files`, if these are an adapter: its configuration, and the files of its base."""
        return ()

    @property
    def trains_pretrained(self) -> bool:
        """Whether training may change pretrained weights other than those of the last layer."""
        return False

    def notice(self) -> str:
        """A message to show the user before anything is loaded; '' if there is none."""
        return ""

    @property
    def hidden_widths(self) -> tuple[int, ...] | None:
        """For perceptrons (`models.mlp.perceptron`): widths of all layers but the last.

        For other models: None.
        """
        return None

    def sizes(self, input_shape: tuple[int, ...], classes: int) -> tuple[int, int]:
        """The parameters of the network, and the floats that training keeps for each sample.

        The arguments are those of `build`. Both are 0 if only a network that is built can tell.
        """
        if self.hidden_widths is None:
            return 0, 0
        widths = (math.prod(input_shape), *self.hidden_widths, classes)
        parameters = sum((inside + 1) * outside for inside, outside in itertools.pairwise(widths))
        return parameters, 2 * sum(widths)

    def build(self, input_shape: tuple[int, ...], classes: int) -> nn.Module:
        """Create a network with torch's default initialisation and default generator.

        The network maps float32 [batch, *input_shape] to float32 [batch, classes]. Raises
        UsageError if this is impossible for these shapes.
        """
        raise NotImplementedError


def _tokens_hint(data: Dataset) -> str:
    """Advice in case tokens were read as numbers, or the reverse; '' if that cannot be."""
    if data.has_tokens and data.digest:
        return ". Whole numbers are passed on as tokens, int64; if they are features, give floats"
    first = data.train_x[:100]
    if first.dtype != np.float32 or first.ndim != 2 or (first != np.floor(first)).any():
        return ""
    return ". If the samples are tokens, set data.scaling = 'none' to keep them as whole numbers"


_SHAPE_OF_TASK = (
    "; if the model is right, as with a channel for each class of a mask, let the task's "
    "output_shape(data) return the shape for one sample, or None for any. Its outputs(data) is the "
    "number that a model's factory gets"
)


class CustomModel(Model):
    """A model that a custom function or class creates.

    - factory: "module:Name", as the user wrote it
    - function: the callable that `factory` names; called as function() or as
      function(input_shape, classes), with `settings` as third argument
    - settings: the options of the callable; None if it declares none

    A function declares options with an attribute: `function.Settings = ...`. Other arguments can be
    bound with `functools.partial`. The module returns logits, or an object with such `logits`. The
    shipped tasks also recognise a final softmax or sigmoid; a custom loss gets the outputs as they are.
    """

    may_convolve: ClassVar[bool] = True
    cost: ClassVar[float] = 12.0

    def __init__(self, factory: str, function: Callable[..., Any], settings: Section | None = None):
        super().__init__(settings)
        self._factory, self._function = factory, function
        self._wanted = model_arguments.wanted_by(function)
        if settings is not None:
            self._wanted = model_arguments.BOTH
        elif self._wanted == model_arguments.OPTIONAL and is_of_session(factory):
            self._wanted = model_arguments.NONE
        self._hint = self._shape_hint = ""
        self._extras: tuple[str, ...] = ()
        self._sample: tuple[Any, tuple[int, ...] | None] | None = None
        """The dtype of the inputs, and the output shape for one sample (None: any shape).

        Until `expect` is called, the values for classification apply.
        """

    def expect(self, data: Dataset, task: Task) -> None:
        kind = np.int64 if data.train_x.dtype == np.int64 else np.float32
        self._sample = kind, task.output_shape(data)
        self._hint, self._extras = _tokens_hint(data), tuple(data.train_extras)
        self._shape_hint = _SHAPE_OF_TASK if task.factory else ""

    def build(self, input_shape: tuple[int, ...], classes: int) -> nn.Module:
        """Create the network. Raises UsageError if the function or its module is not usable."""
        if self._wanted in (model_arguments.OPTIONAL, model_arguments.UNKNOWN):
            self._wanted = self._tried(input_shape, classes)
        return self._build(input_shape, classes, self._wanted)

    def _tried(self, input_shape: tuple[int, ...], classes: int) -> str:
        """The arguments of a function that accepts both or none: both, if that gives a network."""
        for wanted in (model_arguments.BOTH, model_arguments.NONE):
            with contextlib.suppress(UsageError), global_generators.isolated():
                self._build(input_shape, classes, wanted)
                return wanted
        # Both fail. Report the failure of the likelier one.
        is_optional = self._wanted == model_arguments.OPTIONAL
        return model_arguments.NONE if is_optional else model_arguments.BOTH

    def _build(self, input_shape: tuple[int, ...], classes: int, wanted: str) -> nn.Module:
        has_arguments = wanted != model_arguments.NONE
        # The function may import other custom files when it is called.
        with importable_here():
            module = self._call((input_shape, classes) if has_arguments else (), wanted)
            self._check_tensors(module)
            self.remarks = keep_evaluation_mode(module)
            module.register_forward_hook(logits_of)
            self._check_forward(module, input_shape, classes, has_arguments)
        if has_arguments and (names := model_arguments.misread(self._function)):
            self.remarks += (
                f"model.factory is called with the input shape {input_shape} and the number of "
                f"outputs, {classes}, so the default of {' and '.join(names)} is not used. To use it, "
                "call your class in a function without parameters",
            )
        return module

    def _call(self, arguments: tuple[Any, ...], wanted: str) -> nn.Module:
        from torch import nn

        settings = () if self.settings is None else (self.settings,)
        try:
            module = self._function(*arguments, *settings)
        except (Exception, SystemExit) as error:
            given = f"with the arguments {' and '.join(map(str, arguments))}"
            failed = f"it failed when called {given if arguments else 'without arguments'}"
            hint = (
                "; it must take no arguments, or two: the shape of a sample and the number of "
                "outputs. Give it any others in a function, as in `lambda: Net(64)`"
            )
            is_misfit = wanted == model_arguments.NEITHER or (
                bool(arguments) and isinstance(error, TypeError) and is_of_session(self._factory)
            )
            raise self.refusal(f"{failed} ({error_text(error)}){hint * is_misfit}") from error
        is_module, found = isinstance(module, nn.Module), type(module).__name__
        self.require(is_module, f"it must return a torch.nn.Module, not {found}")
        return _without_opacus(module)

    def _check_tensors(self, module: nn.Module) -> None:
        import torch

        trained = any(parameter.requires_grad for parameter in module.parameters())
        self.require(trained, "its module must have a trainable parameter")
        for name, tensor in (*module.named_parameters(), *module.named_buffers()):
            is_float = tensor.is_floating_point() or isinstance(tensor, torch.nn.Parameter)
            self.require(
                tensor.dtype == torch.float32 or not is_float,
                f"parameters and floating-point buffers must be float32; {name} is {tensor.dtype}",
            )
            self.require(
                tensor.device.type == "cpu",
                f"parameters and buffers must be on the CPU; {name} is on {tensor.device}",
            )
            self.require(
                tensor.layout is torch.strided and not tensor.is_quantized,
                f"parameters and buffers must be dense, unquantized tensors; {name} is not",
            )

    def _check_forward(
        self, module: nn.Module, input_shape: tuple[int, ...], classes: int, was_told: bool
    ) -> None:
        """Check the shape of the outputs for two samples.

        The module is in evaluation mode, so that no running statistics change.

        - was_told: whether the function got the sizes of the data
        """
        import torch

        kind, shape = self._sample or (np.float32, (classes,))
        training, others = module.training, OtherBuffers(module)
        module.eval()
        # Without a pad token, some classifiers of transformers read only one text at a time.
        count = 1 if pad_tokens.is_network(module) else 2
        x = torch.from_numpy(np.zeros((count, *input_shape), kind))
        extras = {
            name: torch.full_like(x, name == MASK)
            for name, is_required in arguments_of(module).items()
            if name in self._extras or (name == MASK and is_required and kind == np.int64)
        }
        try:
            with torch.no_grad():
                out = module(x, **extras)
        except (Exception, SystemExit) as error:
            whose = "" if was_told else ", as in the data"
            allowed = f"its module must accept samples of shape {input_shape}{whose}"
            raise self.refusal(f"{allowed} ({error_text(error)}){self._hint}") from error
        module.train(training)
        others.restore()
        if shape is not None:
            found, wanted = shape_of(out), (count, *shape)
            samples = "one sample" if count == 1 else "two samples"
            allowed = f"its module must return the shape {wanted} for {samples}, not {found}"
            why = "" if was_told else f"; the data need {plural(classes, 'output')} for each sample"
            self.require(found == wanted, allowed + (self._shape_hint or why))

    def refusal(self, allowed: str) -> UsageError:
        """The exception to raise if the factory cannot be used.

        - allowed: what it must do instead
        """
        return UsageError("model.factory", self._factory, allowed)

    def require(self, holds: object, allowed: str) -> None:
        """Raise `refusal(allowed)` unless the condition holds."""
        if not holds:
            raise self.refusal(allowed)


def _without_opacus(module: nn.Module) -> nn.Module:
    """The network without the wrapper and the hooks of Opacus' GradSampleModule.

    They keep the gradients of samples for an optimizer of Opacus. A private run adds its own.
    """
    for part in [*module.modules()]:
        if unwrap := getattr(type(part), "to_standard_module", None):
            inner = unwrap(part)
            module = inner if part is module else module
    return module


def arguments_of(module: nn.Module) -> dict[str, bool]:
    """Those of `data.EXTRAS` that a network takes, and whether it requires them.

    `**kwargs` count if they can reach a network of transformers that takes them.
    """
    try:
        found = inspect.signature(module.forward).parameters
    except ValueError:  # a traced module has no signature
        return {}
    named = {name: found[name].default is found[name].empty for name in EXTRAS if name in found}
    inner = pad_tokens.network_in(module)
    is_open = any(one.kind is one.VAR_KEYWORD for one in found.values())
    if is_open and inner not in (None, module):
        return dict.fromkeys(arguments_of(inner), False) | named
    return named


def logits_of(module: nn.Module, inputs: object, output: object) -> object:
    """Forward hook: extract the logits from a Hugging Face output; leave any other output as is."""
    return getattr(output, "logits", output)


def shape_of(out: object) -> tuple[int, ...] | str:
    """The shape of a module's output; the name of its type if it is not a tensor."""
    import torch

    return tuple(out.shape) if isinstance(out, torch.Tensor) else type(out).__name__


def widths_of(model: Model, dataset: Dataset) -> tuple[int, ...] | None:
    """Widths of a perceptron's layers, the input first.

    None if the model cannot be trained in batches with others.
    """
    if model.hidden_widths is None:
        return None
    widths = (math.prod(dataset.input_shape), *model.hidden_widths, dataset.classes)
    return widths if min(widths[1:]) > 1 else None
