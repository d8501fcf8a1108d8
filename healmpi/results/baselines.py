"""Says if a run has ended no better than a constant prediction, although it may be valid."""

from collections.abc import Mapping

from healmpi.results.scores import AVERAGED, MEAN_MODEL, OWN, leading_name

MAJORITY = "majority_accuracy"
"""The name of a fact in `provenance`, and of a figure of merit."""

HEADLINE = "peak_memory_mb"
"""A figure of all runs with `results.headline`. They measure speed, and need not learn."""

ROUNDING = 1e-4
"""The fact has four decimals."""


def matched_baseline(figures: Mapping[str, float]) -> str:
    """The constant prediction that the final models do not beat, as a phrase; '' if they do."""
    if HEADLINE in figures:
        return ""
    if MAJORITY in figures and _final(figures, "accuracy") <= figures[MAJORITY] + ROUNDING:
        return "always choosing the most frequent class"
    if _final(figures, "r2") <= 0:
        return "always predicting the mean"
    return ""


def _final(figures: Mapping[str, float], score: str) -> float:
    """NaN if the run lacks that score, or is judged by own scores, whose baselines are others."""
    if f"{AVERAGED}{OWN}{score}_mean" in figures:
        return float("nan")
    of_nodes = figures.get(leading_name(score, figures), float("nan"))
    return figures.get(f"{MEAN_MODEL}{score}_mean", of_nodes)


def notes(figures: Mapping[str, float]) -> list[str]:
    """The note for a run with these figures of merit, if it needs one."""
    if not (baseline := matched_baseline(figures)):
        return []
    score = f"accuracy {figures[MAJORITY]:.4f}" if MAJORITY in figures else "r2 0"
    return [f"the run ends no better than {baseline}, which has {score}"]


def notes_on_runs(figures_of_runs: Mapping[str, Mapping[str, float]]) -> list[str]:
    """Like `notes`, for the runs of a suite by their names."""
    names: dict[str, list[str]] = {}
    for name, figures in figures_of_runs.items():
        if baseline := matched_baseline(figures):
            names.setdefault(baseline, []).append(name)
    return [
        f"no better than {baseline}: {len(some)} of {len(figures_of_runs)} runs, first {some[0]}"
        for baseline, some in names.items()
    ]
