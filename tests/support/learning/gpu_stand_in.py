"""A stand-in for one GPU, which raises errors where CUDA does: if tensors of two devices meet.

    with gpu_stand_in.active(): ...
    python tests/support/learning/gpu_stand_in.py run --set learner.device=cuda ...

All tensors are in host memory and the CPU's kernels compute them. A flag on its storage says that a
tensor counts as being on the GPU, so views share it. Random numbers for such tensors come from
a generator of their own. The stand-in shows nothing about CUDA's kernels, speed or memory, and it
does not look into the backward pass.

Work that a test puts into `stream` runs in the background, as with CUDA. Only `synchronize` and what
moves values between the devices wait for it.
"""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Iterator

import pytest
import torch
from torch._C import _functorch
from torch.overrides import TorchFunctionMode

CUDA = torch.device("cuda", 0)

ANSWERS = {"device": CUDA, "is_cuda": True, "is_cpu": False}
"""The attributes in which a tensor on the GPU differs."""

UNCHECKED = {"copy_", "_has_compatible_shallow_copy_type", "_parse_to", "device"}
"""Functions that take tensors of any devices, and create none."""

FIRST_DECIDES = {"expand_as", "reshape_as", "view_as", "__deepcopy__"}
"""Functions that use at most the shapes of their other arguments."""

INDEXING = {"__getitem__", "__setitem__", "index_put_"}
"""A tensor on the GPU takes indices from the host, but not the other way round."""

DRAWING = ("rand", "dropout", "bernoulli", "normal", "uniform", "multinomial", "attention", "rrelu")
"""Parts of the names of functions that may draw random numbers."""

READING = {"item", "tolist", "equal", "__bool__", "__float__", "__int__"}


class Stream:
    """waited_ns: how much work the waits have found in it. That is a clock without noise."""

    def __init__(self) -> None:
        self._idle_at = 0.0
        self._queued_ns = 0
        self.waited_ns = 0

    def enqueue(self, seconds: float) -> None:
        self._idle_at = max(self._idle_at, time.monotonic()) + seconds
        self._queued_ns += round(1e9 * seconds)

    def is_capturing(self) -> bool:
        return False

    def synchronize(self, *device) -> None:
        if self._queued_ns:
            time.sleep(max(0, self._idle_at - time.monotonic()))
            self.waited_ns += self._queued_ns
            self._queued_ns = 0


stream = Stream()


def _storage(tensor: torch.Tensor) -> torch.UntypedStorage | None:
    while _functorch.is_functorch_wrapped_tensor(tensor):  # inside vmap or grad
        tensor = _functorch.get_unwrapped(tensor)
    return tensor.untyped_storage() if torch._C._has_storage(tensor) else None


def _is_there(tensor: torch.Tensor) -> bool:
    return hasattr(_storage(tensor), "is_on_stand_in")


def _tensors(value: object) -> list[torch.Tensor]:
    if isinstance(value, torch.Tensor):
        return [value]
    parts = value.values() if isinstance(value, dict) else value
    is_nested = isinstance(value, dict | list | tuple)
    return [one for part in parts for one in _tensors(part)] if is_nested else []


def _put_there(value):
    """Flag all tensors in a value, and return it."""
    for tensor in _tensors(value):
        if (storage := _storage(tensor)) is not None:
            storage.is_on_stand_in = True
    return value


def _transfer(tensor: torch.Tensor, there: bool, dtype=None, copy: bool = False) -> torch.Tensor:
    """The tensor on the GPU or on the host. It is a copy if the device changes."""
    if there != _is_there(tensor):
        stream.synchronize()
    result = tensor.to(dtype or tensor.dtype, copy=copy or there != _is_there(tensor))
    return _put_there(result) if there else result


def _mixed(name: str) -> RuntimeError:
    return RuntimeError(f"Expected all tensors to be on the same device, cuda:0 or cpu, in {name}")


def _check_devices(name: str, args: tuple, tensors: list[torch.Tensor]) -> None:
    """Raise an error if CUDA would reject this call, which has a tensor on the GPU."""
    if name in ("numpy", "__array__"):
        raise TypeError("can't convert cuda:0 device type tensor to numpy")
    if name in INDEXING and _is_there(args[0]):
        return
    in_place = name in ("__iadd__", "__isub__", "__imul__", "__itruediv__") or (
        name.endswith("_") and not name.endswith("__")
    )
    takes_numbers = name not in ("cat", "stack") and not name.startswith("_fused")
    for tensor in tensors:
        # A tensor without dimensions may stay on the host if it is only read, as a number.
        is_number = takes_numbers and not tensor.dim() and not (in_place and tensor is tensors[0])
        if not (is_number or _is_there(tensor)):
            raise _mixed(name)


class _Gpu(TorchFunctionMode):
    """Sees each call of torch in this thread, but not the calls that it makes itself."""

    def __init__(self) -> None:
        super().__init__()
        self.generator = torch.Generator()
        self.generator.seed()  # code that forgets to seed the GPU must give other bits each time

    def __torch_function__(self, func, types, args=(), kwargs=None):
        name, kwargs = getattr(func, "__name__", ""), dict(kwargs or {})
        if name in ("__get__", "__set__"):
            return self._attribute(func, getattr(func.__self__, "__name__", ""), *args)
        crosses = name == "copy_" and _is_there(args[0]) != _has_one_there(args[1])
        if crosses or (name in READING and _is_there(args[0])):
            stream.synchronize()
        if name in UNCHECKED:
            return func(*args, **kwargs)
        if name in ("cpu", "cuda"):
            return _transfer(args[0], name == "cuda")
        if name in ("to", "type_as"):
            return self._to(*args, **kwargs)
        kwargs.pop("pin_memory", None)
        if kwargs.get("device") is not None:
            there = torch.device(kwargs["device"]).type == "cuda"
            kwargs |= {"device": "cpu"} if there else {}
            if name in ("as_tensor", "asarray"):  # these would share the memory of their argument
                return _transfer(func(*args, **kwargs), there)
        elif name in FIRST_DECIDES or (name == "__setitem__" and not _has_one_there(args[1])):
            there = _is_there(args[0])
        elif there := _has_one_there((args, kwargs)):
            _check_devices(name, args, _tensors((args, kwargs)))
        if not there:
            return func(*args, **kwargs)
        with self._own_generator() if any(map(name.count, DRAWING)) else contextlib.nullcontext():
            return _put_there(func(*args, **kwargs))

    def _attribute(self, access, name: str, tensor: torch.Tensor, *value):
        """Get an attribute of a tensor, or set it to a value."""
        if name in ANSWERS and _is_there(tensor):
            return ANSWERS[name]
        if name == "grad" and any(_is_there(one) != _is_there(tensor) for one in _tensors(value)):
            raise _mixed("the assignment of a gradient")
        found = access(tensor, *value)
        # Autograd creates gradients unseen.
        return _put_there(found) if name == "grad" and _is_there(tensor) else found

    def _to(self, tensor: torch.Tensor, *args, copy: bool = False, **kwargs) -> torch.Tensor:
        if args and isinstance(args[0], torch.Tensor):
            return _transfer(tensor, _is_there(args[0]), args[0].dtype, copy)
        device, dtype, *_ = torch._C._nn._parse_to(*args, **kwargs)
        if device is not None and device.type == "meta":
            return tensor.to(*args, **kwargs)
        there = _is_there(tensor) if device is None else device.type == "cuda"
        return _transfer(tensor, there, dtype, copy)

    @contextlib.contextmanager
    def _own_generator(self) -> Iterator[None]:
        with torch.random.fork_rng(devices=[]):
            torch.set_rng_state(self.generator.get_state())
            yield
            self.generator.set_state(torch.get_rng_state())


def _has_one_there(value: object) -> bool:
    return any(map(_is_there, _tensors(value)))


@contextlib.contextmanager
def active() -> Iterator[None]:
    """Context manager: torch has one GPU. Afterwards torch is as it was."""
    gpu, autocast = _Gpu(), torch.autocast.__init__
    answers = {
        "is_available": True,
        "device_count": 1,
        "current_device": 0,
        "current_stream": stream,
        "get_device_name": "stand-in",
        "get_device_capability": (8, 0),
        "is_current_stream_capturing": False,
        "max_memory_allocated": 0,
        "memory_reserved": 0,
        "mem_get_info": (2**34, 2**34),
        **dict.fromkeys(("set_device", "reset_peak_memory_stats")),
    }
    with pytest.MonkeyPatch.context() as patch:
        for name, answer in answers.items():
            patch.setattr(torch.cuda, name, lambda *device, answer=answer: answer)
        patch.setattr(torch.cuda, "synchronize", stream.synchronize)
        patch.setattr(torch.accelerator, "current_stream", lambda *device: stream)
        for name in ("manual_seed", "manual_seed_all"):
            patch.setattr(torch.cuda, name, gpu.generator.manual_seed)
        for name in ("allow_tf32", "benchmark", "deterministic"):  # healmpi sets them for a GPU
            patch.setattr(torch.backends.cudnn, name, getattr(torch.backends.cudnn, name))

        def on_the_cpu(self, device_type, *args, **kwargs):
            autocast(self, "cpu", *args, **kwargs)

        patch.setattr(torch.autocast, "__init__", on_the_cpu)
        with gpu:
            yield


if __name__ == "__main__":
    from healmpi.cli.dispatch import main

    with active():
        sys.exit(main())
