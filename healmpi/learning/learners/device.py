"""Selects the CPU or GPU of a rank, and copies models to it.

Models are sent from host memory, even if the MPI library could send from GPU memory: the protocol
code checks, packs and averages them on the host. GPUs and CPUs differ in the last bits, so results
are identical only among runs on the same kind of device.
"""

import contextlib
import os
import weakref
from collections.abc import Sequence

import numpy as np
import torch
from torch.nn.attention import SDPBackend, sdpa_kernel

from healmpi.learning import torch_switches
from healmpi.learning.learners.options import LearnerSettings
from healmpi.machine.model_buffers import owns_memory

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
    # By default, torch allows TF32 for cuDNN's convolutions but not for matrix products. Here both
    # are allowed only if the variable is set.
    torch_switches.make_cudnn_repeatable(allow_tf32=os.environ.get(TF32) == "1")
    return torch.device("cuda", torch.cuda.current_device())


def repeatable(device: torch.device) -> contextlib.AbstractContextManager[object]:
    """Context manager for a forward and backward pass that give the same bits each time.

    The fused attention kernels of GPUs sum gradients in arbitrary order. The setting that turns them
    off would change the bits of a CPU as well, so it does not outlast the pass.
    """
    return sdpa_kernel(SDPBackend.MATH) if device.type == "cuda" else contextlib.nullcontext()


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


class Resident(Staging):
    """Keeps a copy of each model on the device, for as long as its array exists on the host.

    A model is recognized by the identity of its array, which must be read-only and own its memory.
    Other arrays could change, so they are copied each time.

    - most_bytes: limit for the copies; further models are not kept
    - uploads, downloads: number of models that were copied to the device, and from it
    """

    def __init__(self, vector: torch.Tensor, most_bytes: int):
        super().__init__(vector, vector.device.type != "cpu")
        self.uploads = self.downloads = 0
        self._most = most_bytes // (4 * len(vector))
        self._copies: dict[int, tuple[weakref.ref[np.ndarray], torch.Tensor]] = {}

    def __len__(self) -> int:
        """Number of models that are kept."""
        return len(self._copies)

    def put(self, model: np.ndarray) -> None:
        self._vector.copy_(self.tensors([model])[0])

    def tensors(self, models: Sequence[np.ndarray]) -> list[torch.Tensor]:
        """The models on the device, float32 [size] each. The caller must not change them."""
        found = {}
        for key, model in {id(model): model for model in models}.items():
            if key in self._copies:
                found[key] = self._copies[key][1]
                continue
            found[key] = torch.tensor(model, device=self._vector.device)
            self.uploads += 1
            if owns_memory(model) and not model.flags.writeable and len(self) < self._most:
                self._keep(model, found[key])
        return [found[id(model)] for model in models]

    def arrays(self, table: torch.Tensor) -> list[np.ndarray]:
        """Read-only copies of models on the host. table: float32 [models, size], on the device."""
        # Copy each row: a view would keep the whole table in memory.
        models = [row.copy() for row in table.cpu().numpy()]
        self.downloads += len(models)
        for model, row in zip(models, table, strict=True):
            model.flags.writeable = False
            if len(self) < self._most:
                self._keep(model, row.clone())
        return models

    def _keep(self, model: np.ndarray, copy: torch.Tensor) -> None:
        # The entry ends with the array, before another array can get its id.
        key, copies = id(model), self._copies
        copies[key] = weakref.ref(model, lambda _: copies.pop(key)), copy
