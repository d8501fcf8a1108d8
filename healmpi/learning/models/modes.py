"""Keeps the parts of a custom network in evaluation mode that its factory has put there.

A frozen backbone then updates no running statistics and drops nothing out. Evaluation mode does not
always say what the user wants, since `from_pretrained` returns whole networks in it. So a part with
trainable parameters is trained in training mode.
"""

from __future__ import annotations

import functools
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from torch import nn


def keep_evaluation_mode(network: nn.Module) -> tuple[str, ...]:
    """Let the frozen parts that are now in evaluation mode stay there, even after `train()`.

    Returns a sentence for the user if a frozen part does not stay there.
    """
    parts = list(_evaluating(network)) if network.training else [(network, False)]
    kept = {one for part, stays in parts if stays for one in part.modules() if not one.training}
    names = {one: name for name, one in network.named_modules()}
    if kept:
        hook = functools.partial(_evaluate, [name for one, name in names.items() if one in kept])
        network.register_forward_pre_hook(hook)
    for part, stays in parts:
        lost = None if stays else next(filter(_is_frozen_in_evaluation, part.modules()), None)
        if lost is not None:
            return (
                f"{names[lost]} is frozen, but does not stay in evaluation mode: it belongs to "
                f"{names[part] or 'a network'}, which has trainable parameters and is in that mode "
                "as a whole, as after from_pretrained. To keep it there, let model.factory call "
                "train() on the network, then eval() on the frozen part",
            )
    return ()


def keeps_parts(network: nn.Module) -> bool:
    """Whether `keep_evaluation_mode` has found parts of this network to keep."""
    hooks = network._forward_pre_hooks.values()
    return any(getattr(hook, "func", None) is _evaluate for hook in hooks)


def _evaluating(parent: nn.Module) -> Iterator[tuple[nn.Module, bool]]:
    """The largest parts in evaluation mode below one in training mode, and whether each stays."""
    parts = [part for part in parent.children() if not part.training]
    learning = [part for part in parts if _is_trained(part) and not _has_statistics(part)]
    for part in parts:
        # A lone dropout or normalization is meant to stay, but not one among the layers of a
        # network that was loaded in evaluation mode and taken apart.
        yield part, _is_frozen(part) or not learning
    for part in parent.children():
        if part.training:
            yield from _evaluating(part)


def _is_trained(part: nn.Module) -> bool:
    return any(one.requires_grad for one in part.parameters())


def _is_frozen(part: nn.Module) -> bool:
    return any(True for _ in part.parameters()) and not _is_trained(part)


def _has_statistics(layer: nn.Module) -> bool:
    return bool(getattr(layer, "track_running_stats", False))


def _is_frozen_in_evaluation(part: nn.Module) -> bool:
    """Whether a part is frozen, and has a layer whose mode matters in evaluation mode."""
    return _is_frozen(part) and any(
        not one.training and (_has_statistics(one) or "Drop" in type(one).__name__)
        for one in part.modules()
    )


def _evaluate(names: Sequence[str], network: nn.Module, inputs: object) -> None:
    """Forward pre-hook: put these submodules into evaluation mode."""
    for name in names:
        part = network.get_submodule(name)
        if part.training:
            part.training = False
