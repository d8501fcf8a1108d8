"""Writes the gradients of a large perceptron directly to their places.

Autograd makes a temporary matrix for each layer, and adds it to a gradient that must first be
zeroed. With small batches, that takes longer than the products themselves.
"""

import torch
from torch import nn

LEAST_PARAMETERS = 2**23
"""Smaller networks gain little."""


def backward(network: nn.Module, x: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    """Compute the gradient of the mean cross entropy. Returns the loss.

    network: a sequence of layers, of which only the linear ones have parameters
    """
    linear = []
    outputs = []
    for layer in network.children():
        inputs = x.detach()
        x = layer(x)
        if isinstance(layer, nn.Linear):
            linear.append((layer, inputs))
            outputs.append(x)
    loss = nn.functional.cross_entropy(x, labels)
    gradients = torch.autograd.grad(loss, outputs)
    for (layer, inputs), gradient in zip(linear, gradients, strict=True):
        torch.mm(gradient.T, inputs, out=layer.weight.grad)
        torch.sum(gradient, dim=0, out=layer.bias.grad)
    return loss.detach()
