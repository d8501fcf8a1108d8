"""The work of the leader: it learns from their pulses which nodes live, and names the hubs."""

import math
import statistics
from typing import Any, NamedTuple

from healmpi.node import NEVER
from healmpi.node.pace import Pace
from healmpi.overlay.roster import choice, repair
from healmpi.state import Stateful

UNKNOWN = 2**31 - 1
"""The cost of a link that has not been measured. It is also the largest cost."""

ELECTION_HOPS = 4
"""A new leader waits this long for pulses and for better leaders, before it names hubs."""

CHECK_HOPS = 5
"""When in its cycle the leader looks for silent nodes."""

LATEST_HOPS = 3
"""How late a repeated pulse arrives."""

SHARE_OF_TRAINING = 0.015
SHARE_OF_HOP = 0.25
"""No more hubs are named once each receives its slices in these shares of a training or a hop.

Nor are they once that is faster than a typical node can send its model.
"""

CALM_ROUNDS = 2
"""For so long after the loss of a hub, few slices change."""

WORST_REPAIR = 2.5
"""All slices change nonetheless if changing few would be more than so many times as slow."""

OUTDATED, CURRENT, SETTLED = range(3)
"""The standing of a node: it lacks the global model, has it, or also has its outer momentum."""

STANDINGS = 4
"""A report has the standing in its two lowest bits."""

MOST_UNSETTLED = 0.25
"""If a larger share of the nodes lacks the momentum, as under frequent faults, hubs may lack it."""

ORDINARY, UNREACHABLE = range(2)
"""The duty of a node: it may be a hub, or it accepts no connections."""


class Report(NamedTuple):
    """What a node tells its leader. Duty and standing travel as one number.

    - cost: of its link
    - weight: 0 unless it trains
    """

    cost: int
    duty: int
    standing: int
    weight: int

    @staticmethod
    def of(cost: int, duty_and_standing: int, weight: int) -> Report:
        duty, standing = divmod(duty_and_standing, STANDINGS)
        return Report(cost, duty, standing, weight)


HEAD = 4
"""Number of ids before the hubs of a roster."""


class Roster(NamedTuple):
    """What the leader tells all nodes.

    - clients: number of nodes that send changes, the hubs included
    - transfer: ticks in which the busiest hub receives the slices of all of them
    - has_model: 1 if the hubs have the global model; 0 if no node has it
    - weight: the sum of the weights of all nodes; the share of a node is its part of that
    - hubs, shares: in the order of the slices; see choice.py
    """

    clients: int = 0
    transfer: int = 0
    has_model: int = 0
    weight: int = 0
    hubs: tuple[int, ...] = ()
    shares: tuple[int, ...] = ()

    def as_ids(self) -> tuple[int, ...]:
        return self.clients, self.transfer, self.has_model, self.weight, *self.hubs, *self.shares

    @staticmethod
    def of(ids: tuple[int, ...]) -> Roster:
        clients, transfer, has_model, weight = ids[:HEAD]
        middle = (HEAD + len(ids)) // 2
        hubs = ids[HEAD:middle]
        shares = ids[middle:]
        return Roster(clients, transfer, has_model, weight, hubs, shares)

    @staticmethod
    def clients_in(ids: tuple[int, ...]) -> int:
        """`Roster.of(ids).clients`, without copying the hubs. A hub needs it for each slice."""
        return ids[0]


class Leader(Stateful):
    """What a node knows while it leads.

    - followers: node -> when it was last heard, and the arguments of `Report.of`
    - roster: the last one, as ids; it has no hubs at first
    - wake: when `review` must be called
    """

    _calm_at = 0  # when all slices may change again

    def __init__(self, settings: Any):
        self._settings = settings
        self.resign()

    def resign(self) -> None:
        """Forget everything."""
        self.followers: dict[int, tuple[int, ...]] = {}
        self.roster = self._before = Roster().as_ids()
        self.wake = self._check_at = self._publish_at = NEVER
        self._begun: int | None = None  # the tick in which the cycle began
        self._period = self._delay = 0

    def take_office(self, tick: int, pace: Pace, before: tuple[int, ...]) -> None:
        """Begin to lead. before: the roster of the last leader, whose live hubs can stay."""
        self.resign()
        self._before = before
        self.wake = self._publish_at = tick + ELECTION_HOPS * pace.hop

    @property
    def is_alone(self) -> bool:
        """Whether the election is over and no other node follows."""
        return len(self.followers) < 2 and self._publish_at == NEVER

    def begin_cycle(self, tick: int, pace: Pace) -> None:
        if self._begun is not None and self._check_at == NEVER:
            self._period = tick - self._begun
            self._check_at = tick + CHECK_HOPS * pace.hop
            self.wake = min(self.wake, self._check_at)
        self._begun = tick
        self._delay = 0

    def hear(self, tick: int, node: int, report: tuple[int, ...], pace: Pace) -> None:
        """Note a pulse. News wait for further ones, on a fast network longer each time."""
        last_report = self.followers[node][1:] if node in self.followers else None
        self.followers[node] = tick, *report
        if report != last_report and self._publish_at == NEVER:
            self._delay = max(2 * pace.hop, min(2 * self._delay, pace.work // 8))
            self._publish_at = tick + self._delay
            self.wake = min(self.wake, self._publish_at)

    def review(self, tick: int, pace: Pace) -> bool:
        """Drop silent nodes, and choose the hubs. Returns whether all nodes must learn of it now."""
        if self._check_at <= tick:
            oldest = tick - self._period - LATEST_HOPS * pace.hop
            self._check_at = NEVER
            self.followers = {
                node: (heard_at, *report)
                for node, (heard_at, *report) in self.followers.items()
                if heard_at >= oldest
            }
        if self._publish_at <= tick:
            self._publish_at = NEVER
        self.wake = min(self._check_at, self._publish_at)
        if len(self.followers) < 2:
            return False  # it is more likely that this node is cut off than that it is the last
        reports = {node: Report.of(*report) for node, (_, *report) in self.followers.items()}
        if all(report.duty == UNREACHABLE for report in reports.values()):
            return False  # this node was frozen, and has dropped itself until its next cycle
        old = Roster.of(self.roster)
        new = self._roster(tick, reports, old if old.hubs else Roster.of(self._before), pace)
        self.roster = new.as_ids()
        return new._replace(transfer=0) != old._replace(transfer=0)

    def _roster(self, tick: int, reports: dict[int, Report], old: Roster, pace: Pace) -> Roster:
        # If no node has the global model, the models of the hubs take its place.
        reachable = {node: report for node, report in reports.items() if report.duty != UNREACHABLE}
        best = max(report.standing for report in reachable.values())
        least = min(best, CURRENT)
        current = [report.weight for report in reports.values() if report.standing >= least]
        costs = {node: reachable[node].cost for node in _candidates(reachable, best, old.hubs)}
        slowest = max({*costs.values()} - {UNKNOWN}, default=0)
        costs = {node: max(1, min(cost, slowest)) for node, cost in costs.items()}
        typical = statistics.median_low(costs.values())
        if not self._settings.by_capacity:
            costs = dict.fromkeys(costs, typical)
        enough = max(SHARE_OF_HOP * pace.hop, SHARE_OF_TRAINING * pace.work, typical) / len(current)
        if not costs.keys() >= {*old.hubs}:
            self._calm_at = tick + CALM_ROUNDS * (pace.work + old.transfer + 2 * pace.hop)
        shares = self._shares(tick, reports, old, costs, enough)
        weight = sum(report.weight for report in reports.values())
        # Nodes whose cycles begin at other times notice the last leader's death up to a cycle later.
        if not self._period and pace.lag > pace.work + 2 * pace.hop:
            weight = max(weight, Roster.of(self._before).weight)
        return Roster(
            clients=sum(weight > 0 for weight in current),
            transfer=min(UNKNOWN, int(len(current) * choice.load(shares, costs))) if slowest else 0,
            has_model=int(best != OUTDATED),
            weight=min(UNKNOWN, weight),
            hubs=tuple(shares),
            shares=tuple(shares.values()),
        )

    def _shares(
        self,
        tick: int,
        reports: dict[int, Report],
        old: Roster,
        costs: dict[int, int],
        enough: float,
    ) -> choice.Shares:
        """For the last arguments see `choice.chosen`."""
        before = dict(zip(old.hubs, old.shares, strict=True))
        most = self._settings.most_hubs
        if all(report.duty == ORDINARY for report in reports.values()):
            most = min(most, math.ceil(self._settings.hub_share * len(costs)))
            has_costs = any(0 < reports[node].cost < UNKNOWN for node in costs)
            are_measured = all(reports[node].cost < UNKNOWN for node in costs)
            anew = choice.chosen(costs, before, enough if has_costs else 1, most, are_measured)
        else:
            anew = choice.shared(costs, before, max(1, enough), most)
        if 2 * len(before.keys() & costs.keys()) <= len(before):  # there is little to keep
            self._calm_at = tick
        if tick >= self._calm_at:
            return anew
        repaired = repair.repaired(costs, before, enough, most)
        is_bearable = choice.load(repaired, costs) <= WORST_REPAIR * choice.load(anew, costs)
        return repaired if is_bearable else anew


def _candidates(reports: dict[int, Report], best: int, hubs: tuple[int, ...]) -> list[int]:
    """The nodes that may be hubs. best: the best standing of all."""
    candidates = [node for node, report in reports.items() if report.standing == best]
    if best != SETTLED:
        return candidates
    unsettled = [node for node, report in reports.items() if report.standing == CURRENT]
    are_needed = len(unsettled) > MOST_UNSETTLED * len(reports)
    return candidates + [node for node in unsettled if are_needed or node in hubs]
