"""What the processes of a trial run: loops around a Peer, and gloo's all-reduce as a baseline."""

import ctypes
import math
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import h5py
import numpy as np
import torch
from sizes_parts.model import Transformer
from sizes_parts.trial import DEFAULT_CODEC, Figures, Place, Trial

import healmpi

SHIFT = 1e-4
SHIFT_EVERY_S = 3.0
"""Also within a long round, since a peer whose model rests for 10 s loses its share."""

WARM_UP_ROUNDS = 2
"""Peers measure their links and their costs in these."""


def _join(
    model: Transformer, trial: Trial, place: Place, options: dict[str, Any], log: Path | None = None
) -> healmpi.Peer:
    if trial.codec != DEFAULT_CODEC:
        options = options | {"rule.codec": trial.codec}
    addresses = place.network.addresses
    return healmpi.Peer(
        model,
        listen=addresses[place.index],
        join=addresses[:1] if place.index else None,
        key=place.key,
        options=options,
        log=log,
        timeout=trial.deadline_s,
        linger=trial.deadline_s,
    )


def _step_until_all_reach(point: str, place: Place, step: Callable[[], None]) -> None:
    """Go on, so that the others measure a whole team to the end."""
    place.reach(point)
    while not place.have_all_reached(point):
        step()


class Stretch(NamedTuple):
    """Whole rounds of a loop. The first one has ended when the stretch begins."""

    first_round: int
    last_round: int
    steps: int
    wall_s: float
    processor_s: float

    @property
    def rounds(self) -> int:
        return self.last_round - self.first_round


def _run(step: Callable[[], None], peer: healmpi.Peer, rounds: int, least_s: float) -> Stretch:
    """Step for at least so many rounds and seconds, and until a round ends."""
    first_round = peer.round
    steps = 0
    began_at = time.monotonic()
    used_s = time.process_time()
    while peer.round < first_round + rounds or time.monotonic() < began_at + least_s:
        next_round = peer.round + 1
        while peer.round < next_round:
            step()
            steps += 1
    wall_s = time.monotonic() - began_at
    return Stretch(first_round, peer.round, steps, wall_s, time.process_time() - used_s)


def _memory_bytes(name: str) -> int:
    lines = Path("/proc/self/status").read_text().splitlines()
    return next(1024 * int(line.split()[1]) for line in lines if line.startswith(name))


def _peak_bytes() -> int:
    """Leave out the code of libraries, which a forked process maps anew when it first runs it."""
    return _memory_bytes("VmHWM") - _memory_bytes("RssFile")


def bytes_in_round(rows: np.ndarray, first_round: int, last_round: int) -> float:
    """Return what a peer has sent in a round after the first and up to the last, from its log.

    A row may cover several rounds, so the nearest rows around these are taken.
    """
    start = max(0, np.searchsorted(rows["round"], first_round, side="right") - 1)
    end = np.searchsorted(rows["round"], last_round)
    rows = rows[start : end + 1]
    return int(rows["bytes_sent"][1:].sum()) / int(rows["round"][-1] - rows["round"][0])


def _logged_rounds(place: Place) -> np.ndarray:
    (log,) = place.folder.glob(f"{place.index}-*.h5")
    with h5py.File(log) as file:
        return file["rounds"][: file["committed"][0, 0]]


class SleepingLoop:
    """Changes all values once in each round with SGD."""

    def __init__(self, model: Transformer, peer: healmpi.Peer, shift: float, step_s: float) -> None:
        self._optimizer = torch.optim.SGD(model.parameters(), lr=shift)
        for parameter in model.parameters():  # gradients that take no memory
            parameter.grad = torch.ones(()).expand_as(parameter)
        self._peer = peer
        self._step_s = step_s
        self._shifted_round = -1
        self._shifted_at = -math.inf

    def step(self) -> None:
        is_due = time.monotonic() > self._shifted_at + SHIFT_EVERY_S
        if is_due or self._peer.round > self._shifted_round:
            self._shifted_round = self._peer.round
            self._shifted_at = time.monotonic()
            self._optimizer.step()
        self._peer.step()
        time.sleep(self._step_s)


def sleeping(trial: Trial, place: Place) -> Figures:
    """Average without pauses, and measure the time and the bytes of a round."""
    model = Transformer(trial.parameters)
    log = place.folder / f"{place.index}-{{peer}}.h5"
    place.meet("built")
    # Its constant gradients could pass for own data.
    options = {"learner.local_steps": 1, "rule.control_variates": False}
    with _join(model, trial, place, options, log) as peer:
        place.meet("joined")
        loop = SleepingLoop(model, peer, SHIFT * (place.index + 1), trial.step_s)
        _run(loop.step, peer, WARM_UP_ROUNDS, trial.least_s / 2)
        stretch = _run(loop.step, peer, trial.rounds, trial.least_s)
        _step_until_all_reach("measured", place, loop.step)
    rows = _logged_rounds(place)
    return {
        "rounds": stretch.rounds,
        "round_s": stretch.wall_s / stretch.rounds,
        "bytes_sent": bytes_in_round(rows, stretch.first_round, stretch.last_round),
        "checksum": model.checksum(),
    }


def waiting_for_a_device(trial: Trial, place: Place) -> Figures:
    """Step in bfloat16 with the default options, and measure the pace and its cost."""
    torch.manual_seed(place.index)
    model = Transformer(trial.parameters).bfloat16()
    optimizer = torch.optim.SGD(model.parameters(), lr=10 * SHIFT)
    rows = [parameter.new_empty(parameter.shape[-1]) for parameter in model.parameters()]
    for parameter, row in zip(model.parameters(), rows, strict=True):
        parameter.grad = row.expand_as(parameter)  # so gradients take hardly any memory
    place.meet("built")
    ctypes.CDLL(None).malloc_trim(0)  # or the peer would reuse the memory of the float32 weights
    Path("/proc/self/clear_refs").write_text("5")
    bare_bytes = _peak_bytes()
    training_s = []
    loop_s = []

    with _join(model, trial, place, options={}) as peer:

        def step() -> None:
            ends_at = time.monotonic() + trial.step_s
            used_s = time.thread_time()
            for row in rows:
                row.normal_()
            optimizer.step()
            training_s.append(time.thread_time() - used_s)
            time.sleep(max(0, ends_at - time.monotonic()))
            began_at = time.monotonic()
            peer.step()
            loop_s.append(time.monotonic() - began_at)

        place.meet("joined")
        _run(step, peer, WARM_UP_ROUNDS, trial.least_s)
        stretch = _run(step, peer, trial.rounds, trial.least_s)
        last = slice(-stretch.steps, None)
        figures = {
            "interval": stretch.steps / stretch.rounds,
            "loop_s": sum(loop_s[last]) / stretch.rounds,
            "processor_s": (stretch.processor_s - sum(training_s[last])) / stretch.rounds,
        }
        _step_until_all_reach("measured", place, step)
    return figures | {"peak_bytes": _peak_bytes() - bare_bytes}


def gloo(trial: Trial, place: Place) -> Figures:
    """Sum one vector in place."""
    vector = torch.zeros(trial.parameters)
    torch.distributed.init_process_group(
        "gloo", f"file://{place.folder}/store", world_size=trial.processes, rank=place.index
    )
    torch.distributed.all_reduce(vector)  # connects, and touches the memory
    began_at = time.monotonic()
    for _ in range(trial.rounds):
        torch.distributed.all_reduce(vector)
    round_s = (time.monotonic() - began_at) / trial.rounds
    place.meet("measured")
    torch.distributed.destroy_process_group()
    return {"round_s": round_s}
