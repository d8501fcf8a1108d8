"""The healing of a few runs as a picture and in plain lines, without a report."""

import textwrap
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.figures.picture import Picture
from healmpi_analysis.figures.style import house_style
from healmpi_analysis.formatting import plural
from healmpi_analysis.groups import group_records
from healmpi_analysis.hubs.figure import picture_of
from healmpi_analysis.hubs.story import WHAT_HUBS_DO, Story, averages_at_hubs, story_of
from healmpi_analysis.hubs.timeline import dullness
from healmpi_analysis.records import read_all

MOST_RUNS, WIDTH = 6, 80


@dataclass(frozen=True, slots=True)
class Healing:
    """What happened to the hubs of some runs. `print` shows the text, a notebook the picture.

    - text: plain lines of at most 80 characters
    - picture: who was hub when, above the score; `picture.figure` is the matplotlib figure
    """

    text: str
    picture: Picture

    def __str__(self) -> str:
        return self.text

    def _repr_png_(self) -> bytes:
        return self.picture.png()


def healing(places: str | Path | Iterable[str | Path], *, quiet: bool = True) -> Healing:
    """Tell and draw which nodes were hubs, when they crashed, and which nodes took over.

    places: results files or folders. Of more than 6 runs, those whose hubs crashed are preferred.
    Raises AnalysisError for the first unreadable file.
    """
    given = [places] if isinstance(places, (str, Path)) else places
    reading = read_all([Path(place) for place in given], quiet=quiet)
    if reading.refused:
        raise reading.error()
    recorded = [run for run in reading.records if len(run.cycles)]
    if not recorded:
        raise AnalysisError("no run has recorded a cycle, so there is nothing to show")
    best = sorted(recorded, key=lambda run: (not run.valid, dullness(run), run.seed))[:MOST_RUNS]
    runs = [run for run in recorded if any(run is one for one in best)]
    names = {}
    for group in group_records(runs):
        for run in group.runs:
            seed = f", seed {run.seed}" if len(group.runs) > 1 else ""
            names[run.path] = f"{group.label}{seed}{'' if run.valid else ' (not VALID)'}"
    stories = [(names[run.path], story_of(run)) for run in runs]
    lines = [line for name, story in stories for line in _lines(name, story)]
    if any(map(averages_at_hubs, runs)):
        lines.insert(0, WHAT_HUBS_DO)
    if more := len(reading.records) - len(runs):
        lines.append(f"Not shown: {plural(more, 'more run')}.")
    with house_style():
        return Healing("\n".join(lines), picture_of(stories))


def _lines(name: str, story: Story) -> list[str]:
    size = f"{plural(story.run.facts.nodes, 'node')}, {plural(int(story.run.cycles[-1]), 'cycle')}"
    lines = textwrap.wrap(f"{name} ({size}):", WIDTH)
    for sentence in story.details:
        lines += textwrap.wrap(sentence, WIDTH, initial_indent="  ", subsequent_indent="    ")
    return lines
