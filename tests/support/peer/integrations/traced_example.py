"""Runs an example, and notes a digest of the model after each step of its Peer, and at the end.

    python traced_example.py NAME EXAMPLE ARGUMENT ...

Each rank writes NAME-RANK.json. No step is made before two sites have their Peer.
"""

import hashlib
import json
import os
import runpy
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3]))  # tests/

import torch
from support.launch import wait_until
from support.peer.peers import DEADLINE_S

from healmpi import Peer

NAME = sys.argv[1]
make = Peer.__init__
models = []
trace = []


def making(peer, model, **arguments):
    make(peer, model, **arguments | {"linger": DEADLINE_S, "timeout": 3 * DEADLINE_S})
    models.append(model)
    note(peer)
    Path(f"joined-{NAME}").touch()
    wait_until(lambda: len([*Path().glob("joined-*")]) == 2, 3 * DEADLINE_S, "both have joined")


def noting(method):
    def call(peer, *arguments, **named):
        method(peer, *arguments, **named)
        note(peer)

    return call


def note(peer):
    values = b"".join(tensor.detach().numpy().tobytes() for tensor in models[0].parameters())
    trace.append([hashlib.sha256(values).hexdigest(), peer.round])


torch.set_num_threads(1)
Peer.__init__ = making
Peer.step = noting(Peer.step)
Peer.close = noting(Peer.close)
sys.argv = sys.argv[2:]
runpy.run_path(sys.argv[0], run_name="__main__")
Path(f"{NAME}-{os.environ.get('RANK', 0)}.json").write_text(json.dumps(trace))
