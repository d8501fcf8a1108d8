"""The headline figure of class C against the number of ranks, beside a plain MPI_Allreduce."""

import itertools
import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from matplotlib.axes import Axes

from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.figures import style
from healmpi_analysis.figures.picture import Picture
from healmpi_analysis.source import find, open_source

HEAL, ALLREDUCE = "HEAL (averaging_gb_per_s)", "plain MPI_Allreduce"

_SHARED_CORES = "the times are not meaningful"
"""In the files of all versions, these words are in the note on ranks that have shared cores."""

_BROKEN_RULES = "not class C"
"""The note of a run that has broken the rules of the class begins with these words."""


@dataclass(frozen=True, slots=True)
class Size:
    """One run, as a point of the figure.

    - model_mb: size of the model that it averages
    - breaks_rules: whether its file says that it is not class C
    - why_missing: why the run has no headline; '' if it has one
    - heal_gb_per_s: the headline; nan if it is missing
    - allreduce_gb_per_s: the same figure for MPI_Allreduce; nan if it is missing
    """

    ranks: int
    model_mb: float
    breaks_rules: bool
    why_missing: str = ""
    heal_gb_per_s: float = math.nan
    allreduce_gb_per_s: float = math.nan


def read_sizes(places: Sequence[Path]) -> list[Size]:
    """Read the runs in these files and folders, sorted by ranks. Raises AnalysisError."""
    paths, _ = find(places)
    sizes = sorted(map(_read_size, paths), key=lambda size: size.ranks)
    ranks = [size.ranks for size in sizes]
    models_mb = sorted({size.model_mb for size in sizes})
    if len(set(ranks)) < len(ranks):
        raise AnalysisError(f"the runs have {ranks} ranks: expected one run of each size")
    if len(models_mb) > 1:
        raise AnalysisError(f"the runs have models of {models_mb} MB: expected the same model")
    return sizes


def _read_size(path: Path) -> Size:
    with open_source(path) as source:
        facts = source.facts
        model_bytes = source.model_bytes()
        if model_bytes is None or path.is_dir():
            raise AnalysisError(
                f"{path} has no figures of class C: expected a finished run with results.headline"
            )
        figures = source.figures(["averaging_gb_per_s", "allreduce_ratio"])
        notes = source.notes()

    breaks_rules = any(note.startswith(_BROKEN_RULES) for note in notes)
    size = Size(facts.ranks, model_bytes / 1e6, breaks_rules)
    if facts.verdict != "VALID":
        return replace(size, why_missing="not VALID")
    if any(_SHARED_CORES in note for note in notes):
        return replace(size, why_missing="shared cores")
    if "averaging_gb_per_s" not in figures:
        return replace(size, why_missing="wide interval")
    headline = figures["averaging_gb_per_s"]
    allreduce = headline / figures.get("allreduce_ratio", math.nan)
    return replace(size, heal_gb_per_s=headline, allreduce_gb_per_s=allreduce)


def headline_picture(sizes: Sequence[Size]) -> Picture:
    """Draw both figures on logarithmic axes. A size without a headline is a gap, with its reason."""
    ranks = [size.ranks for size in sizes]
    heal = [size.heal_gb_per_s for size in sizes]
    allreduce = [size.allreduce_gb_per_s for size in sizes]
    title = f"Averaging a model of {sizes[0].model_mb:.3g} MB"
    if any(size.breaks_rules and not size.why_missing for size in sizes):
        title += f" ({_BROKEN_RULES})"
    with style.house_style():
        figure, (axes,) = style.stacked(1, 3.0, legend_rows=1)
        axes.set(xscale="log", yscale="log", title=title)
        axes.set(xlabel="ranks", ylabel="GB of models averaged per second")
        axes.plot(ranks, heal, "o-", color=style.COLOURS[0], label=HEAL)
        axes.plot(ranks, allreduce, "s--", color=style.COLOURS[1], label=ALLREDUCE)
        _label_axes(axes, ranks, [speed for speed in heal + allreduce if math.isfinite(speed)])
        for size in sizes:
            if size.why_missing:
                _mark_missing(axes, size)
        style.legend_below(figure, [axes], columns=2)
    return Picture(figure, "Higher is better.", "headline", title)


def _label_axes(axes: Axes, ranks: list[int], speeds: list[float]) -> None:
    axes.minorticks_off()
    axes.set_xlim(ranks[0] / 1.4, ranks[-1] * 1.4)
    # The last size need not be twice the one before, whose number it would then cover.
    named = [count for count, larger in itertools.pairwise(ranks) if larger >= 1.4 * count]
    named.append(ranks[-1])
    axes.set_xticks(named, [f"{count:,}" for count in named])
    if ranks[-1] >= 1000:  # the numbers would touch each other
        axes.tick_params(axis="x", labelrotation=90)
    if speeds:
        low, high = min(speeds) / 1.5, max(speeds) * 1.5
        axes.set_ylim(low, high)
        style.few_numbers(axes.yaxis, low, high)
    else:
        axes.set_ylim(1, 10)
        axes.set_yticks([])


def _mark_missing(axes: Axes, size: Size) -> None:
    axes.text(
        size.ranks,
        0.03,
        f"missing: {size.why_missing}",
        transform=axes.get_xaxis_transform(),
        rotation=90,
        ha="center",
        va="bottom",
        color=style.FAULT,
        bbox={"facecolor": "white", "edgecolor": "none", "pad": 1},
    )
