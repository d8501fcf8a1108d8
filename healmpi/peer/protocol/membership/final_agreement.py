"""When a peer whose loop has ended may leave, and what its model then lacks.

Once the peers that it knows have finished and the common model has its own steps, a peer shows them
a digest of that model. If all show the same one, each has a model with the steps of all. Hubs know
all peers, so this covers the team. A peer that leaves then shows the digest a last time, as proof.

A peer need not see all others: those that only dial out never see each other. So a member shows a
digest only once they all show it, and a hub once its clients do. It vouches for them that way. That
a client has finished is not enough, since that news overtakes its last steps.
"""

import logging
from collections.abc import Mapping, Sequence

from healmpi.peer.failure_times import HEARTBEAT_TICKS, SUSPICION_TICKS
from healmpi.peer.protocol.averaging.runner import Runner
from healmpi.peer.protocol.membership.peer_table import Contact
from healmpi.peer.protocol.membership.proposals import VALUE_OF, greatest
from healmpi.transport.clock import TICKS_IN_S

LOG = logging.getLogger("healmpi.peer")

MODEL_DIGEST = ""
"""The name of the model's digest among those of tensors."""

AVERAGE_TIMEOUT_TICKS = 30 * TICKS_IN_S
"""After `linger`, the wait for each next average, with twice the patience of the runner."""

MOST_EXTENSIONS = 10
"""A peer leaves after so many of these waits, even if averages still arrive."""

RECONNECT_TIMEOUT_TICKS = 10 * HEARTBEAT_TICKS
"""How long a peer that is alone waits for a lost one."""

RECENT_LOSS_TICKS = 10 * SUSPICION_TICKS
"""How old a loss may be that it reports."""

LONGEST_PAUSE_TICKS = 600 * TICKS_IN_S
"""For so long after its last step a live peer counts as training. It may be in a validation."""

TELL_OF_WAIT_TICKS = 15 * TICKS_IN_S

MOST_NAMED = 5
"""Largest number of names in a remark."""


class FinalAgreement:
    """One peer's part in the agreement on the last model. Times are ticks.

    - linger: how long it waits for peers that still train
    - carried: the digests of the tensors that are not averaged, by name
    - proposals: its own at first, and then the best that it has seen (proposals.py)
    - digests: what the peer shows the others
    - proof: what a peer has shown when it left
    - is_agreed: whether all have the same model
    - had_company, finished: whether it has seen other members, and the addresses of those that had finished
    """

    def __init__(self, now: int, linger: int, carried: Mapping[str, str]):
        self._begun = now
        self._linger = linger
        self._least_linger = linger
        self._awaited_steps: Mapping[int, int] = {}
        self._stepped_at = now  # when those have last changed
        self._carried = carried
        self._patience = 0  # the longest so far, since a new hub's link is not measured yet
        self.had_company = False
        self.finished: set[str] = set()
        self._has_told_of_wait = False
        self._busy_at = now  # when a member was last catching up
        self.proposals: dict[str, str] = {}
        self.digests: dict[str, str] = {}
        self.proof: Mapping[str, str] = {}
        self.is_agreed = False

    @property
    def agreed_digests(self) -> Mapping[str, str]:
        """The proof that goes with the peer's goodbye, if it has one."""
        return (self.digests or self.proof) if self.is_agreed else {}

    def await_trainers(self, steps: Mapping[int, int], now: int) -> None:
        """Let `linger` begin anew while other peers train. steps: of each that has not finished."""
        if steps != self._awaited_steps:
            self._awaited_steps = steps
            self._stepped_at = now
        if steps and now < self._stepped_at + LONGEST_PAUSE_TICKS:
            self._linger = now - self._begun + self._least_linger

    def missing(
        self,
        now: int,
        runner: Runner,
        live: Sequence[Contact],
        lost: Mapping[str, int],
        all_ranks_finished: bool,
        unseen: Sequence[str],
    ) -> str | None:
        """What the peer's model lacks, or '', once it may leave; None until then.

        - lost: address -> when a peer was lost that had not finished
        - all_ranks_finished: false if the transport knows of further peers that have not finished
        - unseen: such peers that this one cannot connect to
        """
        training = [contact.address for contact in live if not contact.has_finished]
        if live:
            training += unseen
        if training and now > self._begun + TELL_OF_WAIT_TICKS and not self._has_told_of_wait:
            self._has_told_of_wait = True
            LOG.info("this peer has finished, and waits for %s to do so too", _listed(training))
        have_finished = all_ranks_finished and not training
        digest = vouched(runner, live, now) if have_finished and live else ""
        shown = [contact.final_digests for contact in live]
        self.proposals = greatest([self.proposals, self.proof, *shown])
        self.digests = {**self._carried, **self.proposals, MODEL_DIGEST: digest} if digest else {}
        self.is_agreed = bool(digest) and self._all_show(digest, runner, live)
        if self.proof and not self.is_agreed:
            self.is_agreed = self.proof.get(MODEL_DIGEST) == runner.conclude(now)
        is_late = now >= self._begun + self._linger
        awaits_lost = (
            any(now < moment + RECONNECT_TIMEOUT_TICKS for moment in lost.values()) and not is_late
        )
        self.had_company |= bool(live)
        self.finished.update(contact.address for contact in live if contact.has_finished)
        if self.is_agreed:
            return "; ".join(self._remarks(live, lost))
        if have_finished and not live and not awaits_lost:
            has_outlived = any(moment >= self._begun for moment in lost.values())
            return "" if has_outlived else self._why_alone()  # a sole survivor is the team
        is_under_way = have_finished or not runner.has_delivered
        self._patience = max(self._patience, runner.patience)
        extension = (
            AVERAGE_TIMEOUT_TICKS + 2 * self._patience if self._linger and is_under_way else 0
        )
        end = self._begun + self._linger
        if runner.is_catching_up and have_finished:
            self._busy_at = now
        busy_at = max(end, runner.heard_at, self._busy_at)
        if now < min(busy_at + extension, end + MOST_EXTENSIONS * extension):
            return None
        return "; ".join(
            [*self._causes(runner, training, all_ranks_finished), *self._remarks((), lost)]
        )

    def _why_alone(self) -> str:
        if self.had_company or self.proof:
            return "the others have gone without confirming that they have the same one"
        return ""

    @staticmethod
    def _all_show(digest: str, runner: Runner, live: Sequence[Contact]) -> bool:
        has_hubs = {contact.id for contact in live} >= {*runner.hubs}
        return has_hubs and all(
            contact.final_digests.get(MODEL_DIGEST) == digest for contact in live
        )

    def _causes(self, runner: Runner, training: list[str], all_ranks_finished: bool) -> list[str]:
        causes = []
        if training or not all_ranks_finished:
            who = _listed(training) or "other ranks"
            causes.append(
                f"it lacks the further steps of {who}, which had not finished within "
                f"linger = {round(self._linger / TICKS_IN_S, 1):g} s; raise `linger` to wait"
            )
        if not runner.has_delivered:
            causes.append("the last steps of this peer may not have reached the others")
        if runner.is_rounded:
            causes.append("a part of it is rounded, since the exact values have not arrived yet")
        return causes or ["the others have not confirmed in time that they have the same one"]

    def _remarks(self, live: Sequence[Contact], lost: Mapping[str, int]) -> list[str]:
        remarks = []
        if gone := [address for address in lost if lost[address] > self._begun - RECENT_LOSS_TICKS]:
            remarks.append(f"it lacks the last steps of {_listed(gone)}, lost before finishing")
        others = [
            shown for shown in (self.proof, *(contact.final_digests for contact in live)) if shown
        ]
        differing = [
            name
            for name, digest in self._carried.items()
            if VALUE_OF + name not in self.proposals
            and any(shown.get(name, digest) != digest for shown in others)
        ]
        if differing:
            remarks.append(
                f"the peers differ in {_listed(differing)}, since only trained parameters and "
                "floating-point buffers that start finite are averaged; if that is meant, use "
                "model.local"
            )
        return remarks


def vouched(runner: Runner, live: Sequence[Contact], now: int) -> str:
    """The model's digest if its clients and all peers that only dial out show it; otherwise ''."""
    digest = runner.conclude(now)
    clients = set(runner.clients)
    awaited = (contact for contact in live if contact.id in clients or not contact.is_reachable)
    do_all_show = all(contact.final_digests.get(MODEL_DIGEST) == digest for contact in awaited)
    return digest if do_all_show else ""


def _listed(names: list[str]) -> str:
    shown = sorted(names)[:MOST_NAMED]
    if len(names) > MOST_NAMED:
        shown.append(f"{len(names) - MOST_NAMED} more")
    return ", ".join(shown)
