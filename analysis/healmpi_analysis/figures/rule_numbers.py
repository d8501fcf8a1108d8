"""Figures of the numbers that rules have recorded with `record_number`."""

import functools
from collections.abc import Iterator, Sequence

from matplotlib.axes import Axes

from healmpi_analysis.figures import learning, style
from healmpi_analysis.figures.curves import axis_of
from healmpi_analysis.figures.picture import Picture, by_scenario, one_panel_each
from healmpi_analysis.groups import Group
from healmpi_analysis.results.curves import RULE
from healmpi_analysis.seeds import Curve, mean_curve


def over_the_run(groups: Sequence[Group], looks: style.Palette) -> Iterator[Picture]:
    """One figure for each number and scenario, with a line for each group that has the number."""
    names = (name for group in groups for run in group.runs for name in run.facts.numbers)
    for name in dict.fromkeys(names):
        known = [group for group in groups if any(len(run.number(name)) for run in group.runs)]
        draw = functools.partial(_draw, name, looks)
        title = f"{name}, as the rule has recorded it"
        yield from one_panel_each(RULE + name, title, by_scenario(known), draw)


def _draw(name: str, looks: style.Palette, axes: Axes, groups: Sequence[Group]) -> str:
    """Draw the lines of a number, and return the caption."""
    axis = axis_of([run for group in groups for run in group.runs])
    for group in groups:
        curves = []
        for run in group.one_of_each_seed:
            values = run.number(name)
            curves.append(Curve(axis.at(run)[values.index].to_numpy(), values.to_numpy()))
        label = learning.seeds_of(group.variant, group)
        learning.line(axes, mean_curve(curves, None), label, looks[group.variant])
    axes.set(xlabel=axis.label, ylabel=name)
    return f"{learning.on_seeds(groups)} Only honest nodes that recorded it in a cycle count."
