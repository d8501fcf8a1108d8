"""Which tensors can be read and written as plain memory."""

import torch
from torch import nn


def is_dense(tensor: torch.Tensor) -> bool:
    return tensor.layout == torch.strided and not (tensor.is_quantized or tensor.is_meta)


def is_ordinary(value: object) -> bool:
    """Whether a value is a dense floating-point leaf tensor, with storage that may be written."""
    if type(value) not in (torch.Tensor, nn.Parameter):
        return False
    assert isinstance(value, torch.Tensor)
    is_dense = value.layout == torch.strided and not (value.is_meta or value.is_nested)
    is_real = value.is_floating_point() and value.is_leaf and not value.is_inference()
    return is_dense and is_real and torch._C._has_storage(value)
