"""Kills, restarts, freezes and replaces the processes of a team of healmpi.Peer at random.

    bash jobs/test.sh soak peers [MINUTES]
    python tests/support/peer/peer_soak.py --seed 123456       the same choices, but not the same timing

The team has peers that listen, peers that only dial out, and `healmpi hub`, all with checkpoints.
After each few faults all peers that are awake must mix again, the hubs must follow, and none may end
unasked. In between, the decoders get random bytes (peer_fuzz.py). With an odd seed, each member has
its own key.

For the first two thirds of the time, one member of each kind is only frozen, and neither its memory
nor its descriptors may grow. After that all die, again and again. Some return, in random order, and
must agree on the furthest state that one of them has saved.
"""

from __future__ import annotations

import argparse
import collections
import random
import statistics
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))  # tests/

import numpy as np
from support.peer.peer_processes import PLACES, Kind, Processes
from support.peer.protocol import peer_fuzz

from healmpi.peer.protocol.membership.discovery import RECENT_CONTACTS

SURVIVORS = {0: Kind.LISTENER, 1: Kind.HUB, 2: Kind.CALLER}
"""Their places. They die only when all do."""

ANCHORS = 0, 1
"""The survivors that every member has in `join`."""

AT_FIRST = 6
KINDS = Kind.LISTENER, Kind.LISTENER, Kind.CALLER, Kind.CALLER, Kind.HUB

FAULTS = ("kill", "terminate", "restart", "freeze", "leave", *["thaw"] * 2, *["join"] * 4)
ARRIVALS = {"restart", "thaw", "join"}
GAPS_S = 0, 0.1, 0.5, 2

FUZZING_PERIOD = 5
"""Fuzzing takes as long as a few faults, so it follows only one mixing in so many."""

SURVIVING_SHARE = 2 / 3
RETURNING_SHARE = 0.6
WIPED_SHARE = 0.3

ALLOWED = {"MB": 5, "descriptors": 15}
"""Growth of a survivor over the second half of its life."""

FEWEST_MIXINGS = 12
"""In each half, so a short soak takes some minutes."""

FORMER_ADDRESSES = 4 * RECENT_CONTACTS
"""Members keep calling these at random, with descriptors for each. Among few, more calls coincide."""

SETTLING_S = 10
MEASURED_S = 90


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("minutes", nargs="?", type=float, default=30.0, help="(default: 30)")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(10**9))
    options = parser.parse_args()
    print(f"seed {options.seed}", flush=True)
    with (
        tempfile.TemporaryDirectory() as folder,
        Processes(Path(folder), saves=True, invites=options.seed % 2 == 1) as team,
    ):
        Soak(team, random.Random(options.seed)).run(60 * options.minutes)


class Soak:
    def __init__(self, team: Processes, rng: random.Random):
        self._team = team
        self._rng = rng
        self._begun = time.monotonic()
        self._counts: collections.Counter[str] = collections.Counter()
        self._waits_s: list[float] = []

    @property
    def _elapsed_s(self) -> float:
        return time.monotonic() - self._begun

    def run(self, seconds: float) -> None:
        team = self._team
        for place in range(AT_FIRST):
            team.start(place, ANCHORS[:place], kind=SURVIVORS.get(place, self._rng.choice(KINDS)))
        self._mix()
        self._fill_directories()

        half_s = SURVIVING_SHARE * seconds / 2
        self._faults_for(half_s)
        early = self._usage_of_survivors()
        self._faults_for(half_s)
        late = self._usage_of_survivors()
        for kind, before, after in zip(SURVIVORS.values(), early, late, strict=True):
            _check_growth(kind, before, after)

        end_s = self._elapsed_s + (1 - SURVIVING_SHARE) * seconds
        while self._elapsed_s < end_s:
            self._end_all()
            self._bring_back()
            self._few_faults()

        print(", ".join(f"{count} x {fault}" for fault, count in sorted(self._counts.items())))
        waits = f"median {statistics.median(self._waits_s):.1f} s, most {max(self._waits_s):.1f} s"
        print(f"mixed {len(self._waits_s)} times: {waits}")
        print("passed")

    def _fill_directories(self) -> None:
        team = self._team
        places = range(AT_FIRST, PLACES)
        for _ in range(0, FORMER_ADDRESSES, len(places)):
            for place in places:
                team.start(place, ANCHORS, moves=True, kind=Kind.LISTENER)
            self._mix()
            team.kill(*places)

    def _faults_for(self, seconds: float) -> None:
        end_s = self._elapsed_s + seconds
        for _ in range(FEWEST_MIXINGS):
            self._few_faults()
        while self._elapsed_s < end_s:
            self._few_faults()

    def _usage_of_survivors(self) -> np.ndarray:
        """A row of means for each. They are alone and awake for that, since usage follows the team."""
        team = self._team
        team.kill(*team.running.keys() - SURVIVORS.keys())
        for place in sorted(team.frozen):
            team.thaw(place)
        self._mix()
        time.sleep(SETTLING_S)
        samples = []
        for _ in range(MEASURED_S):
            samples.append([team.usage(place) for place in SURVIVORS])
            time.sleep(1)
        return np.mean(samples, axis=0)

    def _mix(self) -> None:
        team = self._team
        calm = time.monotonic()
        team.until_mixed()
        team.until_hubs_know(team.board["progress"][team.training].max())
        self._waits_s.append(time.monotonic() - calm)
        print(f"{len(team.awake)} mixed in {self._waits_s[-1]:.1f} s", flush=True)

    def _note(self, fault: str, place: int) -> None:
        self._counts[fault] += 1
        print(f"{fault} {self._team.kinds[place]} {place},", end=" ", flush=True)
        time.sleep(self._rng.choice(GAPS_S))

    def _few_faults(self) -> None:
        team = self._team
        print(f"{self._elapsed_s:5.0f} s:", end=" ")
        faults = {self._strike() for _ in range(self._rng.randint(1, 5))}
        # Whoever has been away may know no other member.
        if team.frozen.issuperset(ANCHORS) and (faults & ARRIVALS or not team.reachable):
            anchor = self._rng.choice(ANCHORS)
            team.thaw(anchor)
            self._note("thaw", anchor)
        self._mix()
        if len(self._waits_s) % FUZZING_PERIOD == 0:
            peer_fuzz.everything(self._rng.randrange(10**9))

    def _strike(self) -> str:
        """Cause one fault, and return it. At least one peer stays awake."""
        team = self._team
        rng = self._rng
        spare = [place for place in team.awake if team.training != [place]]
        mortal = [place for place in spare if place not in SURVIVORS]
        begun = [place for place in mortal if team.has_begun(place)]
        places = {
            "kill": mortal + sorted(team.frozen - SURVIVORS.keys()),
            "terminate": begun,
            "restart": mortal,
            "freeze": spare,
            "thaw": sorted(team.frozen),
            "leave": [place for place in begun if place in team.training],
            "join": sorted({*range(PLACES)} - team.running.keys()),
        }
        fault = rng.choice([fault for fault in FAULTS if places[fault]])
        hubs = [place for place in places[fault] if team.board["is_hub"][place]]
        place = rng.choice(places[fault] + 2 * hubs)
        if fault == "restart":
            team.kill(place)
            team.start(place, self._through())
        elif fault == "join":
            if rng.random() < WIPED_SHARE:
                team.wipe(place)
            team.start(place, self._through(), moves=True, kind=rng.choice(KINDS))
        elif fault == "terminate":
            self._terminate(place)
        else:
            getattr(team, fault)(place)
        self._note(fault, place)
        return fault

    def _through(self) -> list[int]:
        """The member that a newcomer names first may be the next to die."""
        return [self._rng.choice(self._team.reachable or ANCHORS), *ANCHORS]

    def _terminate(self, *places: int) -> None:
        """A peer must save all the steps that it knew of."""
        team = self._team
        known = {place: team.board["progress"][place] for place in places if place in team.training}
        team.terminate(*places)
        for place, progress in known.items():
            state = team.saved(place)
            saved = state.progress if state else 0
            assert saved >= progress, f"peer {place} has saved {saved} of {progress} steps"

    # The death of all.

    def _end_all(self) -> None:
        team = self._team
        fault = self._rng.choice(("kill all", "terminate all"))
        self._counts[fault] += 1
        print(f"{self._elapsed_s:5.0f} s: {fault},", end=" ", flush=True)
        team.until(lambda: any(map(team.saved, team.awake)), "a member has saved")
        if fault == "terminate all":
            self._terminate(*team.awake)
        team.kill(*team.running)

    def _choose_returning(self) -> list[int]:
        """Some have died long ago, and some lose their disks. At least one has a checkpoint."""
        team = self._team
        rng = self._rng
        spared = rng.choice([place for place in team.kinds if team.saved(place)])
        chosen = [place for place in team.kinds if rng.random() < RETURNING_SHARE]
        returning = sorted({spared, *SURVIVORS, *chosen})
        rng.shuffle(returning)
        for place in team.kinds:
            # A further state that returned later would rightly replace the team's.
            if place not in returning or (place != spared and rng.random() < WIPED_SHARE):
                team.wipe(place)
        return returning

    def _bring_back(self) -> None:
        """The loops pause, since new steps would hide which state has won."""
        team = self._team
        states = {place: team.saved(place) for place in self._choose_returning()}
        steps = {place: state.progress if state else 0 for place, state in states.items()}
        furthest = max(steps.values())
        models = [
            states[place].fragments[0][:PLACES] for place in steps if steps[place] == furthest
        ]
        print(f"saved {steps},", end=" ")

        def has_furthest(place: int) -> bool:
            row = team.board[place]
            has_model = any(np.allclose(row["values"], model, atol=1e-5) for model in models)
            return has_model and row["progress"] == furthest

        team.board["pauses"] = True
        for place in states:
            team.start(place, ANCHORS)
            self._note("return", place)
        team.until(lambda: all(map(has_furthest, team.training)), f"{furthest} steps in {models}")
        team.until_hubs_know(furthest)
        team.board["pauses"] = False
        self._mix()


def _check_growth(kind: Kind, before: np.ndarray, after: np.ndarray) -> None:
    for (unit, allowed), early, late in zip(ALLOWED.items(), before, after, strict=True):
        print(f"{kind}: {early:.1f} {unit} at half time, {late:.1f} at the end")
        assert late <= early + allowed, f"the first {kind} has grown by {late - early:.1f} {unit}"


if __name__ == "__main__":
    main()
