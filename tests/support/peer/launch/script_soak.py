"""Draws programs of several scripts, kills and teams, and compares each with its run alone.

    bash jobs/test.sh soak scripts 30                 for so many minutes
    bash jobs/test.sh soak scripts 0 --seed 123456    repeat this one

script_checks.py has the checks. The folder of a failure is kept.
"""

import argparse
import random
import shutil
import sys
import tempfile
import time
import traceback
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3]))  # tests/

from support.peer.launch import script_checks as checks
from support.peer.launch.script_runs import SCRIPTS, WITH_OWN_BEST, Machine, finish_all

OFTEN = "--checkpoint-every", "0.5"

SAVE_S = 0.6
"""Two such pauses before a kill usually leave a checkpoint in the middle of the training."""

LAST_SCRIPT = "own_loop.pretraining"
"""A team meets in it, so that it is still there when a machine returns."""

LAG_S = 1.5
"""Enough for a machine to hear that the other is ahead."""


def moments_of(alone):
    """In their order: each step, and each end of a training."""
    trainings = checks.trainings_of(alone)
    return [[name, step] for name in trainings for step in range(len(trainings[name].steps) + 1)]


def beginnings_of(alone):
    return [[name, 0] for name in checks.trainings_of(alone)]


def launched(folder, program, alone):
    with Machine(folder, program) as machine:
        checks.check_same_bits(machine.launch().finish(), alone)


def restarted(folder, program, alone, kills, *options, delay_s=0):
    """Kill it at each of these moments, let it finish, and then launch it once more."""
    with Machine(folder, program) as machine:
        for name, step in kills:
            pauses = [[[name, step - before], SAVE_S] for before in (1, 2)]
            plan = {"kill": [name, step], "kill_delay_s": delay_s, "pauses": pauses}
            life = machine.launch(*OFTEN, *options, **plan).finish()
            assert life.code == checks.KILLED, life.err
        for _ in range(2):
            life = machine.launch(*OFTEN, *options).finish()
            assert life.code == 0, life.err
    checks.check_restarts(machine.lives, alone)


def in_a_team(folder, program, alone, meetings, lags, *options, kill=None):
    if any(script in program for script in WITH_OWN_BEST):
        options = *options, "--wait"
    machines = run_team(folder, program, meetings, lags, *options, kill=kill)
    is_always_there = meetings == beginnings_of(alone) and not kill
    checks.check_team(machines, alone, has_all_files=is_always_there)


def run_team(folder, program, meetings, lags, *options, kill=None):
    """lags: each machine's moments of a pause. kill: a machine's number, a moment and a delay."""
    with Machine(folder / "first", program) as first, Machine(folder / "second", program) as second:
        machines = first, second

        def launch(number, **plan):
            plan |= {"partner": str(machines[1 - number].record), "meetings": meetings}
            machines[number].launch(*options, pauses=[[at, LAG_S] for at in lags[number]], **plan)

        victim, moment, delay_s = kill or (None, None, 0)
        for number in 0, 1:
            launch(number, **{"kill": moment, "kill_delay_s": delay_s} if number == victim else {})
            if number == 0:
                first.invite(second)
        if kill:
            life = machines[victim].finish()
            assert life.code == checks.KILLED, life.err
            launch(victim)
        finish_all(*machines)
    return machines


def trial(seed, folder, only):
    rng = random.Random(seed)
    kind = rng.choice(["restarts", "team", "team with a kill"])
    scripts = [one for one in SCRIPTS if one.startswith(only)]
    if kind == "team with a kill":
        scripts = [one for one in scripts if one not in WITH_OWN_BEST]
    program = " ".join([*rng.sample(scripts, min(len(scripts), rng.randint(1, 3))), LAST_SCRIPT])
    options = rng.choice([(), (), ("--wait",)])
    delay_s = rng.choice([0, rng.uniform(0, 0.1), rng.uniform(0, 1)])
    print(f"seed {seed}: {kind}", *options, f"of {program}", flush=True)

    alone = Machine(folder / "alone", program).run_alone()
    assert alone.code == 0, alone.err
    moments = moments_of(alone)
    if kind == "restarts":
        launched(folder / "launched", program, alone)
        kills = rng.sample(moments, rng.randint(1, 3))
        restarted(folder / "restarted", program, alone, kills, *options, delay_s=delay_s)
        return

    *meetings, last = beginnings_of(alone)
    if rng.random() < 0.5 and not any(script in program for script in WITH_OWN_BEST):
        meetings = [meeting for meeting in meetings if rng.random() < 0.5]
    lags = [rng.sample(moments, rng.randint(0, 3)) for _ in range(2)]
    kill = None
    if kind == "team with a kill":
        kill = rng.randrange(2), rng.choice(moments[: moments.index(last)]), delay_s
    in_a_team(folder, program, alone, [*meetings, last], lags, *OFTEN, *options, kill=kill)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("minutes", nargs="?", type=float, default=10, help="default: 10")
    fresh = random.SystemRandom().randrange(10**9)
    parser.add_argument("--seed", type=int, default=fresh, help="the first; each further adds 1")
    parser.add_argument("--only", default="", help="the scripts whose names begin so")
    options = parser.parse_args()
    end = time.monotonic() + 60 * options.minutes
    count = failed = 0
    while count == 0 or time.monotonic() < end:
        folder = Path(tempfile.mkdtemp(prefix="healmpi-scripts-"))
        try:
            trial(options.seed + count, folder, options.only)
        except Exception:
            failed += 1
            print(f"{traceback.format_exc()}seed {options.seed + count} has failed in {folder}")
        else:
            shutil.rmtree(folder)
        count += 1
    print(f"{count} seeds from {options.seed}: {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
