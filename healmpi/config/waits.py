"""The waits that runs (clocks/timeouts.py) and peers have in common, in ticks."""

from healmpi.config.protocol.sections import ClockSection
from healmpi.node.pace import Pace
from healmpi.transport.clock import TICKS_IN_S

TICKS_IN_MS = TICKS_IN_S // 1000


def given_slack(clock: ClockSection) -> int:
    """The time that the user allows for each message, on top of its way."""
    return round(TICKS_IN_MS * clock.slack_ms)


def way_of(round_trip: int) -> int:
    """The time that nodes allow for one way: half of the round trip, plus 50 % for jitter."""
    return 3 * round_trip // 4


def group_patience(pace: Pace) -> int:
    """How long a member of a hub group waits for the others."""
    return 2 * pace.model_hop
