"""Searches the best entrant for a field, by the rules of `healmpi suite --tune`."""

import math
from collections.abc import Sequence

from racing import race
from racing.entrant import Entrant

from healmpi.config.configuration import Config
from healmpi.suites.run_tuning import Standing
from healmpi.suites.tuning_file import Choice, Step


def best_choice(trial: Config, start: Choice, steps: Sequence[Step]) -> Choice:
    standings: dict[str, Standing] = {}
    sign = -1 if race.main_score(trial).higher_is_better else 1

    def standing_of(choice: Choice) -> Standing:
        entrant = Entrant.of(choice, trial)
        if repr(entrant) not in standings:
            best_s = min((seconds for seconds, _ in standings.values()), default=math.inf)
            finish = race.run(trial, entrant, give_up_s=best_s)
            seconds = math.inf if finish.is_missed else finish.seconds
            standings[repr(entrant)] = seconds, sign * finish.scores[-1]
            print(f"{choice}: {finish.scores[-1]:.4g} after {finish.seconds:.0f} s", flush=True)
        return standings[repr(entrant)]

    best = start
    for step in steps:
        while (winner := min(step.candidates(best), key=standing_of)) != best:
            best = winner
    return best
