"""Lets a custom network apply max pooling before ReLU, which then has a quarter of the work.

Both are monotonic, so outputs and gradients keep their bits.
"""

from torch import nn

_NEW_OUTPUT = (nn.Conv2d, nn.BatchNorm2d, nn.GroupNorm)
"""Layers whose output nothing else refers to, so that nobody sees if ReLU changes it in place."""


def reorder(network: nn.Module) -> None:
    """Change what each Sequential in a network calls. Its layers and their names stay."""
    for part in network.modules():
        if type(part).forward is not nn.Sequential.forward or "forward" in vars(part):
            continue
        given = list(part)  # type: ignore[call-overload]
        layers = list(given)
        for place in range(1, len(given) - 1):
            if _may_swap(*given[place - 1 : place + 2]):
                # Unlike ReLU, Threshold lets a later layer change its output in place.
                layers[place : place + 2] = given[place + 1], nn.Threshold(0.0, 0.0)
        if layers != given:
            part.forward = nn.Sequential(*layers).forward


def _may_swap(before: nn.Module, relu: nn.Module, pool: nn.Module) -> bool:
    if not (type(before) in _NEW_OUTPUT and type(relu) is nn.ReLU and type(pool) is nn.MaxPool2d):
        return False
    return not pool.return_indices and all(map(_is_unchanged, (before, relu, pool)))


def _is_unchanged(layer: nn.Module) -> bool:
    hooks = (
        layer._forward_pre_hooks,
        layer._forward_hooks,
        layer._backward_pre_hooks,
        layer._backward_hooks,
    )
    return not any(hooks) and "forward" not in vars(layer)
