"""Networks that end in a softmax or a sigmoid, although the shipped losses expect logits.

Their probabilities are converted, so that loss and gradient are those of torch's NLLLoss of the
logarithm, or of its BCELoss. The network itself stays as it is. Where no conversion is clearly
right, the user is told.
"""

import re
from collections.abc import Callable
from typing import Any, NamedTuple

import torch
from torch import nn

from healmpi.learning.task import Task
from healmpi.learning.tasks.classification import Classification
from healmpi.learning.tasks.multi_label import MultiLabel
from healmpi.learning.tasks.next_token import NextToken

Conversion = Callable[[Any], Any]

SOFTMAX = "a softmax"
OTHER_SOFTMAX = "a softmax along another axis than that of the classes"
SIGMOID = "a sigmoid"
LOGARITHM = "the logarithm of a softmax or a sigmoid"

_LAST_OPERATIONS = {
    "Softmax": OTHER_SOFTMAX,
    "Sigmoid": SIGMOID,
    "Hardsigmoid": SIGMOID,
    "LogSoftmax": LOGARITHM,
    "LogSigmoid": LOGARITHM,
}
"""What a network ends in, by the name of its last operation in autograd."""

_KEEPS_RANGE = re.compile(
    "Alias|Amax|Cat|Clamp.*|Clone|Index|Max|Mean|Permute|Reshape.*|Select|Slice|Squeeze|Stack|T"
    "|ToCopy|Transpose|UnsafeView|Unsqueeze|View"
)
"""Operations after which probabilities are still probabilities."""

_ROUNDING = 1e-3
"""Largest distance from 1 of a sum of probabilities."""

_SMALLEST = torch.finfo(torch.float32).tiny
"""Stands for a probability that was rounded to 0, whose loss would be infinite."""


def _unchanged(outputs: Any) -> Any:
    return outputs


def _logarithm(probabilities: torch.Tensor) -> torch.Tensor:
    return probabilities.float().clamp(min=_SMALLEST).log()


def _log_odds(probabilities: torch.Tensor) -> torch.Tensor:
    return _logarithm(probabilities) - _logarithm(1 - probabilities)


class Logits(NamedTuple):
    """How the outputs of a network become logits. Some networks have a softmax in one mode only.

    - remark: a sentence for the user; '' if the network returns logits
    """

    in_training: Conversion = _unchanged
    in_evaluation: Conversion = _unchanged
    remark: str = ""

    @property
    def are_converted(self) -> bool:
        """Whether the network returns probabilities in any mode."""
        return not (self.in_training is self.in_evaluation is _unchanged)


def expects_logits(task: Task) -> bool:
    """Whether the outputs of a network reach a shipped cross entropy as they are."""
    losses = Classification.loss, MultiLabel.loss, NextToken.loss
    return type(task).loss in losses and type(task).predictions is Task.predictions


def logits_for(task: Task, module: nn.Module, x: torch.Tensor) -> Logits:
    """Find out what a network returns.

    - task: one that `expects_logits`
    - module: a new network, which is used for nothing else
    - x: a batch of inputs
    """
    in_training, training_remark = _conversion(task, _ending(module.train()(x.clone())))
    module.eval()
    try:
        outputs = module(x.clone())
    except RuntimeError:  # evaluation is only required to work without autograd
        with torch.no_grad():
            outputs = module(x.clone())
    in_evaluation, evaluation_remark = _conversion(task, _ending(outputs))
    return Logits(in_training, in_evaluation, training_remark or evaluation_remark)


def _ending(outputs: torch.Tensor) -> str:
    """What the network with these outputs ends in; '' for logits."""
    ending = _last_operation(outputs.grad_fn)
    # The values also reveal a softmax that is written out, or averaged over an ensemble.
    values = outputs.detach()
    adds_up = bool((values >= 0).all() and ((values.sum(-1) - 1).abs() < _ROUNDING).all())
    return SOFTMAX if adds_up and ending != SIGMOID and values.shape[-1] > 1 else ending


def _last_operation(node: Any) -> str:
    """The entry of _LAST_OPERATIONS that all values of a node of autograd come from; else ''."""
    if node is None:
        return ""
    name = node.name().partition("Backward")[0]
    if not _KEEPS_RANGE.fullmatch(name):
        return _LAST_OPERATIONS.get(name, "")
    endings = {_last_operation(source) for source, _ in node.next_functions}
    return endings.pop() if len(endings) == 1 else ""


def _conversion(task: Task, ending: str) -> tuple[Conversion, str]:
    """What makes logits of the outputs of a network with this ending, and a remark."""
    is_binary = type(task).loss is MultiLabel.loss
    # The cross entropy of log_softmax is that of its logits.
    if not ending or (ending == LOGARITHM and not is_binary):
        return _unchanged, ""
    # A custom `measure` is written for what the network returns.
    is_shipped = type(task).measure in (
        Classification.measure,
        MultiLabel.measure,
        NextToken.measure,
    )
    if is_shipped and (ending == SOFTMAX or (is_binary and ending != LOGARITHM)):
        remark = f"the model ends in {ending}, so the loss takes its outputs as probabilities"
        return _log_odds if is_binary else _logarithm, remark
    return _unchanged, (
        f"the model ends in {ending}, but the task takes its outputs as logits, so training and "
        "scores can mislead; remove this last step, or define the loss in a task"
    )
