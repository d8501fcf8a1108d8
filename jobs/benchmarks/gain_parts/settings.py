"""What DDP needs of a link, and the settings that each rival may try on a part of that."""

import functools
import math
from dataclasses import replace

import torch
from learners.runs import DILOCO, POWERSGD, Run
from learners.synchronous import FRAGMENTS
from learners.workloads import WORKLOADS

PAYLOAD = 0.9
"""About this share of a link is left beside headers and acknowledgements."""

MOST_RANK = 8
"""Higher ranks of PowerSGD take more processor time than a step has."""

LEAST_DELAY = 2
"""An exchange of DiLoCo holds up its step even on a fast link, so not every step shall have one."""


@functools.cache
def _shapes(model: str) -> list[torch.Size]:
    return [parameter.shape for parameter in WORKLOADS[model].build().parameters()]


def values_of(run: Run) -> int:
    return sum(shape.numel() for shape in _shapes(run.model))


def ddp_mbit(run: Run) -> float:
    """Return the rate at which each process must send for an all-reduce in float32 at each step."""
    models = 2 * (run.processes - 1) / run.processes
    return models * 32 * values_of(run) / run.step_s / 1e6


def on_link(run: Run, divisor: int) -> Run:
    """Give each process DDP's bandwidth divided by this."""
    return replace(run, link_mbit=ddp_mbit(run) / divisor)


def variants(run: Run) -> list[Run]:
    """Return the settings to try."""
    if run.method == POWERSGD:
        return _powersgd_variants(run)
    if run.method == DILOCO:
        return _diloco_variants(run)
    return [run]


def _values_in_step(run: Run) -> float:
    return PAYLOAD * values_of(run) * run.link_mbit / ddp_mbit(run)


def _powersgd_variants(run: Run) -> list[Run]:
    """The rank that fills the link, and half of it."""
    shapes = _shapes(run.model)
    uncompressed = sum(shape.numel() for shape in shapes if len(shape) == 1)
    values_in_rank = sum(sum(shape) for shape in shapes if len(shape) == 2)
    fitting = int((_values_in_step(run) - uncompressed) / values_in_rank)
    return [replace(run, rank=min(MOST_RANK, max(1, rank))) for rank in (fitting, fitting // 2)]


def _diloco_variants(run: Run) -> list[Run]:
    """A full link behind the steps, with two outer momenta; or waiting for a fifth of the time."""
    transfer_steps = values_of(run) / FRAGMENTS / _values_in_step(run)
    delay = max(LEAST_DELAY, round(transfer_steps))
    overlapping = replace(run, period=FRAGMENTS * (delay + 1), delay=delay)
    waiting = replace(run, period=FRAGMENTS * math.ceil(4 * transfer_steps))
    return [
        replace(overlapping, outer_momentum=0.5),
        replace(overlapping, outer_momentum=0.9),
        waiting,
    ]
