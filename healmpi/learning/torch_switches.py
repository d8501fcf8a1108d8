"""The switches of torch that apply to a whole process, and that change bits or are set by a run."""

import contextlib
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

import torch


def _attribute(owner: Any, name: str) -> tuple[Callable[[], Any], Callable[[Any], Any]]:
    return partial(getattr, owner, name), partial(setattr, owner, name)


def _flushes_denormals() -> bool:
    return not (torch.tensor(1e-30, dtype=torch.float32, device="cpu") * 1e-10).item()


SWITCHES: dict[str, tuple[Callable[[], Any], Callable[[Any], Any]]] = {
    "threads": (torch.get_num_threads, torch.set_num_threads),
    "dtype": (torch.get_default_dtype, torch.set_default_dtype),
    "denormals": (_flushes_denormals, torch.set_flush_denormal),
    "matmul": (torch.get_float32_matmul_precision, torch.set_float32_matmul_precision),
    "deterministic": (torch.get_deterministic_debug_mode, torch.set_deterministic_debug_mode),
    "anomalies": (torch.is_anomaly_enabled, torch.set_anomaly_enabled),
    "mkldnn": _attribute(torch.backends.mkldnn, "enabled"),
    "cudnn": _attribute(torch.backends.cudnn, "enabled"),
    "cudnn deterministic": _attribute(torch.backends.cudnn, "deterministic"),
    "cudnn benchmark": _attribute(torch.backends.cudnn, "benchmark"),
    "cudnn tf32": _attribute(torch.backends.cudnn, "allow_tf32"),
}
"""How to read and set each switch."""

DEFAULTS = {
    "dtype": torch.float32,
    "denormals": False,
    "matmul": "highest",
    "deterministic": 0,
    "anomalies": False,
    "mkldnn": True,
    "cudnn": True,
}
"""The values in a new process, of the switches that a run does not set itself."""


def read() -> dict[str, Any]:
    """The values of the switches."""
    found = {}
    for name, (get, _) in SWITCHES.items():
        # torch cannot tell a precision after its older and newer ways to set it were mixed.
        with contextlib.suppress(RuntimeError):
            found[name] = get()
    return found


def write(values: Mapping[str, Any]) -> None:
    """Set the switches that have another value now."""
    for name, now in read().items():
        if values.get(name, now) != now:
            SWITCHES[name][1](values[name])


BEFORE_ANY_RUN = read()
"""What to go back to in a process in which a run was the first to import torch."""


def make_cudnn_repeatable(allow_tf32: bool) -> None:
    """For the same bits in each run, cuDNN must not select algorithms by their speed."""
    write({"cudnn deterministic": True, "cudnn benchmark": False, "cudnn tf32": allow_tf32})


@contextlib.contextmanager
def as_in_new_process() -> Iterator[None]:
    """Context manager: undo the caller's switches and modes, such as `no_grad` and `autocast`."""
    with contextlib.ExitStack() as undo:
        undo.callback(write, read())
        write(DEFAULTS)
        undo.enter_context(torch.inference_mode(False))
        undo.enter_context(torch.enable_grad())
        for device in ("cpu", "cuda"):
            if torch.is_autocast_enabled(device):
                undo.enter_context(torch.autocast(device, enabled=False))
        if torch.empty(0).device.type != "cpu":
            undo.enter_context(torch.device("cpu"))
        if torch.cuda.is_initialized():
            undo.callback(torch.cuda.set_device, torch.cuda.current_device())
            undo.callback(torch.cuda.set_rng_state_all, torch.cuda.get_rng_state_all())
        yield
