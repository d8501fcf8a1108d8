"""Custom rules whose rounds tests/clocks/simulated/test_self_timed_rounds.py counts."""

from dataclasses import dataclass

from healmpi import streams
from healmpi.node import MixingRule
from healmpi.overlay.static import Graph
from healmpi.settings import Section, option


class Mean(MixingRule):
    def mix(self, received):
        return self.mean(received, own=self.model)


class Hasty(Mean):
    waits_for_neighbours = False


class ToOne(Mean):
    receivers = 1

    def send(self):
        count = min(self.receivers, len(self.neighbours))
        return dict.fromkeys(self.rng.sample(self.neighbours, count), self.model)


class ToTen(ToOne):
    receivers = 10


class Matchings(Mean):
    """MATCHA on a ring of an even length: each of its two matchings is used in some rounds."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        budget: float = option(0.5, "Probability that a matching is used.")

    def __init__(self, setup):
        super().__init__(setup)
        self.seed = setup.seed
        self.nodes = setup.nodes

    def partner(self, matching):
        return (self.node + (-1) ** (self.node + matching)) % self.nodes

    def send(self):
        is_used = (
            streams.generator(self.seed, "matchings", self.cycle).random(2) < self.settings.budget
        )
        return {self.partner(matching): self.model for matching in (0, 1) if is_used[matching]}


class Witness(Matchings):
    """Uses the matchings in turn, sends the number of the round, and keeps those that it gets."""

    def __init__(self, setup):
        super().__init__(setup)
        self.mixed = []

    def send(self):
        return {self.partner(self.cycle): (self.model, self.cycle)}

    def mix(self, received):
        self.mixed.append((self.cycle, {node: number for node, (_, number) in received.items()}))
        return self.model


class WitnessToAll(Witness):
    def send(self):
        return self.model, self.cycle


class Spokes(Graph):
    """Node 0 is linked to all others."""

    def links(self, node):
        return (0,) if node else tuple(range(1, self.nodes))
