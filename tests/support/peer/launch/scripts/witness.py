"""Writes down what a script does, in record.jsonl. It knows nothing of healmpi.

A test can also disturb the script, through JSON in the variable WITNESS. A *moment* is the name of a
training and a count of its steps in this process. If it makes fewer, the moment follows its end.

- kill: the moment of a SIGKILL, which comes `kill_delay_s` later while the script goes on
- pauses: moments, each with the seconds for which the script sleeps there
- partner, meetings: another machine's record, and moments at which the script waits until that
  machine too has made a step of this training, with the same trained tensors
"""

import contextlib
import hashlib
import json
import os
import pickle
import random
import signal
import threading
import time
from pathlib import Path

import numpy as np
import torch

RECORD = Path("record.jsonl").absolute()
PLAN = json.loads(os.environ.get("WITNESS", "{}"))
DEADLINE_S = 280

_training = {}
_killer = threading.Timer(PLAN.get("kill_delay_s", 0), os.kill, [os.getpid(), signal.SIGKILL])


@contextlib.contextmanager
def training(name, model):
    """Afterwards it saves the model in NAME.pt."""
    _training.update(name=f"{Path.cwd().name}/{name}", model=model, steps=0)
    _write("given", weights=_digests(model.named_parameters()))
    yield
    torch.save(model.state_dict(), f"{name}.pt")
    generators = random.getstate(), np.random.get_state(), torch.get_rng_state().tolist()
    _write(
        "result",
        weights=_digests(model.state_dict().items()),
        generators=[_digest(pickle.dumps(state)) for state in generators],
    )
    _kill_if(lambda steps: steps >= _training["steps"])


def step(optimizers, batch):
    """Call it once for each step, before the optimizers make it."""
    moment = [_training["name"], _training["steps"]]
    is_meeting = moment in PLAN.get("meetings", [])
    if is_meeting:
        await_kill()  # the partner must not rely on a process that is about to die
    parameters = dict(_training["model"].named_parameters())
    trained = [name for name, tensor in parameters.items() if tensor.requires_grad]
    _write(
        "step",
        rates=[group["lr"] for optimizer in optimizers for group in optimizer.param_groups],
        trained=trained,
        weights=_digests(parameters.items()),
        batch=_digest(batch.numpy()),
        generator=_digest(torch.get_rng_state().numpy()),
    )
    if is_meeting:
        _await_partner(trained)
    time.sleep(sum(seconds for at, seconds in PLAN.get("pauses", []) if at == moment))
    _kill_if(lambda steps: steps == _training["steps"])
    _training["steps"] += 1


def note(what, value):
    """what: such as "draw", which all machines must have alike, or "fact", which all runs must."""
    _write(what, value=value, training=Path.cwd().name)


def await_kill():
    if _killer.ident:
        _killer.join()


def rows_in(record):
    lines = record.read_text().split("\n")[:-1] if record.exists() else []
    return [*map(json.loads, lines)]


def _write(kind, **fields):
    with RECORD.open("a") as file:
        file.write(json.dumps({"kind": kind, "training": _training.get("name"), **fields}) + "\n")


def _digest(data):
    return hashlib.sha256(data if isinstance(data, bytes) else data.tobytes()).hexdigest()[:12]


def _digests(tensors):
    return {name: _digest(tensor.detach().numpy()) for name, tensor in tensors}


def _kill_if(is_due):
    name, steps = PLAN.get("kill", [None, 0])
    if name == _training["name"] and is_due(steps) and not _killer.ident:
        _killer.start()
        if not _killer.interval:
            _killer.join()


def _await_partner(trained):
    deadline = time.monotonic() + DEADLINE_S
    while not any(
        row["training"] == _training["name"] and row.get("trained") == trained
        for row in rows_in(Path(PLAN["partner"]))
    ):
        assert time.monotonic() < deadline, f"the partner has made no step of {_training['name']}"
        time.sleep(0.02)
