"""When a member counts as dead. All other times of failure detection are multiples of this one."""

from healmpi.node import TICKS_IN_S

SUSPICION_TICKS = 3 * TICKS_IN_S
"""How long a member is waited for without a sign of life, by the transport and by the round."""

HEARTBEAT_TICKS = SUSPICION_TICKS // 6
"""Time between a member's heartbeats to its leader, and between its polls of a hub."""

ABSENCE_TICKS = 20 * SUSPICION_TICKS
"""How long a member that has lost all others expects them back."""
