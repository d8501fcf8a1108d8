"""The loops around a Peer: those whose steps sleep, and one whose steps compute."""

from __future__ import annotations

import ctypes
import math
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import h5py
import numpy as np
import torch
from learners.network import FAST_MBIT
from sizes_parts.model import Transformer
from sizes_parts.trial import DEFAULT_CODEC, Figures, Place, Trial

import healmpi

SHIFT = 1e-4
SHIFT_EVERY_S = 3.0
"""Also within a long round, since a peer whose model rests for 10 s loses its share."""

WARM_UP_ROUNDS = 2
"""Peers measure their links and their costs in these. A slow link gets only one."""


def _join(
    model: Transformer, trial: Trial, place: Place, options: dict[str, Any], log: Path | None = None
) -> healmpi.Peer:
    arguments: dict[str, Any] = {"timeout": trial.deadline_s, "linger": trial.deadline_s}
    if trial.codec != DEFAULT_CODEC:
        options = options | {"rule.codec": trial.codec}
    if place.network:
        addresses = place.network.addresses
        arguments["listen"] = addresses[place.index]
        arguments["join"] = addresses[:1] if place.index else None
        arguments["key"] = place.key
    return healmpi.Peer(model, options=options, log=log, **arguments)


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
    """Changes all values once in each round with SGD, and times the calls of `peer.step`."""

    def __init__(self, model: Transformer, peer: healmpi.Peer, shift: float, step_s: float) -> None:
        self._optimizer = torch.optim.SGD(model.parameters(), lr=shift)
        for parameter in model.parameters():  # gradients that take no memory
            parameter.grad = torch.ones(()).expand_as(parameter)
        self._peer = peer
        self._step_s = step_s
        self._shifted_round = -1
        self._shifted_at = -math.inf
        self.shifting_processor_s = 0.0
        self.longest_step_s = 0.0
        self.longest_step_processor_s = 0.0

    def step(self) -> None:
        is_due = time.monotonic() > self._shifted_at + SHIFT_EVERY_S
        if is_due or self._peer.round > self._shifted_round:
            self._shifted_round = self._peer.round
            self._shifted_at = time.monotonic()
            used_s = time.thread_time()
            self._optimizer.step()
            self.shifting_processor_s += time.thread_time() - used_s

        began_at = time.monotonic()
        used_s = time.thread_time()
        self._peer.step()
        processor_s = time.thread_time() - used_s
        self.longest_step_s = max(self.longest_step_s, time.monotonic() - began_at)
        self.longest_step_processor_s = max(self.longest_step_processor_s, processor_s)
        time.sleep(self._step_s)


def sleeping(trial: Trial, place: Place) -> Figures:
    """Average without pauses, and measure memory, bytes, rounds and steps."""
    model = Transformer(trial.parameters)
    model.shift(SHIFT)  # so that all its pages are in memory
    log = place.folder / f"{place.index}-{{peer}}.h5"
    place.meet("built")
    Path("/proc/self/clear_refs").write_text("5")  # forgets the peak so far
    bare_bytes = _peak_bytes()

    def limit(link_mbit: float) -> None:
        if place.network and trial.link_mbit and place.index == 0:
            place.network.limit(link_mbit)

    # Its constant gradients could pass for own data.
    options = {"learner.local_steps": 1, "rule.control_variates": False}
    with _join(model, trial, place, options, log) as peer:
        place.meet("joined")
        joining_bytes = _peak_bytes() - bare_bytes
        limit(trial.link_mbit)
        place.meet("limited")
        loop = SleepingLoop(model, peer, SHIFT * (place.index + 1), trial.step_s)
        if trial.link_mbit:  # the peers must notice that their links have become slow
            _run(loop.step, peer, 1, 2 * trial.least_s)
        else:
            _run(loop.step, peer, WARM_UP_ROUNDS, trial.least_s / 2)
        loop.shifting_processor_s = 0.0
        stretch = _run(loop.step, peer, trial.rounds, trial.least_s)
        averaging_processor_s = stretch.processor_s - loop.shifting_processor_s
        _step_until_all_reach("measured", place, loop.step)
        training_bytes = _peak_bytes() - bare_bytes
        limit(FAST_MBIT)
    peak_bytes = _peak_bytes() - bare_bytes
    rows = _logged_rounds(place)
    return {
        "rounds": stretch.rounds,
        "round_s": stretch.wall_s / stretch.rounds,
        "round_processor_s": averaging_processor_s / stretch.rounds,
        "steps_in_round": stretch.steps / stretch.rounds,
        "bytes_sent": bytes_in_round(rows, stretch.first_round, stretch.last_round),
        "peak_bytes_after_joining": joining_bytes,
        "peak_bytes_before_closing": training_bytes,
        "peak_bytes": peak_bytes,
        "longest_step_s": loop.longest_step_s,
        "longest_step_processor_s": loop.longest_step_processor_s,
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


def closing(trial: Trial, place: Place) -> Figures:
    """Train on a link that is slow throughout, and time `close`, which all call at the same moment."""
    assert place.network
    torch.manual_seed(place.index)
    model = Transformer(trial.parameters)
    optimizer = torch.optim.SGD(model.parameters(), lr=SHIFT)
    for parameter in model.parameters():  # equal values would leave a codec no error to carry
        parameter.grad = torch.randn_like(parameter)
    if place.index == 0:
        place.network.limit(trial.link_mbit)
    place.meet("limited")

    with _join(model, trial, place, options={}) as peer:

        def step() -> None:
            time.sleep(trial.step_s)
            optimizer.step()
            peer.step()

        place.meet("joined")
        _run(step, peer, WARM_UP_ROUNDS, trial.least_s)
        _step_until_all_reach("trained", place, step)
        place.meet("closing")
        began_at = time.monotonic()
    return {"close_s": time.monotonic() - began_at, "checksum": model.checksum()}


def _bare_block(trial: Trial, place: Place, name: str, train: Callable[[], None]) -> float:
    """Return the time of a step."""
    place.meet(f"{name}-ready")
    train()
    steps = 0
    began_at = time.monotonic()
    while not steps or time.monotonic() < began_at + trial.least_s:
        train()
        steps += 1
    step_s = (time.monotonic() - began_at) / steps
    _step_until_all_reach(f"{name}-measured", place, train)
    return step_s


def _peer_block(
    trial: Trial, place: Place, name: str, train: Callable[[], None], peer: healmpi.Peer
) -> Stretch:
    def step() -> None:
        train()
        peer.step()

    place.meet(f"{name}-ready")
    _run(step, peer, WARM_UP_ROUNDS, least_s=0)
    stretch = _run(step, peer, rounds=1, least_s=trial.least_s)
    _step_until_all_reach(f"{name}-measured", place, step)
    return stretch


def computing(trial: Trial, place: Place) -> Figures:
    """Train in blocks with and without a Peer. The first and the last block are bare.

    Each block has a new Peer: one that stayed would work and pause during the bare blocks.
    """
    torch.manual_seed(place.index)
    model = Transformer(trial.parameters)
    optimizer = torch.optim.SGD(model.parameters(), lr=1e-3)

    def train() -> None:
        optimizer.zero_grad(set_to_none=False)
        model.loss().backward()
        optimizer.step()

    train()
    bare_step_s = [_bare_block(trial, place, "bare", train)]
    peer_step_s = []
    steps_in_round = []
    for turn in range(trial.rounds):
        with _join(model, trial, place, options={}) as peer:
            stretch = _peer_block(trial, place, f"peer-{turn}", train, peer)
        peer_step_s.append(stretch.wall_s / stretch.steps)
        steps_in_round.append(stretch.steps / stretch.rounds)
        checksum = model.checksum()
        bare_step_s.append(_bare_block(trial, place, f"bare-{turn}", train))
    return {
        "bare_step_s": bare_step_s,
        "peer_step_s": peer_step_s,
        "steps_in_round": steps_in_round,
        "checksum": checksum,
    }
