"""The command `healmpi-report published`: compare published numbers with measured ones.

    results files -> measures.py -> runs.csv, one row per run -> runs.py -> tables.py, overlays.py,
    claims.py, figure.py -> Markdown pages

PAGE.md explains the differences, and links to the pages in the folder PAGE: one with the claims,
their verdicts and a figure, and one for each data set. Each call adds its runs to PAGE/runs.csv.
published.toml contains the published numbers and selects the runs that are compared with them;
published-comments.md has the explanations.
"""

import textwrap
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass
from importlib import resources
from pathlib import Path

from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.formatting import plural
from healmpi_analysis.published import measures, overlays, tables
from healmpi_analysis.published.claims import claims, in_detail
from healmpi_analysis.published.figure import glance
from healmpi_analysis.published.runs import Library, Run, from_csv, merged, read_csv, to_csv
from healmpi_analysis.records import Reading, read_all, without_damaged

ROWS = "runs.csv"

SECTIONS = (
    tables.fault_free, tables.variants, tables.models_sent, tables.crashes, tables.death, tables.churn, tables.hub_sweep, in_detail,
)  # fmt: skip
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
    runs: list[Run] = []
    left_out: list[str] = []
    if places:
        reading = read_all(places, quiet=quiet)
        runs, left_out = without_damaged(reading, lambda sound: _taken(sound, data, places))
    elif not known:
        raise AnalysisError(f"there is no VALID run in {folder} (nothing was read)")
    rows = to_csv(merged(known, runs))
    # Use the rounded numbers of the rows, so that the pages are the same without the results files.
    library = Library(from_csv(rows), data)
    page = folder.name if folder else "reproduction"
    files = {}
    texts = ["# Claims and verdicts", data["claims_introduction"].format(page=page)]
    texts += [claims(library), data["verdicts"]]
    if picture := glance(library):
        files[f"{picture.name}.png"] = picture.png()
        image = f"![{picture.title}]({picture.name}.png)"
        texts += [f"## {data['glance']['heading']}", image, picture.caption]
    files["claims.md"] = f"{tables.paragraphs(*texts)}\n".encode()
    parts = [name for name in data["parts"] if library.of_part(name)]
    files |= {f"{name}.md": _part(library, name, page).encode() for name in parts}
    files[ROWS] = rows.encode()
    return Pages(_main_page(library, page), files, len(runs), len(library.runs), left_out)


def _taken(reading: Reading, data: dict, places: Sequence[Path]) -> tuple[list[Run], list[str]]:
    """Return the runs of published experiments, and a sentence on each other. Raises AnalysisError.

    Of two runs that differ only in how often they were evaluated, the more detailed one is kept.
    """
    runs = []
    left_out = reading.left_out()
    for record in sorted(reading.records, key=lambda record: len(record.accuracy)):
        if reason := measures.why_left_out(record, data):
            left_out.append(f"{record.path} {reason}")
        else:
            runs.append(measures.run_of(record, data))
    if not any(record.valid for record in reading.records):
        reason = left_out[0] if left_out else "nothing was read"
        raise AnalysisError(f"there is no VALID run in {', '.join(map(str, places))} ({reason})")
    return merged([], runs), left_out


def _shipped(name: str) -> str:
    return resources.files("healmpi_analysis").joinpath(name).read_text(encoding="utf-8")


def _main_page(library: Library, folder: str) -> str:
    """Return the main page as Markdown. folder: location of the other pages."""
    links = [
        f"- [{part['title']}]({folder}/{name}.md): {plural(len(runs), 'run')}"
        for name, part in library.data["parts"].items()
        if (runs := library.of_part(name))
    ]
    introduction = library.data["introduction"].format(
        runs=plural(len(library.runs), "run"), parts="\n".join(links), folder=folder
    )
    explanations = _shipped("published-comments.md").replace("{folder}", folder)
    return tables.paragraphs("# Published and measured", introduction, explanations) + "\n"


def _part(library: Library, name: str, page: str) -> str:
    """Return the page of a data set or overlay. page: name of the main page."""
    data = library.data["parts"][name]
    introduction = library.data["part_introduction"].format(
        runs=plural(len(library.of_part(name)), "run"),
        page=page,
        text=data.get("text", library.data["part_text"]).strip(),
    )
    commands = textwrap.indent(data["commands"], "    ")
    tasks = data["tasks"]
    if library.data["tasks"][tasks[0]].get("overlay"):
        sections = [overlays.cycles_until_hubs(library, tasks), overlays.last_cycle(library, tasks)]
    else:
        sections = [write(library, task) for task in tasks for write in SECTIONS]
    title = f"# {data['title']}: published and measured"
    return tables.paragraphs(title, introduction, commands, *sections) + "\n"
