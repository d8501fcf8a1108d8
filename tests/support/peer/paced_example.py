"""Runs an example whose tiny model would be trained before a third peer has started.

    python paced_example.py EXAMPLE ARGUMENT ...

Steps take as long as those of a real model, and a smaller team waits for its third member.
"""

import runpy
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))  # tests/

from support.launch import wait_until
from support.peer.peers import DEADLINE_S

from healmpi import Peer

STEP_S = 0.25

step = Peer.step


def paced_step(peer, samples):
    time.sleep(STEP_S)
    wait_until(lambda: len(peer.members) == 3, 3 * DEADLINE_S, "the team is complete")
    step(peer, samples)


Peer.step = paced_step
sys.argv = sys.argv[1:]
runpy.run_path(sys.argv[0], run_name="__main__")
