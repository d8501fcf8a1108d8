"""Measures what bad links, crashes and newcomers cost a team.

    python jobs/benchmarks/bad_links.py outage slow crashes newcomer
    python jobs/benchmarks/bad_links.py real real-newcomer  # needs root

outage   Four peers with 80 million values, steps of 1.2 s and 100 Mbit/s. In each of four minutes
         another one loses its link for 5 s. Further bytes are those beyond the usual ones of the
         rounds that the team has made.
slow     The same team, once the link of one peer has had 20 Mbit/s for a minute.
crashes  16 peers with 10 MB, steps of 0.5 s and 30 Mbit/s, as in the contest. A random one crashes
         every 2 s on average, and restarts after 6 s. The interval is that of all steps of all lives.
newcomer A fifth peer joins the first team, also through a member with a quarter of the bandwidth, and
         with an outer optimizer. Or one of the four restarts from a checkpoint that is 6 s old.
real     `outage` and `slow` with real peers on test hosts, with a tenth of the model and the links.
         `real-newcomer` does the same for the first case of `newcomer`.

All but those two run the real member and loop in simulated time, with a shrunk model. An interval is the
steps between two averages of a fragment.
"""

import gc
import logging
import random
import statistics
from collections.abc import Callable

from costs.command_line import Parser
from testbed import linked_peers
from testbed.shrunk import EXAMPLE, EXAMPLE_VALUES, ShrunkTeam

from healmpi.peer.simulation.machines import Machines
from healmpi.peer.simulation.network import ticks

MINUTE_S = 60
OUTAGE_S = 5
SLOW_FACTOR = 0.2

CONTEST = Machines(peers=16, step_s=0.5, mbit=30, round_trip_ms=20)
CONTEST_VALUES = 2_500_000
CRASH_S = 2
DOWN_S = 6


OUTER = {"rule": {"outer": "nesterov"}, "learner": {"local_steps": 2}}
ASKED_FACTOR = 0.25
POLL_S = 0.25
TIMEOUT_S = 600


def outage(seed: int) -> str:
    team = ShrunkTeam(seed).settled()
    before = team.model_bytes
    usual = statistics.fmean(team.intervals(MINUTE_S))
    usual_bytes = team.model_bytes - before
    others = []
    further = []
    for victim in range(EXAMPLE.peers):
        before = team.model_bytes
        team.cut_off(victim, OUTAGE_S)
        intervals = team.intervals(MINUTE_S)
        expected = usual_bytes * usual / statistics.fmean(intervals)
        further.append((team.model_bytes - before - expected) / (4 * EXAMPLE_VALUES))
        del intervals[victim]
        others += intervals
    return (
        f"usual interval {usual:.1f}; the others' {statistics.fmean(others):.1f}; further bytes "
        f"{statistics.fmean(further):.2f} models, at most {max(further):.2f}"
    )


def slow(seed: int) -> str:
    team = ShrunkTeam(seed).settled()
    team.limit_link(0, SLOW_FACTOR)
    team.run(MINUTE_S)
    own, *others = team.intervals(MINUTE_S)
    return f"its interval {own:.1f}; the others' at most {max(others):.1f}"


def crashes(seed: int) -> str:
    rng = random.Random(seed)
    team = ShrunkTeam(seed, CONTEST, CONTEST_VALUES).settled(steps=14)
    usual = statistics.fmean(team.intervals(DOWN_S))
    first = [*map(team.counts, team.members)]
    lives = []
    ends_at = team.now + ticks(MINUTE_S / 2)
    while team.now < ends_at:
        victim = rng.choice([*team.members])
        lives.append(team.counts(victim))
        team.kill(victim)
        team.at(team.now + ticks(DOWN_S), team.start_late, victim)
        team.run(rng.expovariate(1 / CRASH_S))
    lives += map(team.counts, team.members)
    steps = sum(life.steps for life in lives) - sum(life.steps for life in first)
    rounds = sum(life.rounds for life in lives) - sum(life.rounds for life in first)
    return f"usual interval {usual:.2f}; with crashes {steps / rounds / usual:.2f} times that"


def newcomer(seed: int) -> str:
    cases = {
        "default": arrival(ShrunkTeam(seed)),
        "through a slow member": arrival(ShrunkTeam(seed), asked_factor=ASKED_FACTOR),
        "outer optimizer": arrival(ShrunkTeam(seed, options=OUTER)),
        "from a checkpoint": arrival(ShrunkTeam(seed), restarts=True),
    }
    return "".join(f"\n  {name}: {text}" for name, text in cases.items())


def arrival(team: ShrunkTeam, asked_factor: float = 1, restarts: bool = False) -> str:
    """The others are the members that stay, and have a usual link."""
    team.settled().limit_link(0, asked_factor)
    team.run(MINUTE_S / 2)
    number = EXAMPLE.peers - restarts
    others = [other for other in range(number) if other or asked_factor == 1]
    usual = team.intervals(MINUTE_S / 2)[others[-1]]
    saved = team.saved(number) if restarts else None
    if restarts:
        team.kill(number)
        team.run(DOWN_S)
    before = {other: team.counts(other) for other in others}
    begun_at = team.now
    team.start_late(number, saved=saved)

    def await_stage(holds: Callable[[], bool]) -> str:
        while not holds():
            if team.now > begun_at + ticks(TIMEOUT_S):
                raise TimeoutError(f"the newcomer has not caught up within {TIMEOUT_S} s")
            team.run(POLL_S)
        seconds = (team.now - begun_at) / ticks(1)
        return f"{seconds:.1f} s (the others' interval {max(team.intervals_since(before)):.1f})"

    trains = await_stage(lambda: team.loops[number].is_in_team)
    exact = await_stage(lambda: not team.node(number).is_rounded)
    return f"usual interval {usual:.1f}; it trains after {trains}, and is exact after {exact}"


def real_newcomer(seed: int) -> str:
    return linked_peers.measure_newcomer()


def real(seed: int) -> str:
    return linked_peers.measure(OUTAGE_S, SLOW_FACTOR, victim=seed % EXAMPLE.peers)


PARTS = {
    part.__name__.replace("_", "-"): part
    for part in (outage, slow, crashes, newcomer, real, real_newcomer)
}


def main() -> None:
    parser = Parser(__doc__)
    parser.add_argument("parts", nargs="+", choices=[*PARTS])
    parser.add_argument("--seeds", nargs="+", type=int, default=[1])
    options = parser.parse_args()
    logging.getLogger("healmpi").setLevel(logging.ERROR)
    gc.freeze()
    for name in options.parts:
        for seed in options.seeds:
            print(f"{name}, seed {seed}: {PARTS[name](seed)}", flush=True)


if __name__ == "__main__":
    main()
