"""The rules of the verdicts in words, as the page shows them below its answers.

verdicts.py and ratios.py apply them. The rows are in the order in which they are tried there.
"""

from collections.abc import Iterable, Sequence

from healmpi_analysis import page, ratios, verdicts
from healmpi_analysis.formatting import DASH
from healmpi_analysis.results.caveats import NO_VERDICT
from healmpi_analysis.statistics import FEWEST_SEEDS

TITLE = "How these verdicts are decided"

_SWING = f"{verdicts.SWING / verdicts.POINT:g} points"
_LARGE_LOSS = "The loss is significant and more than 1 point"

OF_SURVIVAL = (
    (verdicts.NOT_HIT, "The fault matched no node."),
    (verdicts.ALONE, "No run without the fault has the same seed and options."),
    (NO_VERDICT, "Without the fault, it has diverged, or its nodes have averaged less than once."),
    (verdicts.FEW, f"Fewer than {FEWEST_SEEDS} seeds were run both with and without the fault."),
    (verdicts.FAILS, "No node is left, or a model diverged with the fault, but not without it."),
    (
        verdicts.HAD_LITTLE,
        f"Without the fault, it reaches less than {verdicts.LITTLE:.0%} of the best algorithm's "
        f"score. If the score is an error, it has more than {1 / verdicts.LITTLE:g} times the "
        "best one.",
    ),
    (verdicts.UNHARMED, "The whole interval of the loss is below 1 point."),
    (
        verdicts.FAILS,
        "Learning has ended: in the second half of the cycles since the fault, no server is left "
        "and no node averages.",
    ),
    (verdicts.SURVIVES, f"The whole interval of the decline is below {_SWING}."),
    (
        verdicts.LOSES,
        f"{_LARGE_LOSS}, but the decline is unknown, since no score was measured before the fault.",
    ),
    (verdicts.FAILS, f"{_LARGE_LOSS}, and the whole interval of the decline is above {_SWING}."),
    (verdicts.OPEN, "No other rule applies. More seeds are needed."),
)
"""Each `Cell.verdict` with its rule. The table `answers` shows ALONE as a dash."""

OF_RACES = (
    (
        NO_VERDICT,
        "The faults hit the algorithms at unlike seconds, or their newcomers start in unlike ways, "
        "or the nodes of one have averaged less than once each, or one would win or tie although it "
        "has diverged with some seed.",
    ),
    (
        ratios.TIES,
        f"The whole interval lies within {ratios.TIE[0]} to {ratios.TIE[1]}, even if it excludes 1.",
    ),
    (ratios.WINS, "The whole interval lies below 1."),
    (ratios.LOSES, "The whole interval lies above 1."),
    (
        ratios.UNDECIDED,
        f"No other rule applies, or fewer than {FEWEST_SEEDS} seeds were run by both algorithms.",
    ),
)


def of_survival() -> str:
    """Return the rules by which an algorithm survives a fault, folded."""
    terms = (
        "Each run with a fault is compared with the run that has the same seed and no fault. The "
        "loss is how much worse its final score is than that run's; it is not the value of the "
        "loss function. The decline is how much worse its final score is than its own score "
        "before the fault.",
        "Intervals are 95 % intervals over the seeds (Student's t). A loss is significant if its "
        f"whole interval lies above {verdicts.NOTHING / verdicts.POINT:g} points. A point is 0.01 "
        "of a score such as accuracy. For errors, perplexity and scores above 1, it is a hundredth "
        "of the score without the fault.",
    )
    remarks = (
        "Each loss is tested separately, so up to one in 20 harmless faults is significant by chance.",
    )
    rows = [
        (verdicts.WORDS[name], DASH if name == verdicts.ALONE else name, rule)
        for name, rule in OF_SURVIVAL
    ]
    return _fold(terms, ("verdict", "name in tables", "rule"), rows, remarks)


def of_races() -> str:
    """Return the rules by which an algorithm wins a race, folded."""
    terms = (
        "A race consists of the runs with the same task, number of nodes, network, machines and "
        "faults. Its target is the hardest goal that some algorithm reaches with most seeds.",
        "Each seed gives a ratio: the time of an algorithm divided by that of its opponent, so 0.5 "
        "means twice as fast. The tables show the geometric mean of these ratios, with its 95 % "
        "interval (Student's t of the logarithms).",
    )
    remarks = (
        "The best opponent is the one against which the ratio is largest. An algorithm wins a race "
        "only if it wins against each opponent, and loses it if it loses against any.",
        "If the subject has several variants, its column shows the one that is the fastest variant "
        "in the most races. Its opponents are the other algorithms.",
        "A run that misses the target counts with the time at which it ended. Its true time would "
        "be longer, so its algorithm can lose, but neither win nor tie. A seed that only one of two "
        "algorithms has run is left out of their ratio, but a miss with that seed still counts.",
        "A run may have reached the target at any time since its previous evaluation, and the "
        "interval is widened by that gap. So a tie needs more than ten evaluations before the "
        "target.",
        "By chance, an algorithm wins about one in 40 races against an equally fast opponent, and "
        "loses as many. Holm's correction for multiple comparisons removes the verdicts that may be "
        "due to the number of races. In tables/contest.csv, survives_holm marks those that remain.",
    )
    return _fold(terms, ("verdict", "rule"), OF_RACES, remarks)


def _fold(
    terms: Sequence[str],
    headers: Sequence[str],
    rules: Sequence[Sequence[str]],
    remarks: Sequence[str],
) -> str:
    above = _paragraphs([*terms, "The first rule that applies gives the verdict."])
    return page.fold(TITLE, above + page.grid(headers, rules) + _paragraphs(remarks))


def _paragraphs(texts: Iterable[str]) -> str:
    return "".join(f"<p>{page.escape(text)}</p>" for text in texts)
