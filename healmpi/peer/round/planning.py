"""How a leader chooses hubs, precision and window from what the members measure. Times are ticks.

The age of an average matters more than how often it comes. So the window has only as many bytes as
return within a part of a step, and the precision falls until the whole model fits into them.
"""

import math
import operator
import statistics
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from healmpi.algorithms.codecs.changes import packed_bytes
from healmpi.node import TICKS_IN_S
from healmpi.peer.round.placement import placed
from healmpi.peer.round.scaling import planned_scaling
from healmpi.peer.round.views import Codec, Limit, Profile, Speed, TeamPace, View

AUTOMATIC_CODECS: tuple[Codec, ...] = ("none", "int8", "int4", "int2")

RETURN_STEPS = 0.6
"""The steps in which a window shall return. It also waits at the hubs for the last trainer."""

USUAL_AGE_STEPS = 1.25
"""The steps from one window to the next."""

SHORTEST_STEP_TICKS = TICKS_IN_S // 50
"""Shorter steps count as this long, since threads alone delay a message by some milliseconds."""

FIRST_WINDOW_BYTES = 2**15
LEAST_WINDOW_BYTES = 2**14
"""Until the links are measured, and however slow they are: fewer bytes would be mostly headers."""

CHEAP_BYTES_IN_S = 10**7
"""Beyond this rate, encryption costs more processor time than a lower precision does."""

FLOAT32_S = 1
"""A member's last changes travel as float32 if that takes at most so long."""

TOLERANCE = 1.25
"""A pace is kept until the measurements differ from it by this factor."""

WINDOW_BAND = 0.75, 1.1
"""The same for the window. It grows sooner, since a small one makes the links seem slow."""

NOISE = 2
SCALING_NOISE = 1.15
"""A difference up to this factor must also last for a while."""

SLOW_STEP_FACTOR = 1.6
SLOW_LINK_FACTOR = 3
"""Nobody waits for a member whose steps, or whose lag, are so many times the usual ones.

With scaled moves, the usual steps are those of the fastest.
"""

WAITING_TICKS = 10 * TICKS_IN_S
WAITING_STEPS = 10
"""How long hubs wait for a live trainer if all loops wait for their averages."""


class Threshold(NamedTuple):
    """The multiples of the usual link at which a member enters a class, and leaves it again."""

    entry: float
    exit: float

    def members(self, ratios: Mapping[int, float], before: Container[int]) -> tuple[int, ...]:
        is_beyond = operator.gt if self.entry > 1 else operator.lt
        return tuple(
            member
            for member, ratio in ratios.items()
            if is_beyond(ratio, self.exit if member in before else self.entry)
        )


SLOW = Threshold(0.35, 0.55)
"""Nobody waits for such a link."""

WEAK = Threshold(0.55, 0.85)
"""It serves no fragments, which nearly halves its load."""

STRONG = Threshold(2.2, 0.9)
STRONG_LOAD = 3
"""It serves so many times as many as the others."""


@dataclass(frozen=True, slots=True)
class Planner:
    """Plans the views of one team.

    - fragments, fragment_values: their number, and the length of the longest
    - most_bytes: that a member may have under way
    - codec: None if the team chooses it
    - steps, period: the least steps and time between rounds
    - is_fixed: each member counts them by itself. Otherwise the first one calls the others
    - slack: allowed for any message beyond the measured times
    - most_hubs, hub_share, by_capacity: as in overlay/roster/topology.py
    - scale: the bytes for which each byte stands; 1 unless a simulation has shrunk the model
    """

    fragments: int
    fragment_values: int
    most_bytes: int
    codec: Codec | None = None
    steps: int = 1
    period: int = 0
    is_fixed: bool = False
    slack: int = TICKS_IN_S // 10
    most_hubs: int = 64
    hub_share: float = 1.0
    by_capacity: bool = True
    scale: float = 1

    @property
    def is_sparse(self) -> bool:
        """Whether the user wants fewer rounds than steps."""
        return self.steps > 1 or self.period > 0

    def plan(self, members: Sequence[Profile], before: View) -> View:
        """The next view, without its number."""
        trainers = [member for member in members if member.weight and not member.is_leaving]
        stepping = [member for member in trainers if member.is_stepping]
        step_time = _usual(member.speed.step_time for member in stepping)
        view = self._with_hubs(self._with_links(members, before), step_time, before)
        level = [member for member in stepping if not (member.is_behind or member.id in view.slow)]
        near = {member.id for member in self._well_connected(level or stepping, step_time)}
        pace_time = step_time
        if all(member.scales for member in trainers):
            times = (member.speed.step_time for member in stepping if member.id in near)
            pace_time = min(filter(None, times), default=0)
        longest_step = max(SLOW_STEP_FACTOR * pace_time, SHORTEST_STEP_TICKS)
        all_wait = all(member.waits for member in trainers)
        awaited = [
            member
            for member in trainers
            if all_wait or (member.id in near and member.speed.step_time <= longest_step)
        ]
        if len(members) == 1:
            pace = TeamPace(window=self.most_window("none"))
        elif awaited or len(before.members) < 2:
            pace = self._pace(awaited, view.hubs, all_wait, before.pace)
        else:
            pace = before.pace
        scaling = planned_scaling(members, before.scaling)
        awaited_ids = tuple(member.id for member in awaited)
        return view._replace(awaited=awaited_ids, pace=pace, scaling=scaling)

    # Hubs.

    def _with_links(self, members: Sequence[Profile], before: View) -> View:
        """A view with the classes of links. Beyond the whole model in a step, all are equal."""
        if len(members) <= 2:  # both measure the same links
            return View(members=tuple(members))
        speeds = [member.speed for member in members if member.weight]
        step_time = min(filter(None, (speed.step_time for speed in speeds)), default=0)
        round_time = max(self.steps * step_time, self.period, before.pace.pause)
        allowed = max(RETURN_STEPS * round_time, self.slack, SHORTEST_STEP_TICKS)
        ample = TICKS_IN_S * self.fragments * self._bytes(before.pace.codec) / allowed
        links = [speed.link for speed in speeds if speed.link]
        usual = statistics.median_high(links or [0])
        if len(before.hubs) == 2 and len(members) == 3:  # the hubs measure only their slower link
            usual = max(links, default=0)
        ratios = {
            member.id: min(ample, member.speed.link) / min(ample, usual)
            for member in members
            if member.speed.link and usual
        }
        # A slow loop sends larger bursts, which flatter its link.
        in_step = {hub: ratios[hub] for hub in before.hubs if hub in ratios.keys() & before.awaited}
        for hub in ratios.keys() & before.hubs:  # the more it serves, the slower its link seems
            ratios[hub] *= max(1, before.part_of(hub) * min(len(before.members), self.fragments))
        return View(
            members=tuple(members),
            slow=SLOW.members(ratios, before.slow),
            weak=WEAK.members(ratios, before.weak) if self.by_capacity else (),
            strong=STRONG.members(in_step, before.strong) if self.by_capacity else (),
        )

    def _with_hubs(self, view: View, step_time: int, before: View) -> View:
        hubs = self._hubs(view, step_time, before.hubs)
        if {*hubs} == {*before.hubs} and view.strong == before.strong:
            return view._replace(hubs=before.hubs, placement=before.placement)
        loads = {hub: STRONG_LOAD if hub in view.strong else 1 for hub in hubs}
        former = [*map(before.hub_of, range(self.fragments))]
        return view._replace(hubs=hubs, placement=placed(loads, former))

    def _well_connected(self, members: Sequence[Profile], step_time: int) -> list[Profile]:
        lags = [member.speed.lag for member in members if member.speed.lag]
        usual_lag = statistics.median_high(lags or [0])  # two members measure the same links
        longest = SLOW_LINK_FACTOR * usual_lag + step_time + self.slack
        return [member for member in members if member.speed.lag <= longest]

    def _hubs(self, view: View, step_time: int, before: Sequence[int]) -> tuple[int, ...]:
        members = view.members
        unreached = {other for member in members for other in member.unreached}
        able = [member for member in members if not member.dials_out] or members
        able = [member for member in able if member.id not in unreached] or able
        able = [member for member in able if member.is_current] or able
        able = [member for member in able if not member.is_behind] or able
        chosen = [member for member in able if member.is_elected]
        count = self.most_hubs
        if not chosen:
            chosen = self._well_connected(able, step_time) if self.by_capacity else [*able]
            chosen = [member for member in chosen if member.id not in view.weak] or chosen
            if not step_time:  # nobody trains, and other hubs would only delay the last changes
                chosen = [member for member in able if member in chosen or member.id in before]
            # A second hub shows whether a long lag is due to the first one.
            count = min(count, max(2, self.fragments), math.ceil(self.hub_share * len(members)))
        dedicated = [member.id for member in able if member.is_dedicated]
        others = [member.id for member in chosen if not member.is_dedicated]
        others.sort(key=lambda member: member not in before)
        hubs = [*dedicated, *others][: min(self.most_hubs, max(count, len(dedicated)))]
        return tuple(hubs)

    # The pace.

    def _pace(
        self, awaited: Sequence[Profile], hubs: Sequence[int], all_wait: bool, before: TeamPace
    ) -> TeamPace:
        speeds = [member.speed for member in awaited]
        usual = Speed(*map(_usual, zip(*speeds, strict=True)))
        interval = max(self.steps * usual.step_time, self.period)
        codec = self.codec or self._codec(usual, interval, before.codec)
        window = self.window_for(usual, codec)
        if usual.rate:
            # One fragment takes its hub's link as long as one for each hub takes all links.
            training_hubs = sum(member.id in hubs for member in awaited)
            window = max(window, min(training_hubs, self.most_window(codec)))
        limit: Limit = "link" if window < self.fragments else ""
        round_time = USUAL_AGE_STEPS * usual.step_time * self.fragments / window
        pause = 0
        if self.is_sparse and interval >= round_time:
            limit = "options"
        elif usual.period > round_time > 0 and not all_wait:
            limit = "processor"
            pause = usual.period - usual.step_time

        gathering = 2 * (usual.step_time + usual.lag) + self.slack
        if usual.rate:
            gathering += TICKS_IN_S * window * self._bytes(codec) // usual.rate
        if self.is_fixed:
            gathering += interval // 2
        if all_wait and speeds:
            window = self.most_window(codec)
            gathering += WAITING_TICKS + WAITING_STEPS * usual.step_time
        pace = TeamPace(codec, window, pause, gathering, limit)
        return before if self._is_near(pace, before) else pace

    def _codec(self, usual: Speed, interval: int, before: Codec) -> Codec:
        step_time = max(usual.step_time, SHORTEST_STEP_TICKS)
        rarity = max(1, interval / step_time / 2)
        room = self._returning_bytes(usual)
        if usual.step_time:
            room = min(room, CHEAP_BYTES_IN_S / self.scale * step_time / TICKS_IN_S)
        for codec in AUTOMATIC_CODECS:
            needed = self.fragments * self._bytes(codec)
            margin = TOLERANCE**2 if self._bytes(codec) > self._bytes(before) else 1
            if needed <= max(LEAST_WINDOW_BYTES / self.scale, rarity * room / margin):
                break
        return codec

    def window_for(self, speed: Speed, codec: Codec) -> int:
        """How many fragments return in time at this speed."""
        count = round(self._returning_bytes(speed) / self._bytes(codec))
        return max(1, min(count, self.most_window(codec)))

    def window_when_late(self, speed: Speed, codec: Codec, held: int) -> int:
        """That of a slow link, whose changes wait so long at the hubs for the others' next round."""
        busy_bytes = speed.link * (speed.step_time + speed.round_trip + held) / TICKS_IN_S
        return min(1 + round(busy_bytes / self._bytes(codec)), self.most_window(codec))

    def is_fast(self, speed: Speed) -> bool:
        """Whether the whole model as float32 returns soon, as far as is known."""
        return not 0 < FLOAT32_S * speed.rate < self.fragments * self._bytes("none")

    def most_window(self, codec: Codec) -> int:
        return max(1, min(self.fragments, self.most_bytes // self._bytes(codec)))

    def _bytes(self, codec: Codec) -> int:
        return packed_bytes(codec, self.fragment_values)

    def _returning_bytes(self, speed: Speed) -> float:
        if not speed.rate:
            return FIRST_WINDOW_BYTES / self.scale
        allowed = RETURN_STEPS * max(speed.step_time, speed.round_trip, SHORTEST_STEP_TICKS)
        return max(LEAST_WINDOW_BYTES / self.scale, speed.rate * allowed / TICKS_IN_S)

    def _is_near(self, pace: TeamPace, before: TeamPace) -> bool:
        return (
            (pace.codec, pace.limit) == (before.codec, before.limit)
            and WINDOW_BAND[0] <= pace.window / max(1, before.window) <= WINDOW_BAND[1]
            and _are_near(pace.pause, before.pause, TOLERANCE)
            and _are_near(pace.gathering, before.gathering, TOLERANCE**2)
        )


def is_urgent(planned: View, before: View) -> bool:
    """Whether two plans for the same members differ by more than noise may cause."""
    if (planned.awaited, planned.slow) != (before.awaited, before.slow):
        return True
    pairs = zip(planned.scaling[:2], before.scaling[:2], strict=True)
    return not (
        _are_near(planned.pace.window, before.pace.window, NOISE)
        and _are_near(planned.pace.gathering, before.pace.gathering, NOISE)
        and all(_are_near(*pair, SCALING_NOISE) for pair in pairs)
    )


def _usual(figures: Iterable[int]) -> int:
    """The lower median of those that are known, or 0."""
    return statistics.median_low([*filter(None, figures)] or [0])


def _are_near(first: int, second: int, factor: float) -> bool:
    return max(first, second) <= factor * min(first, second)
