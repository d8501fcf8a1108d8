"""Races simulated peers in the contest's races of up to 16 nodes (docs/contest.md).

    python jobs/benchmarks/peer_contest.py -o out/contest
    python jobs/benchmarks/peer_contest.py -o out/contest --only 'peer-tuned-gpt-*-s302'
    python jobs/benchmarks/peer_contest.py --tune phones
    python jobs/benchmarks/peer_contest.py --choose-rate phones

The entrant `peer` has default options, and `peer-tuned` those in racing/peers.toml, to which --tune
prints a line. --choose-rate trains one process with all the data, and prints the rate for `peer`.
Each run writes a JSON file, and is skipped if that exists. A simulated second of 16 peers takes about
half a second on one core. docs/generators/contest_table.py reads the files.
"""

import fnmatch
import gc
import json
import logging
import tomllib
from collections.abc import Iterator
from pathlib import Path

from costs.command_line import Parser
from racing import alone, race
from racing.entrant import Entrant
from racing.tuning import best_choice

from healmpi.config.configuration import Config
from healmpi.files.atomic import replacing
from healmpi.suites import suite_file, tuning_file

FOLDER = Path(__file__).parent / "racing"
SETTINGS = tomllib.loads((FOLDER / "peers.toml").read_text(encoding="utf-8"))
ENTRANTS = {"peer": SETTINGS["untuned"], "peer-tuned": SETTINGS["tuned"]}
FIELDS = [*SETTINGS["untuned"]]

RIVAL = "butterfly"
"""Its experiments define the races."""

RATE_SEEDS = (0, 1, 2)
"""No race has these."""


def runs() -> Iterator[tuple[str, Config, Entrant]]:
    patterns = [f"{RIVAL}-{field}-*" for field in FIELDS]
    for experiment in suite_file.load("contest", only=patterns).experiments:
        config = experiment.config
        for name, choices in ENTRANTS.items():
            if choice := choices.get(experiment.labels["field"]):
                yield experiment.name.replace(RIVAL, name), config, Entrant.of(choice, config)


def tune(field: str) -> None:
    trials = suite_file.Trials("contest", (), 1, [f"{RIVAL}-{field}-*"], FOLDER)
    trial = trials.experiment(f"{RIVAL}-{field}", {}).config
    tuning = tuning_file.read(SETTINGS, {"field": FIELDS}, None)
    assert tuning is not None
    choice = best_choice(trial, SETTINGS["start"][field], tuning.steps_for({"field": field}))
    print(tuning_file.as_toml({field: choice}))


def choose_rate(field: str) -> None:
    trials = suite_file.Trials("contest", (), 1, [f"{RIVAL}-{field}-*"], FOLDER)
    configs = [
        trials.experiment(f"{RIVAL}-{field}", {"run.seed": seed}).config for seed in RATE_SEEDS
    ]
    choice = SETTINGS["untuned"][field]
    steps = [step for step in SETTINGS["tuning"]["steps"] if field in step.get("field", ())]
    (ladder,) = (step["loop.rate"]["ladder"] for step in steps)
    scores = alone.last_scores(configs, Entrant.of(choice, configs[0]), ladder)
    rate = alone.highest_stable_rate(scores, race.main_score(configs[0]).higher_is_better)
    print(f"The highest stable rate is {rate}.")


def store_run(path: Path, config: Config, entrant: Entrant) -> None:
    finish = race.run(config, entrant)
    draft = path.with_suffix(".draft")
    with replacing(path, draft):
        draft.write_text(json.dumps(finish._asdict() | entrant._asdict()), encoding="utf-8")
    print(f"{path.stem}: {'>' if finish.is_missed else ''}{finish.seconds:.0f} s", flush=True)


def main() -> None:
    parser = Parser(__doc__)
    action = parser.add_mutually_exclusive_group(required=True)
    action.add_argument("-o", dest="folder", type=Path, help="the folder for the results")
    action.add_argument("--tune", choices=FIELDS)
    action.add_argument("--choose-rate", choices=FIELDS)
    parser.add_argument("--only", default="*", help="a pattern for the names of the runs")
    options = parser.parse_args()
    if options.tune:
        tune(options.tune)
        return
    if options.choose_rate:
        choose_rate(options.choose_rate)
        return
    selected = [run for run in runs() if fnmatch.fnmatchcase(run[0], options.only)]
    if not selected:
        parser.error(f"--only {options.only}: expected a pattern for names like peer-gpt-none-s302")
    options.folder.mkdir(parents=True, exist_ok=True)
    for name, config, entrant in selected:
        if not (path := options.folder / f"{name}.json").exists():
            store_run(path, config, entrant)


if __name__ == "__main__":
    logging.getLogger("healmpi").setLevel(logging.ERROR)
    gc.freeze()
    main()
