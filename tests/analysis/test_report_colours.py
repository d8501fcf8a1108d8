"""No two algorithms share a colour in a report."""

import itertools

import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

import healmpi_analysis as analysis
import numpy as np
from healmpi_analysis.figures.style import looks_of, palette_of
from healmpi_analysis.groups import known_algorithms, split_tasks
from healmpi_analysis.records import read_record
from matplotlib.colors import to_hex, to_rgb
from support.analysis.analysis_sample import config, write

from healmpi.config.catalogue import ALGORITHMS


def written(folder, algorithm: str, **changes):
    path = folder / f"{len(list(folder.iterdir()))}.h5"
    return write(path, config(run__algorithm=algorithm, **changes))


def smallest_gap(colours: dict[str, set[str]]) -> float:
    """The smallest distance in RGB, from 0 to 441, between colours of different algorithms."""
    return min(
        255 * float(np.linalg.norm(np.subtract(to_rgb(one), to_rgb(other))))
        for some, others in itertools.combinations(colours.values(), 2)
        for one, other in itertools.product(some, others)
    )


def colours_of(paths) -> dict[str, set[str]]:
    (task,) = split_tasks([read_record(path) for path in paths])
    palette, found = looks_of(task.groups), {}
    for group in task.groups:
        found.setdefault(group.runs[0].algorithm, set()).add(palette[group.variant].colour)
    return found


def test_every_algorithm_has_a_fixed_look():
    assert known_algorithms().keys() == ALGORITHMS.keys()


def test_all_algorithms_and_twenty_custom_algorithms_have_different_colours():
    names = [*ALGORITHMS, *(f"ring+mine:Rule{number}" for number in range(20))]
    palette = palette_of({name: [name] for name in names}, ())
    assert smallest_gap({name: {palette[name].colour} for name in names}) > 25


def test_the_shade_of_a_variant_is_not_the_colour_of_another_algorithm(tmp_path):
    paths = [written(tmp_path, "heal", learner__learning_rate=rate) for rate in (0.1, 0.2, 0.3)]
    colours = colours_of([*paths, written(tmp_path, "epidemic")])
    assert len(colours["heal"]) == 3 and smallest_gap(colours) > 45


def test_custom_algorithms_of_different_tasks_have_different_colours(tmp_path):
    alike = ["mine", "yours"]
    for name, dataset in zip(alike, ("spambase", "synthetic"), strict=True):
        written(tmp_path, name, data__dataset=dataset)
    colours = {}
    for picture in analysis.pictures(tmp_path, "cost"):
        for line in itertools.chain(*(axes.get_lines() for axes in picture.figure.axes)):
            if line.get_label() in alike:
                colours.setdefault(line.get_label(), set()).add(to_hex(line.get_color()))
    assert [len(one) for one in colours.values()] == [1, 1] and smallest_gap(colours) > 30
