"""The first section of a report: for a few runs an answer, the picture of their hubs, and a player.

One run is visible, and a list chooses another. Without JavaScript all runs are visible, with their
pictures but no players.
"""

import json
from collections.abc import Sequence
from pathlib import Path

from healmpi_analysis import page
from healmpi_analysis.figures.picture import Picture
from healmpi_analysis.hubs.animation import animation_of
from healmpi_analysis.hubs.story import WHAT_HUBS_DO, averages_at_hubs, story_of
from healmpi_analysis.page import escape
from healmpi_analysis.records import Record

_LEGEND = {
    "hub": "hub", "live": "ordinary node", "down": "down", "restarted": "restarts", "replaced": "joins anew",
}  # fmt: skip
"""Class of a node -> its meaning."""


def script() -> str:
    """Return the JavaScript that the section needs."""
    return Path(__file__).with_name("animation.js").read_text(encoding="utf-8")


def section(runs: Sequence[tuple[str, str]]) -> str:
    """Return the HTML of the section. runs: name and `panel` of each, the most telling first."""
    options = "".join(f"<option>{escape(name)}</option>" for name, _ in runs)
    choice = (
        f'<label class="choice" hidden>Run <select autocomplete="off">{options}</select></label>'
    )
    return choice * (len(runs) > 1) + "".join(
        f'<div class="run"{" hidden" * bool(place)}>{html}</div>'
        for place, (_, html) in enumerate(runs)
    )


def panel(run: Record, picture: Picture, figure: str) -> str:
    """Return the HTML of one run. Raises AnalysisError.

    picture: of its hubs, already saved, so that its layout is final. figure: the HTML of that.
    """
    story = story_of(run)
    animation = animation_of(story)
    data = json.dumps(animation.data | {"axis": _axis(picture)}, separators=(",", ":"))
    details = [one for one in story.details if one != story.answer]
    shown = {name: text for name, text in _LEGEND.items() if name not in animation.absent}
    legend = " ".join(f'<span class="{name}">{text}</span>' for name, text in shown.items())
    notes = [
        *[WHAT_HUBS_DO] * averages_at_hubs(run),
        "A line joins two live nodes if one has the other in its view, the list of nodes that it "
        f"knows. The run has seed {run.seed}.",
        *animation.notes,
    ]
    player = (
        f'<div class="player" hidden data-animation="{escape(data)}"><div class="controls">'
        '<button type="button">Play</button><input type="range" min="0" aria-label="Cycle">'
        '<b class="cycle"></b></div><svg role="img" aria-label="Nodes, hubs and links in this cycle">'
        f'</svg><p class="legend">{legend}</p><p class="status"></p>'
        f'<p class="note">{escape(" ".join(notes))}</p></div>'
    )
    answer = page.answer(story.answer, escape(" ".join(details)))
    return f'{answer}<div class="pair">{figure}{player}</div>'


def _axis(picture: Picture) -> dict[str, float]:
    """Return where the panels are in the picture, in percent of its size.

    zero, cycle: distance of cycle 0 from the left, and width of a cycle. top, bottom: the margins.
    """
    upper, lower = picture.figure.axes
    box, (first, last) = upper.get_position(), upper.get_xlim()
    cycle = box.width / (last - first)
    found = {"zero": box.x0 - first * cycle, "cycle": cycle}
    found |= {"top": 1 - box.y1, "bottom": lower.get_position().y0}
    return {name: float(f"{100 * value:.6g}") for name, value in found.items()}
