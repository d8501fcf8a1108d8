"""A model that waits in the middle of a run, so that tests need not signal it in the right moment.

While the file `hold` in the working folder names a file that exists, training waits. A waiting
process creates `held-PID`, and `asked-PID` once a signal has asked it to stop.
"""

import contextlib
import os
import time
from pathlib import Path

import torch

from healmpi.machine import signals


def _is_held() -> bool:
    with contextlib.suppress(FileNotFoundError):
        return any(Path().glob(Path("hold").read_text()))
    return False


class Held(torch.nn.Linear):
    def forward(self, x):
        while _is_held():
            Path(f"{'asked' if signals.received() else 'held'}-{os.getpid()}").touch()
            time.sleep(0.05)
        return super().forward(x)


def make(shape, classes):
    return Held(shape[0], classes)
