"""Runs small training scripts one after the other, each in a folder of its own.

    python run.py trainer.folds own_loop.gan ...

A name is that of a function in a module `with_*.py`. Only with_own_loop.py knows of healmpi.
"""

import contextlib
import importlib
import random
import sys
from pathlib import Path

import numpy as np
import torch
import witness

if __name__ == "__main__":
    torch.set_num_threads(1)
    for seed in random.seed, np.random.seed, torch.manual_seed:
        seed(0)
    for name in sys.argv[1:]:
        library, script = name.split(".")
        Path(name).mkdir(exist_ok=True)
        with contextlib.chdir(name):
            getattr(importlib.import_module(f"with_{library}"), script)()
    witness.await_kill()
