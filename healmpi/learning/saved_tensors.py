"""Converts the tensors and generators of torch in a rule's state to arrays, and back."""

from typing import Any

import numpy as np
import torch

TENSOR, BFLOAT16, GENERATOR = "tensor", "bfloat16 tensor", "torch generator"


def taken_apart(value: Any) -> tuple[str, np.ndarray] | None:
    """Return a name for the type of a value, and an array. That of a tensor shares its memory.

    Returns None for any other value, and for tensors that are more than an array on the CPU.
    """
    if type(value) is torch.Generator and value.device.type == "cpu":
        return GENERATOR, value.get_state().numpy()
    if type(value) is not torch.Tensor or value.grad is not None:
        return None
    try:
        if value.dtype == torch.bfloat16 and not value.requires_grad:
            return BFLOAT16, value.view(torch.int16).numpy()
        return TENSOR, value.numpy()
    except TypeError, RuntimeError:  # on a GPU, sparse, or part of a graph of autograd
        return None


def put_together(name: str, array: np.ndarray) -> torch.Tensor | torch.Generator:
    """The reverse of `taken_apart`. Raises ValueError or TypeError if the array does not fit."""
    tensor = torch.from_numpy(array)
    try:
        if name == GENERATOR:
            return torch.Generator().set_state(tensor.clone())
        return tensor.view(torch.bfloat16) if name == BFLOAT16 else tensor
    except RuntimeError as error:
        raise ValueError(f"a saved {name} is invalid: {error}") from None
