"""Runs simulated teams of the streamed round under random faults, and asserts its invariants.

    bash jobs/test.sh soak rounds 10000              so many new seeds
    bash jobs/test.sh soak rounds 1 --seed 123456    repeat this one

round_record.py and round_team.py state the invariants. Each seed runs with plain and with scaled
moves, one of them with rounded newcomers, and also runs round_fuzz.py. Every fifth has a lasting fault
of round_ordeals.py too.
"""

from __future__ import annotations

import argparse
import random
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3]))  # tests/

from support.peer.round import round_fuzz
from support.peer.round.round_ordeals import ordeal
from support.peer.round.round_team import MS, Team

KINDS = (*["trainer"] * 6, "dials out", "dials out", "evaluator", "hub")
SIZES = {(1, 5): 880, (6, 12): 105, (13, 40): 12, (41, 99): 2, (100, 100): 1}
"""Of a thousand teams, so many begin with a size in this range."""


# Each fault begins now, and ends within its duration.


def kill(team, victim, duration):
    team.kill(victim)


def restart(team, victim, duration):
    team.kill(victim)
    team.after(duration, None, team.start, victim.id, team.rng.choice(KINDS))


def join(team, victim, duration):
    team.start(1000 + len(team.lives), team.rng.choice(KINDS))


def leave(team, victim, duration):
    victim.leaves = True
    team.after(0, victim, victim.stop)


def freeze(team, victim, duration):
    victim.backlog = victim.backlog or []
    team.after(duration, None, team.thaw, victim)


def partition(team, victim, duration):
    """It divides the sides of the partitions that are still open."""
    cut = object()
    part = team.rng.choice((0, 0.3, 0.5))
    side = [other for other in team.members.values() if other is victim or team.rng.random() < part]

    def switch():
        for member in side:
            member.sides ^= {cut}

    switch()
    team.after(duration, None, switch)


def break_connection(team, victim, duration):
    pair = {victim.id, team.rng.choice([*team.members])}
    team.broken.append(pair)
    team.after(duration, None, team.broken.remove, pair)


def lose_messages(team, victim, duration):
    team.loss = team.rng.choice((0.02, 0.1, 0.4))
    team.after(duration, None, setattr, team, "loss", 0.0)


FAULTS = kill, restart, join, leave, freeze, partition, partition, break_connection, lose_messages


def life(seed: int, scales: bool = False, rounds: bool = False) -> Team:
    """Raises AssertionError with the number of an invariant that does not hold."""
    rng = random.Random(seed)
    (sizes,) = rng.choices([*SIZES], [*SIZES.values()])
    team = Team(rng, rng.randint(*sizes), scales)
    team.rounds = rounds
    for id in rng.sample(range(1000), team.size):
        team.start(id, rng.choice(KINDS))
        team.run(rng.randrange(1000 * MS // team.size))
    team.run(rng.randrange(2500 * MS))
    _suffer_faults(team)
    if all(member.dials_out or member.leaves for member in team.members.values()):
        team.start(2000, "hub")
    for member in team.members.values():
        member.leaves = False
    team.expect_recovery()
    return team


def _suffer_faults(team):
    rng = team.rng
    calm_at = team.now
    for fault in rng.choices(FAULTS, k=rng.randint(0, 7)):
        if not team.members:
            break
        victim = rng.choice([*team.members.values()])
        view = victim.node.view
        victim = team.members.get(rng.choice((victim.id, view.leader, view.hub_of(0))), victim)
        duration = rng.randrange(rng.choice((300, 3000, 8000, 8000)) * MS)
        fault(team, victim, duration)
        team.alert_detectors()
        calm_at = max(calm_at, team.now + duration)
        team.run(rng.randrange(rng.choice((100, 2500)) * MS))
    team.run(max(0, calm_at - team.now))


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("seeds", nargs="?", type=int, default=1000, help="how many (default: 1000)")
    fresh = random.SystemRandom().randrange(10**9)
    parser.add_argument("--seed", type=int, default=fresh, help="the first; each further adds 1")
    options = parser.parse_args()
    failed = largest = merges = 0
    for seed in range(options.seed, options.seed + options.seeds):
        try:
            round_fuzz.damaged_batches(seed)
            round_fuzz.odd_messages(seed)
            round_fuzz.odd_answers(seed)
            life(seed, scales=True, rounds=seed % 2 == 0)
            team = life(seed, rounds=seed % 2 == 1)
            if seed % 5 == 0:
                ordeal(seed)
        except Exception as error:
            if options.seeds == 1:
                raise
            failed += 1
            print(f"seed {seed}: {error!r}", flush=True)
        else:
            largest = max(largest, team.size)
            merges += team.merges
    print(
        f"{options.seeds} seeds from {options.seed}: {failed} failed; up to {largest} members, "
        f"{merges} merges, {time.process_time():.0f} s of processor time"
    )
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
