"""Simulates machines: how long the training of a node takes, and when a node is available.

Source: FedScale (Lai et al. 2022). There a phone takes 5 ms for the forward pass of a sample, the
    speed of phones is log-normal with a deviation of 0.6, and training takes three times as long as
    the forward pass.
"""

import math
from bisect import bisect_right
from collections.abc import Sequence
from typing import NamedTuple

from healmpi import streams

NONE, STRAGGLERS = "none", "stragglers"


class Profile(NamedTuple):
    """How fast machines are.

    - doc: description for the user
    - sample_ms: training time of a sample on a typical node
    - spread: standard deviation of the logarithm of that time across nodes
    """

    doc: str
    sample_ms: float
    spread: float


PROFILES = {
    NONE: Profile("training takes no time", 0.0, 0.0),
    "uniform": Profile("1 ms per sample on all nodes", 1.0, 0.0),
    "phones": Profile(
        "like phones: 15 ms per sample on average, 5 to 45 ms on most nodes", 15.0, 0.6
    ),
    STRAGGLERS: Profile("as 'uniform', but some nodes are slower", 1.0, 0.0),
}


class Machines:
    """The machines of all nodes of a run.

    - profile: a key of PROFILES
    - sample_ms: training time of a sample; 0 uses the value of the profile
    - share: share of the nodes that are stragglers
    - factor: how many times slower stragglers are
    """

    def __init__(
        self, profile: str, sample_ms: float, share: float, factor: float, nodes: int, seed: int
    ):
        chosen = PROFILES[profile]
        usual = 1000.0 * (sample_ms or chosen.sample_ms) if profile != NONE else 0.0
        self._sample_us = [usual] * nodes
        rng = streams.picker(seed, "machines")
        if chosen.spread:
            # The factor has a mean of 1, whatever the spread is.
            self._sample_us = [
                usual * rng.lognormvariate(-(chosen.spread**2) / 2, chosen.spread)
                for _ in range(nodes)
            ]
        if profile == STRAGGLERS:
            for node in rng.sample(range(nodes), round(share * nodes)):
                self._sample_us[node] *= factor

    def work(self, node: int, samples: int) -> int:
        """Ticks that the node needs to train on this many samples."""
        return math.ceil(samples * self._sample_us[node])

    def waited_for(self, share: float, samples: Sequence[int]) -> int:
        """Ticks after which this share of the nodes has trained, each on its number of samples."""
        ordered = sorted(self.work(node, count) for node, count in enumerate(samples))
        return ordered[max(0, math.ceil(share * len(ordered)) - 1)]


# Availability.


ALWAYS, MARKOV = ABSENCES = ("always", "markov")


class Absences:
    """When nodes are unavailable.

    An unavailable node neither sends nor receives. It returns with its state unchanged.
    """

    def __init__(self, changes: Sequence[Sequence[int]]):
        """changes: for each node, ascending ticks in which it alternately leaves and returns"""
        self._changes = changes

    def __call__(self, tick: int) -> list[int]:
        """The nodes that are unavailable at this tick."""
        return [node for node, times in enumerate(self._changes) if bisect_right(times, tick) % 2]

    def spans(self) -> list[tuple[int, int]]:
        """The ticks at which a node leaves and returns, for each absence that has both."""
        pairs = (zip(times[::2], times[1::2], strict=False) for times in self._changes)
        return [(leaves, returns) for own in pairs for leaves, returns in own if leaves < returns]


def drawn_absences(
    on_ticks: float, off_ticks: float, until: int, nodes: int, seed: int
) -> Absences:
    """Random absences: nodes leave and return after exponentially distributed times.

    - on_ticks, off_ticks: mean time for which a node is available and unavailable
    - until: end of the run

    At the beginning a node is available with the probability on_ticks / (on_ticks + off_ticks).
    """
    found = []
    for node in range(nodes):
        rng = streams.picker(seed, "availability", node)
        here, now, times = rng.random() < on_ticks / (on_ticks + off_ticks), 0.0, []
        if not here:
            times.append(0)
        while now < until:
            now += rng.expovariate(1.0 / (on_ticks if here else off_ticks))
            here = not here
            times.append(math.ceil(now))
        found.append(times)
    return Absences(found)
