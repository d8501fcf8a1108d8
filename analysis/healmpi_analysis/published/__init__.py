"""The command `healmpi-report published`: compare published numbers with measured ones.

    results files -> measures.py -> runs.csv, one row per run -> runs.py -> tables.py, overlays.py,
    claims.py, figure.py -> Markdown pages

PAGE.md explains the differences, and links to the pages in the folder PAGE: one with the claims,
their verdicts and a figure, and one for each data set. Each call adds its runs to PAGE/runs.csv.
published.toml contains the published numbers and selects the runs that are compared with them;
published-comments.md has the explanations.
"""

from __future__ import annotations

import tomllib
from collections.abc import Sequence
from dataclasses import dataclass
from importlib import resources
from pathlib import Path

from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.figures.picture import Picture
from healmpi_analysis.formatting import plural
from healmpi_analysis.published.claims import claims, in_detail
from healmpi_analysis.published.figure import glance
from healmpi_analysis.published.measures import Taken, take
from healmpi_analysis.published.overlays import cycles_until_hubs, last_cycle
from healmpi_analysis.published.runs import Library, from_csv, merged, read_csv, to_csv
from healmpi_analysis.published.tables import (
    churn,
    crashes,
    death,
    fault_free,
    hub_sweep,
    models_sent,
    variants,
)
from healmpi_analysis.records import Reading, read_all, without_damaged

ROWS, PAGE = "runs.csv", "reproduction"
"""The file with all runs, and the default name of the page."""

SECTIONS = (fault_free, variants, models_sent, crashes, death, churn, hub_sweep, in_detail)
"""Functions that write the sections of a page. They are called for each learning task."""


@dataclass(frozen=True, slots=True)
class Pages:
    """The generated pages.

    - text: Markdown of the main page
    - files: name -> content, for the folder next to it
    - added: number of runs read by this call
    - used: number of all runs
    - left_out: one sentence for each run or file that does not count
    """

    text: str
    files: dict[str, bytes]
    added: int
    used: int
    left_out: list[str]

    @property
    def whole(self) -> str:
        """All pages, one after another."""
        more = [text.decode() for name, text in self.files.items() if name.endswith(".md")]
        return "\n".join([self.text, *more])


def make_pages(places: Sequence[Path], folder: Path | None = None, *, quiet: bool = True) -> Pages:
    """Read everything in `places`, and the rows in `folder`.

    Raises AnalysisError if there is nothing to read, or no VALID run.
    """
    data = tomllib.loads(_shipped("published.toml"))
    known = [] if folder is None else read_csv(folder / ROWS)
    taken = _taken(places, data, quiet) if places else Taken([], [], bool(known))
    if not taken.valid:
        where = ", ".join(map(str, places)) or str(folder)
        raise AnalysisError(
            f"there is no VALID run in {where} ({(taken.left_out or ['nothing was read'])[0]})"
        )
    rows = to_csv(merged(known, taken.runs))
    # Use the rounded numbers of the rows, so that the pages are the same without the results files.
    library = Library(from_csv(rows), data)
    page = folder.name if folder else PAGE
    picture = glance(library)
    files = {"claims.md": _claims_page(library, page, picture).encode()}
    files |= {
        f"{name}.md": _part(library, name, page).encode()
        for name in data["parts"]
        if library.of_part(name)
    }
    files[ROWS] = rows.encode()
    if picture is not None:
        files[f"{picture.name}.png"] = picture.png()
    text = _main_page(library, page, _shipped("published-comments.md"))
    return Pages(text, files, len(taken.runs), len(library.runs), taken.left_out)


def _taken(places: Sequence[Path], data: dict, quiet: bool) -> Taken:
    """Read the runs, each once."""

    def chosen(reading: Reading) -> Taken:
        taken = take(reading.records, data)
        return Taken(merged([], taken.runs), reading.left_out() + taken.left_out, taken.valid)

    return without_damaged(read_all(places, quiet=quiet), chosen)


def _shipped(name: str) -> str:
    return resources.files("healmpi_analysis").joinpath(name).read_text(encoding="utf-8")


def _main_page(library: Library, folder: str, comments: str) -> str:
    """Return the main page as Markdown.

    - folder: location of the other pages
    - comments: explanations, in which {folder} is replaced
    """
    data = library.data
    parts = [
        f"- [{one['title']}]({folder}/{name}.md): {plural(len(runs), 'run')}"
        for name, one in data["parts"].items()
        if (runs := library.of_part(name))
    ]
    introduction = data["introduction"].format(
        runs=plural(len(library.runs), "run"), parts="\n".join(parts), folder=folder
    )
    explanations = comments.rstrip().replace("{folder}", folder)
    return f"# Published and measured\n\n{introduction.strip()}\n\n{explanations}\n"


def _claims_page(library: Library, page: str, picture: Picture | None) -> str:
    """Return the page with the verdicts and the figure. page: name of the main page."""
    data = library.data
    lines = ["# Claims and verdicts", "", data["claims_introduction"].format(page=page), ""]
    lines += [*claims(library), data["verdicts"].strip()]
    if picture is not None:
        lines += ["", f"## {data['glance']['heading']}", ""]
        lines += [f"![{picture.title}]({picture.name}.png)", "", picture.caption]
    return "\n".join(lines) + "\n"


def _part(library: Library, name: str, page: str) -> str:
    """Return the page of a data set or overlay.

    - name: its key in published.toml
    - page: name of the main page
    """
    data = library.data["parts"][name]
    introduction = library.data["part_introduction"].format(
        runs=plural(len(library.of_part(name)), "run"),
        page=page,
        text=data.get("text", library.data["part_text"]).strip(),
    )
    commands = ["    " + line for line in data["commands"].strip().splitlines()]
    title = f"# {data['title']}: published and measured"
    lines = [title, "", introduction.strip(), "", *commands, ""]
    overlays = [task for task in data["tasks"] if library.data["tasks"][task].get("overlay")]
    if overlays:
        lines += [*cycles_until_hubs(library, overlays), *last_cycle(library, overlays)]
    for task in data["tasks"]:
        if task not in overlays:
            lines += [line for make in SECTIONS for line in make(library, task)]
    return "\n".join(lines).rstrip() + "\n"
