"""Teams of round_team.py under one lasting fault, during which they must go on averaging.

8. Members that a fault does not separate keep getting each other's steps, in the time of
   invariant 7 for their own links. A member with a slow link does so in the time for that link.
   All share that link if they wait for each other, or if the options allow no other hub.
9. The absence of one member for less than a minute ends without a merge.
"""

from __future__ import annotations

import random

from support.peer.round.round_team import MS, SUSPICION, Team

SECONDS = {5: 100, 20: 60, 45: 18, 75: 20, 3600: 1}
"""How long a fault lasts, and how often."""

MOST_STEPS = 25
"""In a long fault the steps are longer, so that a member makes about so many."""


# Each fault yields the groups that must average while it lasts.


def absence(team, victim, others):
    victim.sides = frozenset({"away"})
    yield [others]
    victim.sides = frozenset()


def freeze(team, victim, others):
    victim.backlog = []
    yield [others]
    team.thaw(victim)


def partition(team, victim, others):
    side = [victim, others[0]]
    for member in side:
        member.sides = frozenset({"away"})
    yield [side, others[1:]]
    for member in side:
        member.sides = frozenset()


def cut_pair(team, victim, others):
    team.broken.append({victim.id, others[0].id})
    team.alert_detectors()
    team.run(6 * SUSPICION)  # to find a leader, and then hubs, that both reach
    yield [[victim, *others]]
    team.broken.clear()


def slow_link(team, victim, others):
    usual = victim.transfer, victim.download
    slow = team.rng.choice((1, 4)) * team.model_transfer
    victim.transfer, victim.download = team.rng.choice(((slow, slow), (slow, 0), (0, slow)))
    for _ in range(3):  # until the link is measured
        team.expect_average(complaint="8: a slow link starves")
    is_only_hub = team.planner.most_hubs == 1 and victim.node.view.hubs == (victim.id,)
    yield [[victim, *others]] if team.waits or is_only_hub else [others, [victim, *others]]
    victim.transfer, victim.download = usual
    team.run(max(0, victim.link_free_at - team.now, victim.downlink_free_at - team.now))


FAULTS = absence, absence, freeze, partition, cut_pair, slow_link


def ordeal(seed: int, fault=None, seconds=None) -> Team:
    """Raises AssertionError with the number of an invariant that does not hold."""
    rng = random.Random(seed)
    fault = fault or rng.choice(FAULTS)
    seconds = seconds or rng.choices([*SECONDS], [*SECONDS.values()])[0]
    team = Team(rng, rng.randint(3, 5), seed % 2, fragments=rng.choice((4, 8, 32)))
    team.slowness = max(1, seconds // MOST_STEPS)
    for id in range(team.size):
        team.start(id, "trainer")
    team.run(SUSPICION)
    team.expect_average()
    merges = team.merges

    victim, *others = rng.sample([*team.members.values()], team.size)
    begun_at = team.now
    for groups in fault(team, victim, others):
        ends_at = team.now + 1000 * MS * seconds
        team.await_detection()
        while team.now < ends_at:
            for group in groups:
                if len(group) > 1:
                    team.expect_average(group, f"8: no average during a {fault.__name__}")
    is_short = team.now - begun_at < 55_000 * MS
    team.expect_recovery()
    if fault in (absence, freeze) and is_short and not team.rules.outer:
        assert team.merges == merges, "9: a short absence ends in a merge"
    return team
