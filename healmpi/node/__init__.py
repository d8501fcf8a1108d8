"""A node: an overlay and a learning rule behind one call, `handle(event) -> actions`.

A node decides, and its host acts. Nothing here sends, trains, waits or reads a clock, so the same
protocol code runs in a test, in one process or over MPI. Time is measured in ticks, and `Pace` says
how many of them a message takes: in lockstep, what is sent in tick t arrives in t + 1. The host
announces the tick in which a cycle starts:

    start .. start + overlay.ticks * hop      the step of the overlay, at its `offsets`
    after that                                the round of the rule, which uses the new view

In each tick messages are delivered before deadlines are handled, so a message that arrives on
the deadline counts.
"""

from healmpi.node.events import (
    Action,
    CycleStarted,
    EnterGroup,
    Event,
    GroupAbandoned,
    GroupAveraged,
    GroupReport,
    Step,
    Train,
    Trained,
    Uploading,
)
from healmpi.node.mixing import MixingRule
from healmpi.node.neighbours import PerNeighbour
from healmpi.node.node import Node
from healmpi.node.overlay import Overlay
from healmpi.node.pace import NEVER, TICKS_IN_S
from healmpi.node.rule import ALONE, HUBS, PEERS, SLICES, TREES, Rule, Setup

__all__ = [
    "ALONE",
    "HUBS",
    "NEVER",
    "PEERS",
    "SLICES",
    "TICKS_IN_S",
    "TREES",
    "Action",
    "CycleStarted",
    "EnterGroup",
    "Event",
    "GroupAbandoned",
    "GroupAveraged",
    "GroupReport",
    "MixingRule",
    "Node",
    "Overlay",
    "PerNeighbour",
    "Rule",
    "Setup",
    "Step",
    "Train",
    "Trained",
    "Uploading",
]
