"""A small case that a team averages like a given large one, and that is cheap to simulate.

Each value of its model stands for many, both on the links and in the limits that the round has in
bytes (`Layout.scale`). The links keep their rates.
"""

import math
from typing import NamedTuple

from healmpi.algorithms.codecs.changes import packed_bytes
from healmpi.peer.protocol.layout import USUAL_COUNT, Layout
from healmpi.peer.simulation.machines import Machines

FRAGMENT_VALUES = 1024
"""Whole blocks of the codecs, so that their bytes keep their proportions."""

FRAGMENTS_FOR_A_PEER = 4
"""With fewer, the least window, of one fragment for each hub, would be much of the model."""

LEAST_PART_STEPS = 1.5
"""A part of the model that takes a link so long in 2 bits gets the same pace as the whole."""

LONGEST_WINDOW_S = 0.5
"""Longer steps and transfers are sped up, since most of the cost is that of heartbeats."""

MOST_WINDOW_STEPS = 20
"""If the least window takes more steps, several are simulated as one."""


class Miniature(NamedTuple):
    """What to simulate.

    - part: of the model that is simulated. Fragments take turns, so the rest only lengthens a round
    - joined_steps: the steps for which a simulated one stands
    """

    layout: Layout
    machines: Machines
    part: float = 1
    joined_steps: float = 1


def miniature_of(parameters: int, machines: Machines) -> Miniature:
    real = Layout.of(parameters, 0, {})
    real_count = len(real.fragments)
    count = min(real_count, max(USUAL_COUNT, FRAGMENTS_FOR_A_PEER * machines.peers))

    fragment_s = packed_bytes("int2", real.longest) / machines.bytes_in_s
    needed_count = LEAST_PART_STEPS * machines.step_s / fragment_s
    part = min(1, max(count, needed_count) / real_count)

    least_window_s = min(count, machines.peers) * fragment_s
    step_s = max(machines.step_s, least_window_s / MOST_WINDOW_STEPS)
    speed_up = max(1, step_s / LONGEST_WINDOW_S, least_window_s / LONGEST_WINDOW_S)
    faster = machines._replace(
        step_s=step_s / speed_up, round_trip_ms=machines.round_trip_ms / speed_up
    )

    size = count * FRAGMENT_VALUES
    layout = Layout.of(size, 0, {}, count)._replace(
        window=math.ceil(real.window * count / real_count),
        scale=part * parameters / size / speed_up,
    )
    return Miniature(layout, faster, part, joined_steps=step_s / machines.step_s)
