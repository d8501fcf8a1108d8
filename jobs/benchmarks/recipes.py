"""Measures which share of ideal DDP's gain peers reach around the recipes that people run.

    python jobs/benchmarks/recipes.py lora muon cnn lstm long --model EleutherAI/pythia-14m

lora   LoRA on a pretrained language model, with the Hugging Face Trainer and a small rate.
muon   A tiny GPT with a hand-written Muon beside AdamW, clipping and weight decay.
cnn    A CNN with BatchNorm and SGD, on digits.
lstm   An LSTM with plain SGD at the rate 20, and gradients clipped to 0.25.
long   The tiny GPT with AdamW for 1,500 steps, and an average every 1, 4, 16 and 64 steps.

Four real peers with default options are processes on loopback, which begin each step together. They
make as many steps as one process does, and as ideal DDP: one process with the batches of all four.
Each recipe is judged twice: with the script's rate for all, and with the best of three rates for
each side. That is the first seed's best, unless the script's is better over all seeds. Where peers
lengthen their steps by a factor, the control is one process with that factor in the script's rate.

Finished runs are kept in the file of --results and are not repeated, so delete its lines of peers when
the code has changed. To measure another version of healmpi, put it on PYTHONPATH. This needs Linux
with user namespaces, `ip` and scipy, and for `lora` transformers and peft. It takes at least 15 minutes.
"""

import argparse
import functools
import os
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import torch
from costs.command_line import Parser
from costs.common import Row, machine, markdown
from learners.runs import ALONE, IDEAL, PEER, Results, Run, open_results
from learners.tables import TEAM, Series, share_of_gain
from learners.team import carry_out, prepare
from recipes_parts import loops
from recipes_parts.team import Outcome, Script, outcome_of

WAIT_S = 0.02
"""How long a peer sleeps between two averages, as if for a GPU."""


class Recipe(NamedTuple):
    """One script with its usual settings.

    - rates: the script's own, and two others
    - periods: the steps between averages; 0: the team chooses
    - factor: by which four peers lengthen the steps of its optimizers
    """

    steps: int
    rates: tuple[float, float, float]
    periods: tuple[int, ...] = (0,)
    factor: float = 2


RECIPES = {
    "lora": Recipe(200, (5e-5, 2e-4, 8e-4)),
    "muon": Recipe(400, (0.02, 0.01, 0.04)),
    "cnn": Recipe(300, (0.05, 0.025, 0.1), factor=1),
    "lstm": Recipe(400, (20, 10, 5), factor=1),
    "long": Recipe(1500, (0.003, 0.0015, 0.006), periods=(1, 4, 16, 64)),
}
LOOPS: dict[str, Script] = {
    "muon": loops.gpt_with_muon,
    "cnn": loops.cnn_with_batchnorm,
    "lstm": loops.lstm_with_clipped_sgd,
    "long": loops.gpt_with_adamw,
}


class Comparison(NamedTuple):
    """Asks the results for its runs, and has the rows whose runs are there."""

    results: Results
    seeds: range
    steps: int | None
    searches_rate: bool

    def rows(self, name: str) -> Iterator[Row]:
        recipe = RECIPES[name]
        alone = Run(name, self.steps or recipe.steps, step_s=0, method=ALONE)
        ideal = replace(alone, method=IDEAL, processes=TEAM)
        control = self._series(alone, recipe.factor * recipe.rates[0])
        choices = {"the script's": recipe.rates[:1]}
        if self.searches_rate:
            choices["each side's best"] = recipe.rates
        for title, rates in choices.items():
            for period in recipe.periods:
                team = replace(ideal, method=PEER, step_s=WAIT_S / max(1, period), period=period)
                sides = [self._best(run, rates) for run in (alone, ideal, team)]
                if control and all(sides):
                    yield _row(name, title, control, *sides)

    def _best(self, run: Run, rates: tuple[float, ...]) -> Series | None:
        trials = self.results.of([replace(run, rate=rate, seed=self.seeds[0]) for rate in rates])
        if not trials:
            return None
        _, winner = min(zip((trial.loss for trial in trials), rates, strict=True))
        finalists = [self._series(run, rate) for rate in (rates[0], winner)]
        complete = [*filter(None, finalists)]
        if len(complete) < len(finalists):
            return None
        return min(complete, key=lambda series: series.mean("loss"))

    def _series(self, run: Run, rate: float) -> Series | None:
        outcomes = self.results.of([replace(run, rate=rate, seed=seed) for seed in self.seeds])
        return Series(run, outcomes, f"{rate:g}") if outcomes else None


def _row(name: str, title: str, control: Series, alone: Series, ideal: Series, team: Series) -> Row:
    sides = {"one process": alone, "ideal DDP": ideal, "peers": team}
    return {
        "recipe": name,
        "rate": title,
        "steps between averages": f"{team.run.steps / max(1, team.mean('averages')):.1f}",
        **{side: f"{one.mean('loss'):.3f} at {one.rate_text}" for side, one in sides.items()},
        "gain in %": share_of_gain(team.losses, alone.losses, ideal.losses),
        "control's gain in %": share_of_gain(control.losses, alone.losses, ideal.losses),
        "steps in a second": f"{team.mean('steps_in_s'):.1f}",
    }


def main() -> None:
    torch.set_num_threads(1)  # before a model is loaded, since threads do not survive a fork
    torch.set_flush_denormal(True)
    options, results, scripts = arguments()
    seeds = range(options.first_seed, options.first_seed + options.seeds)
    comparison = Comparison(results, seeds, options.steps, not options.usual_rate)

    def rows() -> list[Row]:
        return [row for name in options.recipes for row in comparison.rows(name)]

    loops.split_digits()
    prepare()
    conduct = functools.partial(outcome_of, scripts)
    failed = carry_out(lambda: results.lacked_by(rows), results, options.side_by_side, conduct)
    print(f"Machine: {machine()}.\n\nHeld-out losses, and their rates:\n\n{markdown(rows())}")
    if failed:
        sys.exit(f"Runs that have failed, and whose rows are left out: {len(failed)}.")


def arguments() -> tuple[argparse.Namespace, Results, dict[str, Script]]:
    parser = Parser(__doc__)
    add = parser.add_argument
    add("recipes", nargs="+", choices=RECIPES)
    add("--model", help="for `lora`: its name on the Hugging Face Hub, or its folder")
    parser.number("--first-seed", 1, 10**6, default=101)
    parser.number("--seeds", 1, 10**6, default=3, help="number of seeds")
    parser.number("--steps", 1, 10**6, help="instead of each recipe's own")
    add("--usual-rate", action="store_true", help="do not search for the best learning rates")
    parser.number("--side-by-side", 1, 10**6, default=2, help="number of runs at a time")
    add("--results", type=Path, default=Path("out/recipes.jsonl"))
    options = parser.parse_args()

    parser.require("ip")
    scripts = {**LOOPS}
    if "lora" in options.recipes:
        scripts["lora"] = _fine_tuning(options.model, parser)
    return options, open_results(parser, options.results, Outcome), scripts


def _fine_tuning(model: str | None, parser: Parser) -> Script:
    if model is None:
        parser.error("`lora` needs --model, such as EleutherAI/pythia-14m")
    os.environ["TOKENIZERS_PARALLELISM"] = "false"  # its threads would not survive a fork
    from recipes_parts.fine_tuning import FineTuning

    try:
        return FineTuning(model)
    except (OSError, ValueError) as error:
        parser.error(f"--model = {model} is not usable as a language model: {error}")


if __name__ == "__main__":
    main()
