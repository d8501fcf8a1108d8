"""Convolutions with pooling equal torch's, and gradients written by hand equal autograd's."""

from __future__ import annotations

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from torch import nn
from torch.nn.functional import avg_pool2d, conv2d, cross_entropy, max_pool2d

from healmpi.learning.convolutions import AveragePooled, MaxPooled, Pooled, PooledConv2d
from healmpi.learning.models.flat import FlatModel
from healmpi.learning.models.lenet5 import Lenet5

SIZES = st.integers(3, 8)


@pytest.mark.parametrize("kind", [MaxPooled, AveragePooled])
@given(
    seed=st.integers(0, 2**31), samples=st.integers(1, 33), inside=st.integers(1, 6), channels=st.integers(1, 9), height=SIZES, width=SIZES,
    side=st.sampled_from([1, 3, 5]), margin=st.integers(0, 2), first=st.booleans(),
)  # fmt: skip
def test_a_convolution_equals_that_of_torch(
    kind, seed, samples, inside, channels, height, width, side, margin, first
):
    torch.manual_seed(seed)
    module, x = (
        nn.Conv2d(inside, channels, side, padding=margin),
        torch.randn(samples, inside, 2 * height, 2 * width).round(),
    )
    # The black background of an image, where all four pooled values are equal.
    x[:, :, : height + 1] = 0
    for parameter in module.parameters():
        # The layer must overwrite existing gradients.
        parameter.grad = torch.full_like(parameter, torch.nan)
    pooled = max_pool2d if kind is MaxPooled else avg_pool2d
    theirs = pooled(module(x.requires_grad_()), 2).relu()
    gradient = torch.randn(theirs.shape)
    of_x, *of_parameters = torch.autograd.grad(theirs, [x, *module.parameters()], gradient)

    layer: Pooled = kind(module, first)
    with torch.inference_mode():
        out, kept = layer.forward(x.permute(1, 2, 3, 0).contiguous())
        below = layer.back(gradient.permute(1, 2, 3, 0).contiguous(), out, kept)
    torch.testing.assert_close(out.permute(3, 0, 1, 2), theirs.detach(), atol=1e-5, rtol=1e-4)
    for own, other in zip([one.grad for one in module.parameters()], of_parameters, strict=True):
        torch.testing.assert_close(own, other, atol=1e-3, rtol=1e-3)
    if not first:
        torch.testing.assert_close(below.permute(3, 0, 1, 2), of_x, atol=1e-4, rtol=1e-3)


@pytest.mark.parametrize("pooling", ["max", "average"])
@pytest.mark.parametrize("samples", [1, 26, 32])
def test_lenet5s_gradient_equals_that_of_autograd(samples, pooling):
    torch.manual_seed(1)
    network = Lenet5(Lenet5.Settings(pooling=pooling)).build((1, 28, 28), 10)
    flat, x, labels = (
        FlatModel(network),
        torch.randn(samples, 1, 28, 28),
        torch.randint(10, (samples,)),
    )
    loss = cross_entropy(network(x), labels)
    loss.backward()
    expected = flat.gradient.clone()
    torch.testing.assert_close(network.backward(x, labels), loss.detach())
    torch.testing.assert_close(flat.gradient, expected, atol=1e-6, rtol=1e-3)
    with torch.no_grad():
        found = network(x)
    torch.testing.assert_close(found, network(x).detach(), atol=1e-5, rtol=1e-4)


def test_an_average_merged_into_the_convolution_equals_one_applied_after_it():
    torch.manual_seed(1)
    merged, x = PooledConv2d(2, 3, 5, padding=2), torch.randn(4, 2, 12, 12)
    torch.testing.assert_close(
        merged(x),
        avg_pool2d(conv2d(x, merged.weight, merged.bias, padding=2), 2),
        atol=1e-5,
        rtol=1e-4,
    )
