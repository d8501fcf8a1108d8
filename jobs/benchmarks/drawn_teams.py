"""Measures what teams learn that nobody has chosen, beside their fastest machine and ideal DDP.

    python jobs/benchmarks/drawn_teams.py --first-seed 4000 --teams 60
    python jobs/benchmarks/drawn_teams.py --sizes 2 4 16 --teams 6

A seed draws 2 to 16 peers, speeds up to 8 times apart, links with down to a 32nd of the bandwidth
that DDP needs, single links with a fifth to twice that, outages of up to 40 steps, late joins and
kills, equal or own data, SGD or AdamW, and a learning rate from a tenth of the best one to the best.
The task is a transformer, a CNN, an LSTM or LoRA. The team has the real member and loop, in simulated
time, for 200 steps of its fastest machine. Both baselines have the same rate and first weights, and
no link holds them up. It needs scipy, and uses no network.
"""

import argparse
import functools
import logging
import multiprocessing
import statistics
import tomllib
from pathlib import Path

import torch
from costs.command_line import Parser
from drawn_teams_parts import report
from drawn_teams_parts.settings import Machine, Setting, drawn
from drawn_teams_parts.tasks import TASKS
from drawn_teams_parts.training import alone
from tqdm import tqdm

from healmpi import UsageError
from healmpi.peer.options import plan_of

TUNING_SEEDS = range(3)


def main() -> None:
    options = arguments()
    torch.set_num_threads(1)
    torch.set_flush_denormal(True)
    logging.getLogger("healmpi").setLevel(logging.ERROR)
    if options.tune:
        tune()
        return
    settings = [drawn(options.first_seed + index) for index in range(options.teams)]
    if options.sizes:
        settings = [equal_peers(setting, size) for setting in settings for size in options.sizes]
    measure = functools.partial(report.outcome_of, options=options.table)
    with multiprocessing.get_context("fork").Pool(options.cores) as pool:
        outcomes = [*tqdm(pool.imap(measure, settings), total=len(settings), disable=None)]
    print(report.summary(outcomes))
    if options.all or options.sizes:
        print(f"\nHeld-out losses:\n\n{report.table(outcomes)}")
    else:
        print(f"\nThe held-out losses of the worst:\n\n{report.table(report.worst(outcomes, 3))}")


def equal_peers(setting: Setting, count: int) -> Setting:
    return Setting(setting.seed, setting.task, "AdamW", setting.rate, (Machine(),) * count)


def tune() -> None:
    for name, task in TASKS.items():
        for optimizer, best in task.best_rates.items():
            for rate in 0.5, 1, 2:
                runs = (Setting(seed, name, optimizer, rate, (Machine(),)) for seed in TUNING_SEEDS)
                loss = statistics.fmean(alone(run).loss for run in runs)
                print(f"{name}, {optimizer} at {rate * best:g}: loss {loss:.3f}")


def arguments() -> argparse.Namespace:
    parser = Parser(__doc__)
    add = parser.add_argument
    parser.number("--first-seed", 0, 10**5, default=4000)
    parser.number("--teams", 1, 10**4, default=60)
    add("--set", action="append", default=[], metavar="OPTION=VALUE", help="of the peers, as TOML")
    parser.number("--sizes", 2, 64, nargs="+", help="of equal peers with AdamW on a fast link")
    add("--all", action="store_true", help="print each team, and not only the worst")
    add("--tune", action="store_true", help="only try the best rates, their halves and doubles")
    parser.number("--cores", 1, 1024, default=2)
    options = parser.parse_args()
    try:
        options.table = tomllib.loads("\n".join(options.set))
        plan_of(options.table, Path())
    except (tomllib.TOMLDecodeError, UsageError) as error:
        parser.error(f"--set = {options.set} is not allowed: {error}")
    return options


if __name__ == "__main__":
    main()
