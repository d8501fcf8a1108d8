"""Warns a member's user of what goes wrong between it and the others. Times are ticks."""

import logging
from collections.abc import Sequence

from healmpi.peer.protocol.averaging.runner import Runner
from healmpi.peer.protocol.environment import MemberTransport
from healmpi.peer.protocol.membership.peer_table import PeerTable
from healmpi.peer.protocol.membership.progress_table import HAS_NO_DATA, AgedRow
from healmpi.transport.connection_state import State
from healmpi.transport.identity import is_reachable

LOG = logging.getLogger("healmpi.peer")

REFUSED_CALLS = 3
"""So many refusals are told. A member that is crowded, or is dying, may close a single good call."""


class Alerts:
    """The warnings of one member. Each comes again only after its cause has ended and returned.

    - has_seen_hub: its team has had a `healmpi hub`, on which the user may rely to keep the model
    """

    def __init__(self, transport: MemberTransport, peer_table: PeerTable):
        self._transport = transport
        self._peer_table = peer_table
        self.has_seen_hub = False
        self._has_met = False
        self._has_told_of_loneliness = False
        self._refusing_seeds: set[str] = set()
        self._errors: set[tuple[str, str]] = set()
        self._round = 0
        # Counts of the loop's steps:
        self._round_step = 0  # those submitted when that round was seen
        self._shared_step = 0  # those that others have, or whose loss has been told

    def note_company(self) -> None:
        self._has_met = True
        self._has_told_of_loneliness = False

    def review(self, present: Sequence[AgedRow]) -> None:
        """Warn of seeds that refuse, and of members that cannot save."""
        self._warn_of_refusals()
        others = [row for row, _ in present if row.name != self._transport.address]
        self.has_seen_hub |= any(row.flags & HAS_NO_DATA for row in others)
        errors = {(row.name, row.error) for row in others if row.error}
        for name, error in sorted(errors - self._errors):
            LOG.warning("the member at %s cannot save its checkpoint (%s)", name, error)
        self._errors = errors

    def _warn_of_refusals(self) -> None:
        seeds = self._peer_table.seeds
        refusing = {seed.address for seed in seeds if seed.refusals >= REFUSED_CALLS}
        for address in sorted(refusing - self._refusing_seeds):
            LOG.warning("%s in `join` refuses this member: %s", address, State.REFUSED.value)
        self._refusing_seeds = refusing

    def warn_if_lonely(self) -> None:
        """Call this when the loop begins."""
        expects_team = self._transport.has_join and not self._transport.is_rank
        if expects_team and not (self._has_met or self._has_told_of_loneliness):
            self._has_told_of_loneliness = True
            LOG.warning("this member is alone although `join` was given (%s)", self.seed_states())

    def warn_if_bereft(self, last_lost: str) -> None:
        """For a peer that has no live member. last_lost: as in FailureDetector."""
        if last_lost and not self._has_told_of_loneliness:
            self._has_told_of_loneliness = True
            LOG.warning(
                "this peer is alone now, since %s has died or cannot be reached. It goes on by "
                "itself. A member that is only cut off has a model of its own until they meet again",
                last_lost,
            )

    def seed_states(self) -> str:
        """What has become of the calls to the addresses in `join`."""
        obstacle = ""
        if is_reachable(self._transport.address):
            obstacle = ", or cannot reach the address in `listen`"
        reasons = {
            None: "no answer",
            State.LOST: "the connection has ended",
            State.UP: f"it has not sent the model{obstacle}",
            State.REFUSED: State.REFUSED.value,
        }
        causes = [f"{seed.address}: {reasons[seed.state]}" for seed in self._peer_table.seeds]
        causes += [f"{name}: this host is not known" for name in self._transport.unknown]
        return "; ".join(causes)

    # Steps that only this process has. step: the last one that the loop has submitted.

    def note_delivery(self, runner: Runner, step: int) -> None:
        if not (runner.has_company and self._peer_table.live()):
            return
        if runner.has_delivered:
            self._shared_step = step
        if runner.round != self._round:
            self._shared_step = max(self._shared_step, self._round_step)
            self._round = runner.round
            self._round_step = step

    def note_confirmation(self, step: int) -> None:
        self._shared_step = step

    def warn_of_unshared(self, step: int) -> None:
        if step > self._shared_step and (self._has_met or self._transport.has_join):
            LOG.warning(
                "up to %d steps of this peer may not have reached the others",
                step - self._shared_step,
            )
            self._shared_step = step
