"""When a run is complete: after `run.cycles`, `run.seconds` or `run.megabytes`."""

import math

import numpy as np

from healmpi.config.configuration import Config
from healmpi.config.sections import MOST_CYCLES
from healmpi.faults.boundary import FaultBoundary
from healmpi.node import NEVER
from healmpi.transport.clock import TICKS_IN_S

QUIET_CYCLES = 100
"""A run with only `run.megabytes` ends after this many cycles in a row in which nothing is sent."""


def last_tick(config: Config) -> int:
    """The tick at which `run.seconds` end the run; NEVER if they are not set."""
    return max(1, round(config.run.seconds * TICKS_IN_S)) if config.run.seconds else NEVER


def last_cycle(config: Config, period: int) -> int:
    """The number of the last cycle, unless megabytes or a goal end the run earlier.

    period: ticks of a cycle in simulated or real time
    """
    run = config.run
    if run.seconds:
        return -(-last_tick(config) // period) - run.warmup_cycles
    return MOST_CYCLES if run.megabytes else run.cycles


def end_s(config: Config, period: int) -> float:
    """The second since cycle 1 began at which `run.seconds` end the run; inf if they are not set."""
    ticks = last_tick(config) - config.run.warmup_cycles * period
    return ticks / TICKS_IN_S if config.run.seconds else math.inf


class Budget:
    """Decides on each rank, with the same result, whether a cycle is the last one.

    - spent: bytes that all nodes have sent, and the cycles since the last of them; counted only
      with `run.megabytes`
    """

    def __init__(self, config: Config, transport: FaultBoundary):
        self._run, self._transport = config.run, transport
        self.last_tick = last_tick(config)
        self.last_cycle = last_cycle(config, transport.clock.period)
        self.spent = 0, 0

    def is_used_up(self, cycle: int, sent_bytes: int) -> bool:
        """Whether the run ends with this cycle. Called on all ranks together, once in each cycle.

        sent_bytes: what the nodes of this rank have sent in the cycle
        """
        if self._run.megabytes:
            now = int(self._transport.totals(np.array([sent_bytes], np.int64))[0])
            before, quiet = self.spent
            total, quiet = self.spent = before + now, 0 if now or cycle < 1 else quiet + 1
            is_stuck = quiet >= QUIET_CYCLES and not self._run.seconds
            if cycle >= 1 and (total >= round(1e6 * self._run.megabytes) or is_stuck):
                return True
        return cycle >= self.last_cycle
