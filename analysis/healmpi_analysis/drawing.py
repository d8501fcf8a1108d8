"""Draws and saves the figures of a report: the main one, and those of the questions that were named."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace

import numpy as np

from healmpi_analysis import page, terminal
from healmpi_analysis.caveats import divergence_in
from healmpi_analysis.contest.figure import map_picture
from healmpi_analysis.contest.profile import profile_picture
from healmpi_analysis.contest.results import Contest
from healmpi_analysis.figures import rule_numbers
from healmpi_analysis.figures.curves import BYTES, Curves
from healmpi_analysis.figures.picture import Picture
from healmpi_analysis.figures.style import house_style, looks_of
from healmpi_analysis.folder import Folder
from healmpi_analysis.hubs.timeline import dullness
from healmpi_analysis.paired.figure import paired_picture
from healmpi_analysis.sections import ALL, FIRST, HUBS, NUMBERS, PAIRED, Drawn, Result

MOST_ANIMATED = 6
"""Number of runs among which the section on hubs lets the reader choose."""


class Drawing:
    """Adds the HTML of figures to `results` and `drawn`, and their files to the folder."""

    def __init__(self, folder: Folder, results: Sequence[Result], drawn: Drawn):
        self._folder = folder
        self._results = results
        self._drawn = drawn
        self._algorithms = {run.algorithm for result in results for run in result.task.records}

    def draw(
        self, questions: Collection[str], contest: Contest | None, detailed: int, quiet: bool
    ) -> None:
        """detailed: the number of groups in a task that get figures of single nodes."""
        for result in self._results:
            if result.is_scored:
                self._draw_main(result)
            self._draw_numbers(result)
        comparisons = [duel for result in self._results for duel in result.comparisons]
        with house_style():
            if PAIRED in questions and not all(duel.withheld for duel in comparisons):
                self._drawn.of_all[PAIRED].append(self._saved(paired_picture(comparisons), ""))
            if FIRST in questions and contest and contest.judged:
                for make in map_picture, profile_picture:
                    picture = make(contest, self._algorithms)
                    self._drawn.of_all[FIRST].append(self._saved(picture, ""))
        if not questions:
            return

        of_hubs = []
        asked = self._asked(questions, detailed)
        for question, result, picture in terminal.progress(asked, "drawing", "figure", quiet=quiet):
            if picture.run is None and (divergence := divergence_in(result.task.records)):
                picture = replace(picture, caption=f"{picture.caption} {divergence}")
            html = self._saved(picture, result.place, is_folded=question == ALL)
            if question == HUBS:
                of_hubs.append((result, picture, html))
            else:
                result.figures.setdefault(question, []).append(html)
        if of_hubs:
            self._animate(of_hubs)

    def _draw_main(self, result: Result) -> None:
        curves = Curves.of_scores(result.settings, self._algorithms)
        wide = curves.picture(columns=2)
        result.figures[""] = [self._saved(wide, result.place)]
        self._save_for_paper(f"paper/{result.place}figure", curves, wide)

        sent = [BYTES.at(run).iloc[-1] for group in curves.groups for run in group.runs]
        if np.sum(sent) > 0:  # nan if a file is too old to know them
            over_bytes = Curves.of_scores(result.settings, self._algorithms, BYTES)
            stem = f"paper/{result.place}bytes"
            self._save_for_paper(stem, over_bytes, over_bytes.picture(columns=2))

    def _save_for_paper(self, stem: str, curves: Curves, wide: Picture) -> None:
        """Save a figure in both widths, and its caption. wide: that for two columns."""
        files: dict[str, bytes | str] = {
            f"{stem}-one-column.pdf": curves.picture(columns=1).pdf(),
            f"{stem}-two-columns.pdf": wide.pdf(),
            f"{stem}-caption.tex": curves.latex_caption(),
        }
        for name, data in files.items():
            self._folder.save(name, data)
        self._drawn.for_paper += files

    def _draw_numbers(self, result: Result) -> None:
        groups = result.task.groups
        with house_style():
            pictures = [*rule_numbers.over_the_run(groups, looks_of(groups, self._algorithms))]
        result.figures[NUMBERS] = [self._saved(picture, result.place) for picture in pictures]

    def _saved(self, picture: Picture, folder: str, is_folded: bool = False) -> str:
        """Save the files of a picture, and return its HTML."""
        place = f"figures/{folder}{picture.name}"
        files = picture.files()
        for ending, data in files.items():
            self._folder.save(f"{place}.{ending}", data)
        return page.picture(picture, place, {} if is_folded else files)

    def _asked(
        self, questions: Collection[str], detailed: int
    ) -> Iterator[tuple[str, Result, Picture]]:
        """Draw each figure under the question that it answers, or else under ALL."""
        from healmpi_analysis.figures.catalogue import ANSWERS, makers, styled  # imports networkx

        homes = {name: question for question, names in ANSWERS.items() for name in names}
        for result in self._results:
            for name, make in makers(result.task.groups, detailed, self._algorithms).items():
                if (question := homes.get(name, ALL)) in questions:
                    yield from ((question, result, picture) for picture in styled(make))

    def _animate(self, pictures: Sequence[tuple[Result, Picture, str]]) -> None:
        """Make the section on hubs, from the most telling runs. pictures: each with its HTML."""
        from healmpi_analysis.hubs import section

        shown = []
        for result, picture, html in pictures:
            groups = result.task.groups
            group = next(one for one in groups if one.one_of_each_seed[0].path == picture.run)
            name = f"{group.label} ({result.task.name})" if result.place else group.label
            shown.append((name, group.one_of_each_seed[0], picture, html))
        shown.sort(key=lambda one: dullness(one[1]))
        panels = [
            (name, section.panel(run, picture, html))
            for name, run, picture, html in shown[:MOST_ANIMATED]
        ]
        others = [html for *_, html in shown[MOST_ANIMATED:]]
        more = page.fold("Further runs", page.pictures(others)) if others else ""
        self._drawn.of_all[HUBS].append(section.section(panels) + more)
        self._drawn.script = section.script()
