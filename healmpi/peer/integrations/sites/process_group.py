"""Collectives on numpy arrays over the user's process group, and checks of a model's wrappers.

Each wait ends at the group's own timeout, or when a rank's process ends; torch raises then.
"""

import json
import time
from collections.abc import Iterable, Iterator
from typing import Any

import numpy as np
import torch
from torch import distributed, nn

from healmpi.peer.training.model.vector.local_shards import is_dtensor
from healmpi.settings import UsageError

PIECE_VALUES = 2**22
"""An array travels in pieces of at most so many values, since each may need a copy on a GPU."""

FREEING_S = 0.2
"""Enough for gloo's threads to get a core on a busy machine. Nothing tells when they are idle."""

WITH_GROUP = "process_group=torch.distributed.group.WORLD, or the group that trains the model"


class Ranks:
    """A process group. Arrays are flat, and lie in host memory. Raises UsageError.

    - model: its device carries the arrays, if the group cannot send from host memory
    - rank, count: this process's number in the group, and the size of the group
    - numbers: the global ranks of the group's members
    """

    def __init__(self, group: Any, model: Any = None):
        if not (distributed.is_available() and isinstance(group, distributed.ProcessGroup)):
            raise UsageError(
                "process_group",
                group,
                "expected a torch process group of which this rank is a member, such as "
                "torch.distributed.group.WORLD",
            )
        try:
            self.numbers = distributed.get_process_group_ranks(group)
        except KeyError:
            raise UsageError("process_group has been destroyed; expected one that works") from None
        self._group = group
        self.rank = group.rank()
        self.count = group.size()
        self._device = device_for(distributed.get_backend_config(group), _devices_of(model))

    def select_device(self) -> None:
        """Call this in a new thread before its collectives. It would use the first GPU."""
        torch.get_device_module(self._device.type).set_device(self._device)

    @property
    def is_first(self) -> bool:
        return self.rank == 0

    @property
    def store(self) -> Any:
        """The group's rendezvous store."""
        return self._group.get_group_store()

    def broadcast(self, array: np.ndarray, sender: int = 0) -> None:
        """Fill the array of each rank with the sender's."""
        for piece in _pieces(array):
            tensor = self._tensor_of(piece)
            distributed.broadcast(tensor, self.numbers[sender], self._group)
            if self.rank != sender:
                _store(tensor, piece)

    def broadcast_bytes(self, data: bytes, sender: int = 0) -> bytes:
        """Broadcast bytes of any length, and return the sender's."""
        length = np.array([len(data)], np.int64)
        self.broadcast(length, sender)
        if self.rank == sender:
            self.broadcast(np.frombuffer(data, np.uint8), sender)
            return data
        octets = np.empty(length[0], np.uint8)
        self.broadcast(octets, sender)
        return octets.tobytes()

    def exchange(self, value: Any) -> list[Any]:
        """All-gather a value through JSON."""
        data = json.dumps(value).encode()
        return [json.loads(self.broadcast_bytes(data, sender)) for sender in range(self.count)]

    def sum(self, array: np.ndarray) -> np.ndarray:
        tensor = torch.tensor(array, device=self._device)
        distributed.all_reduce(tensor, group=self._group)
        return tensor.cpu().numpy()

    def conclude(self) -> None:
        """Wait for all ranks. The process may end right after this.

        gloo's threads need the interpreter's lock to free the tensors of a collective, and abort
        the process if it ends while they wait for it. So this thread leaves the lock to them.
        """
        self.sum(np.zeros(1, np.float32))
        time.sleep(FREEING_S)

    def send(self, array: np.ndarray, receiver: int) -> None:
        for piece in _pieces(array):
            distributed.send(self._tensor_of(piece), self.numbers[receiver], self._group)

    def receive(self, length: int, sender: int) -> np.ndarray:
        """Receive `length` float32 values."""
        array = np.empty(length, np.float32)
        for piece in _pieces(array):
            tensor = self._tensor_of(piece)
            distributed.recv(tensor, self.numbers[sender], self._group)
            _store(tensor, piece)
        return array

    def _tensor_of(self, piece: np.ndarray) -> torch.Tensor:
        # torch warns of an array that is read-only.
        return torch.from_numpy(piece if piece.flags.writeable else piece.copy()).to(self._device)


def _pieces(array: np.ndarray) -> Iterator[np.ndarray]:
    return (array[start : start + PIECE_VALUES] for start in range(0, len(array), PIECE_VALUES))


def _store(tensor: torch.Tensor, piece: np.ndarray) -> None:
    if tensor.device.type != "cpu":  # otherwise they share their memory
        torch.from_numpy(piece).copy_(tensor)


def _devices_of(model: Any) -> list[torch.device]:
    parameters = model.parameters() if isinstance(model, nn.Module) else ()
    return [parameter.device for parameter in parameters]


def device_for(backends: str, of_model: Iterable[torch.device] = ()) -> torch.device:
    """Where a group needs its tensors. backends: such as "cpu:gloo,cuda:nccl"."""
    kinds = [pair.partition(":")[0] for pair in backends.split(",")]
    if "cpu" in kinds:
        return torch.device("cpu")
    for device in of_model:
        if device.type in kinds:
            return device
    # The parameters are offloaded to the host.
    return torch.device(kinds[0], torch.get_device_module(kinds[0]).current_device())


def default_group(model: nn.Module) -> Any:
    """The group of all ranks, or None if this process trains the model alone."""
    if not (distributed.is_available() and distributed.is_initialized()):
        return None
    is_alone = distributed.get_world_size() == 1 and not is_sharded(model)
    return None if is_alone else distributed.group.WORLD


def is_sharded(model: nn.Module) -> bool:
    """Whether a model has DTensor parameters, or FSDP layers, whose forward pass hides them."""
    has_dtensors = any(map(is_dtensor, model.parameters()))
    kinds = {kind.__name__ for layer in model.modules() for kind in type(layer).__mro__}
    return has_dtensors or "FSDPModule" in kinds


def ranks_of_replicas(model: nn.Module) -> set[int]:
    """The global ranks of each DistributedDataParallel in the model."""
    return {
        number
        for layer in model.modules()
        if isinstance(layer, nn.parallel.DistributedDataParallel)
        for number in distributed.get_process_group_ranks(layer.process_group)
    }


def check_alone(model: Any) -> None:
    """For a Peer without a process group: refuse a model that several ranks train."""
    if not isinstance(model, nn.Module):
        return
    if is_sharded(model):
        why = f"it is sharded; make the Peer on every rank, with {WITH_GROUP}"
        raise UsageError("model", type(model).__name__, why)
    if (count := len(ranks_of_replicas(model))) > 1:
        why = (
            f"it is one of {count} replicas of DistributedDataParallel, and an average would change "
            f"only this one; make the Peer on every rank, with {WITH_GROUP}"
        )
        raise UsageError("model", type(model).__name__, why)
