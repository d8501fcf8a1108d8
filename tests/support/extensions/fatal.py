"""A model that kills its process, so that tests need not kill a run in the right moment.

If the file `armed` lies beside this one, a process is killed when it trains after the file that
`armed` names exists.
"""

import os
import signal
from pathlib import Path

import torch

ARMED = Path(__file__).with_name("armed")


class Fatal(torch.nn.Linear):
    def forward(self, x):
        if ARMED.exists() and Path(ARMED.read_text()).exists():
            os.kill(os.getpid(), signal.SIGKILL)
        return super().forward(x)


def make(shape, classes):
    return Fatal(shape[0], classes)
