"""Runs a training script whose Peer is named `peer`, at the pace that a test sets.

    python paced_script.py BOARD PLACE SCRIPT ARGUMENTS...

After each step of its optimizer it writes to its place in the file BOARD, and sleeps.
"""

import os
import sys
import time
from pathlib import Path

import numpy as np
import torch
from torch.optim.optimizer import register_optimizer_step_post_hook

BOARD = np.dtype([(name, "i8") for name in ("pid", "steps", "is_hub", "members", "stop")])
"""Steps are global ones. The test sets `stop`, at which a script waits."""

STEP_S = 0.01


def main() -> None:
    _, board, place, *sys.argv = sys.argv
    mine, names = np.memmap(board, BOARD)[int(place)], {}
    mine["pid"] = os.getpid()

    def after_step(*_: object) -> None:
        mine["is_hub"], mine["members"] = names["peer"].is_hub, len(names["peer"].members)
        mine["steps"] = step = names["peer"].global_step + 1
        time.sleep(STEP_S)
        while step >= mine["stop"]:  # the test goes on, or kills this process
            mine["is_hub"], mine["members"] = names["peer"].is_hub, len(names["peer"].members)
            time.sleep(5 * STEP_S)

    torch.set_num_threads(1)
    register_optimizer_step_post_hook(after_step)
    exec(compile(Path(sys.argv[0]).read_text(), sys.argv[0], "exec"), names)


if __name__ == "__main__":
    main()
