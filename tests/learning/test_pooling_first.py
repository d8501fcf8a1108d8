"""A custom network may pool before ReLU, with the same bits."""

import copy

import pytest
import torch
from torch import nn

from healmpi.learning import pooling_first


def outputs_and_gradients(network, memory_format):
    torch.manual_seed(1)
    # Rounded pixels and weights give ties, and values that are exactly 0.
    x = torch.randn(4, 2, 9, 9).round().clone(memory_format=memory_format)
    outputs = network(x)
    outputs.backward(torch.randn(outputs.shape))
    tensors = [outputs.detach(), *(parameter.grad for parameter in network.parameters())]
    return [tensor.contiguous().numpy().tobytes() for tensor in tensors]


def convolution():
    layer = nn.Conv2d(2, 3, 3, bias=False)
    layer.weight.data = (5 * layer.weight.data).round()
    return layer


def pooled_values(network):
    """The input of the network's max pooling."""
    seen = []
    pool = next(part for part in network.modules() if isinstance(part, nn.MaxPool2d))
    pool.register_forward_pre_hook(lambda pool, inputs: seen.append(inputs[0]))
    network(torch.randn(4, 2, 9, 9))
    return seen[0]


LAYERS = {
    "plain": lambda: [nn.ReLU(), nn.MaxPool2d(2)],
    "overlapping": lambda: [nn.BatchNorm2d(3), nn.ReLU(True), nn.MaxPool2d(3, 2, padding=1)],
    "changed in place later": lambda: [nn.ReLU(), nn.MaxPool2d(2), nn.Dropout(0.5, inplace=True)],
}


@pytest.mark.parametrize("memory_format", [torch.contiguous_format, torch.channels_last])
@pytest.mark.parametrize("layers", LAYERS.values(), ids=LAYERS)
def test_pooling_comes_first_and_all_bits_and_names_stay(layers, memory_format):
    given = nn.Sequential(nn.Sequential(convolution(), *layers()), nn.Flatten())
    network = copy.deepcopy(given)
    pooling_first.reorder(network)
    expected = outputs_and_gradients(given, memory_format)
    assert outputs_and_gradients(network, memory_format) == expected
    assert repr(network) == repr(given)
    assert pooled_values(network).min() < 0


def test_a_relu_with_a_hook_stays_in_its_place():
    network = nn.Sequential(convolution(), nn.ReLU(), nn.MaxPool2d(2))
    network[1].register_forward_hook(lambda relu, inputs, outputs: outputs + 1)
    pooling_first.reorder(network)
    assert pooled_values(network).min() == 1


def test_a_relu_that_changes_the_input_of_its_sequential_still_does():
    network = nn.Sequential(nn.Identity(), nn.ReLU(inplace=True), nn.MaxPool2d(2))
    pooling_first.reorder(network)
    x = -torch.ones(1, 1, 2, 2)
    network(x)
    assert x.max() == 0
