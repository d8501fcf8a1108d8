"""Rules without an exchange of models: `isolated` and `none`.

With `isolated` each node trains its own model on its own shard, once a cycle. On one node with all
data, this is the centralized baseline, the upper bound in a comparison. On many nodes it is the
lower bound: what a node achieves without the others. With `none` only the overlay runs.

In a suite, the centralized baseline ignores the number of nodes and the faults.
"""

from dataclasses import dataclass
from typing import Any, ClassVar

from healmpi.algorithms.participation import participation_option
from healmpi.algorithms.records import PeerRecord
from healmpi.messages import Kind
from healmpi.node import ALONE, NEVER, Action, Rule, Setup, Train, Trained
from healmpi.settings import Section


@dataclass(frozen=True, slots=True)
class IsolatedSettings(Section):
    """Options of the rule."""

    title: ClassVar[str] = "rule"
    participation: float = participation_option()


class Isolated(Rule):
    """Train, and send nothing."""

    name: ClassVar[str] = "isolated"
    peak_models: ClassVar[float] = 2
    Settings: ClassVar[type[Section]] = IsolatedSettings
    kinds: ClassVar[tuple[Kind, ...]] = ()
    ticks: ClassVar[int] = 0
    asynchronous: ClassVar[bool] = True
    direct: ClassVar[bool] = True

    @classmethod
    def most_averaged(cls, settings: Any, topology: Any, senders: int) -> dict[str, int]:
        return {}

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self.record = PeerRecord()  # nothing is averaged, so the audit has nothing to check

    def begin(self, tick: int, cycle: int) -> list[Action]:
        self.wake = NEVER
        return [Train(self.model)] if self.takes_part(cycle) else []

    def trained(self, event: Trained) -> list[Action]:
        self.model = event.model
        return []


class NoLearning(Rule):
    """Nothing is learnt."""

    name: ClassVar[str] = "none"
    needs: ClassVar[str] = ALONE
    learns: ClassVar[bool] = False
    asynchronous: ClassVar[bool] = True
    kinds: ClassVar[tuple[Kind, ...]] = ()

    @classmethod
    def round_ticks(cls, settings: Any) -> int:
        return 0

    @classmethod
    def most_averaged(cls, settings: Any, topology: Any, senders: int) -> dict[str, int]:
        return {}
