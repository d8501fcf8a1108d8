"""How long messages and trainings take in a run. Nodes derive their deadlines from it.

clocks/timeouts.py computes the pace of a run. A rule only adds up its durations: for example,
algorithms/heal/hub.py:Hub.collecting_time is how long a hub waits for its clients.
"""

from typing import NamedTuple

TICKS_IN_S = 1_000_000
"""Ticks in a second, in simulated and real time."""

NEVER = 2**62
"""A tick that is never reached."""


class Pace(NamedTuple):
    """Expected durations in ticks. The defaults are those of lockstep.

    - hop: time allowed for a message without a model
    - model_hop: time allowed for a message with a model, or with what the rule sends of one
    - gather: time allowed for all models that a hub receives in a round
    - scatter: time allowed for all models that a hub sends in a round
    - work: time allowed for the training of other nodes
    - lag: how much later other nodes may reach the same point of a round
    - start_lag: how much later other nodes may begin the same round
    - asynchronous: there are no common cycles; a message can arrive in a later cycle than it was
      sent in
    - handover: time allowed for fetching a whole model, if the rule sends less; otherwise 0
    - hubs_change: the overlay elects hubs, so nobody waits for one that it has replaced
    - slot: with `self_timed`, the whole cycles that a round takes on the slowest link; otherwise 0
    """

    hop: int = 1
    model_hop: int = 1
    gather: int = 1
    scatter: int = 1
    work: int = 0
    lag: int = 0
    asynchronous: bool = False
    start_lag: int = 0
    handover: int = 0
    hubs_change: bool = False
    slot: int = 0

    @property
    def self_timed(self) -> bool:
        """Whether a node begins a round as soon as its rule and its link allow, see node.py."""
        return self.slot > 0

    @property
    def in_step(self) -> bool:
        """Whether all nodes reach each point of a round in the same tick, as in lockstep."""
        return not self.lag

    def exchange(self, peers: int) -> int:
        """Return how long most nodes need to train, and to send a model to so many peers."""
        return self.work + self.hop + peers * (self.model_hop - self.hop)

    def longer(self, each: int, models: int = 0) -> Pace:
        """This pace with more time for each message, and further time for those with a model."""
        return self._replace(
            hop=self.hop + each,
            model_hop=self.model_hop + each + models,
            gather=self.gather + each + models,
            scatter=self.scatter + each + models,
        )


LOCKSTEP = Pace()
