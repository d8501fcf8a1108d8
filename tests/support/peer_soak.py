"""Kills, restarts, freezes and replaces the processes of a team of healmpi.Peer at random.

    bash jobs/test.sh soak peers [MINUTES]
    python tests/support/peer_soak.py --seed 123456       the same choices, but not the same timing

After each few faults all peers that are awake must mix again, and none may end unasked. The first
peer is only frozen, and neither its memory nor its descriptors may grow. In between, the decoders
get random bytes (peer_fuzz.py).
"""

from __future__ import annotations

import argparse
import collections
import random
import statistics
import tempfile
import time
from pathlib import Path

import peer_fuzz
from peer_processes import PLACES, Processes

SURVIVOR, AT_FIRST = 0, 6

FAULTS = ("kill", "restart", "freeze", "thaw", "thaw", "leave", "join", "join", "join")

ALLOWED = {"MB": 5, "descriptors": 30}
"""Growth from the second quarter of the time to the last. Both vary with the size of the team."""

FEWEST_SAMPLES = 40


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("minutes", nargs="?", type=float, default=30.0, help="(default: 30)")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(10**9))
    options = parser.parse_args()
    print(f"seed {options.seed}", flush=True)
    with tempfile.TemporaryDirectory() as folder, Processes(Path(folder)) as team:
        soak(team, random.Random(options.seed), 60 * options.minutes)


def soak(team: Processes, rng: random.Random, seconds: float) -> None:
    team.start(SURVIVOR)
    for place in range(1, AT_FIRST):
        team.start(place, [place - 1])
    team.until_mixed()
    begun, counts, samples, waits = time.monotonic(), collections.Counter(), [], []
    while time.monotonic() < begun + seconds:
        print(f"{time.monotonic() - begun:5.0f} s:", end=" ")
        for _ in range(rng.randint(1, 5)):
            fault, place = _strike(team, rng)
            counts[fault] += 1
            print(f"{fault} {place},", end=" ", flush=True)
            time.sleep(rng.choice((0, 0.1, 0.5, 2)))
        if len(team.running) > len(team.awake) and not team.board["steps"][team.awake].all():
            for place in team.frozen & {SURVIVOR}:  # a newcomer may know no other peer
                team.thaw(place)
        calm = time.monotonic()
        team.until_mixed()
        waits.append(time.monotonic() - calm)
        samples.append(team.usage(SURVIVOR))
        print(
            f"{len(team.awake)} mixed in {waits[-1]:.1f} s; "
            f"{samples[-1][0]:.1f} MB, {samples[-1][1]} descriptors",
            flush=True,
        )
        peer_fuzz.everything(rng.randrange(10**9))
    print(", ".join(f"{count} x {fault}" for fault, count in sorted(counts.items())))
    print(
        f"mixed {len(waits)} times: median {statistics.median(waits):.1f} s, most {max(waits):.1f} s"
    )
    _check_growth(samples)
    print("passed")


def _strike(team: Processes, rng: random.Random) -> tuple[str, int]:
    """Cause one fault, and return it with its place. At least one peer stays awake."""
    awake = team.awake if len(team.awake) > 1 else []
    mortal = [place for place in awake if place != SURVIVOR]
    places = {
        "kill": mortal and sorted(team.running.keys() - {SURVIVOR}),
        "restart": mortal,
        "freeze": awake,
        "thaw": sorted(team.frozen),
        "leave": [place for place in mortal if team.board["steps"][place]],
        "join": sorted({*range(PLACES)} - team.running.keys()),
    }
    fault = rng.choice([one for one in FAULTS if places[one]])
    hubs = [place for place in places[fault] if team.board["is_hub"][place]]
    place = rng.choice(places[fault] + 2 * hubs)
    if fault == "restart":
        team.kill(place)
    if fault in ("restart", "join"):
        # The peer that it names first may be the next to die.
        team.start(place, [rng.choice(team.awake), SURVIVOR], moves=fault == "join")
    else:
        getattr(team, fault)(place)
    return fault, place


def _check_growth(samples: list[tuple[float, int]]) -> None:
    if len(samples) < FEWEST_SAMPLES:
        print("too short to judge the growth of memory and descriptors")
        return
    quarter = len(samples) // 4
    for (unit, allowed), values in zip(ALLOWED.items(), zip(*samples, strict=True), strict=True):
        early, late = map(statistics.median, (values[quarter : 2 * quarter], values[-quarter:]))
        print(f"{unit}: {early:.1f} in the second quarter, {late:.1f} in the last")
        assert late <= early + allowed, f"the first peer has grown by {late - early:.1f} {unit}"


if __name__ == "__main__":
    main()
