"""Selects the CPU or GPU of a rank, and copies models to it.

Models are sent from host memory, even if the MPI library could send from GPU memory: they are
small, and the protocol code needs them on the host. GPUs and CPUs differ in the last bits, so
results are identical only among runs on the same kind of device.
"""

from __future__ import annotations

import os

import numpy as np
import torch

from healmpi.learning.learner_kinds import LearnerSettings

TF32 = "TORCH_ALLOW_TF32_CUBLAS_OVERRIDE"
"""The environment variable with which torch enables TF32.

If it is 1, matrix products use TF32, with a mantissa of 10 bits instead of 23.
"""


def take_gpu(local_rank: int) -> None:
    """Select this process's GPU: the ranks of a machine share its visible GPUs round-robin.

    - local_rank: index of the rank on this machine

    The selected GPU becomes torch's current device, so it is the one that is seeded and on which
    the MPI library allocates memory. Without a GPU the function does nothing.
    """
    if torch.cuda.is_available():
        torch.cuda.set_device(local_rank % torch.cuda.device_count())


def find(settings: LearnerSettings) -> torch.device:
    """The CPU or torch's current GPU, as configured. Raises UsageError if there is no GPU."""
    if settings.device == "cpu":
        return torch.device("cpu")
    if not torch.cuda.is_available():
        allowed = (
            f"torch {torch.__version__} finds no GPU "
            f"(CUDA_VISIBLE_DEVICES={os.environ.get('CUDA_VISIBLE_DEVICES', '')!r}); use 'cpu'"
        )
        raise settings.refusal("device", allowed)
    # Make runs on the same GPU bit-identical: cuDNN must not select algorithms by their speed.
    torch.backends.cudnn.deterministic, torch.backends.cudnn.benchmark = True, False
    # By default, torch allows TF32 for cuDNN's convolutions but not for matrix products. Here both
    # are allowed only if the variable is set.
    torch.backends.cudnn.allow_tf32 = os.environ.get(TF32) == "1"
    return torch.device("cuda", torch.cuda.current_device())


class Staging:
    """Copies models into and out of the vector that is trained.

    - vector: the vector, float32 [size]
    - apart: whether to copy through a second vector in host memory; a GPU needs it
    """

    def __init__(self, vector: torch.Tensor, apart: bool):
        self._vector = vector
        self._host = torch.empty(vector.shape, pin_memory=vector.is_cuda) if apart else vector
        self._array = self._host.numpy()

    def put(self, model: np.ndarray) -> None:
        """Copy a model into the vector. model: float32 [size]."""
        assert model.shape == self._array.shape, (
            f"the model must have the shape {self._array.shape}, not {model.shape}"
        )
        np.copyto(self._array, model, casting="no")
        if self._host is not self._vector:
            self._vector.copy_(self._host)

    def take(self) -> np.ndarray:
        """A read-only copy of the vector: float32 [size]."""
        if self._host is not self._vector:
            self._host.copy_(self._vector)
        copy = self._array.copy()
        copy.flags.writeable = False
        return copy
