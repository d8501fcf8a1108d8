"""Build the HTML page of a report.

The page needs no font or network: its Content-Security-Policy forbids loading anything from elsewhere,
and every script but the page's own, so it looks the same offline. The most important figures are embedded; the others are
files next to the page. Wide tables and figures scroll in their own frame.
"""

from __future__ import annotations

import base64
import hashlib
import html
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from healmpi_analysis.formatting import Table, emphasized

if TYPE_CHECKING:
    from healmpi_analysis.figures.picture import Picture

_STYLE = """
:root { color-scheme: light; --line: #d9dde2; --soft: #5a6470; --accent: #0072B2; }
* { box-sizing: border-box; }
body { margin: 0 auto; max-width: 74rem; padding: 1rem clamp(.75rem, 3vw, 2rem) 4rem;
  background: #fff; color: #1b1f24; overflow-wrap: break-word;
  font: 16px/1.5 system-ui, -apple-system, "Segoe UI", Roboto, "DejaVu Sans", sans-serif; }
h1 { font-size: 1.6rem; line-height: 1.25; margin: .5rem 0; }
h2 { font-size: 1.25rem; margin: 2.2rem 0 .5rem; border-bottom: 1px solid var(--line); }
h3 { font-size: 1.05rem; margin: 1.5rem 0 .35rem; } h4 { font-size: .95rem; margin: 1rem 0 .35rem; }
p { margin: .4rem 0; max-width: 48rem; }
figcaption, .note { color: var(--soft); font-size: .88rem; }
a { color: var(--accent); }
.answer { border-left: 4px solid #8d97a3; background: #f5f6f7; padding: .45rem .8rem;
  margin: .5rem 0; max-width: none; }
.answer .details { display: block; font-size: .88rem; }
.warn { border-left: 4px solid #D55E00; background: #fdf3ec; padding: .5rem .8rem; margin: .6rem 0;
  max-width: none; }
.pictures { display: grid; grid-template-columns: repeat(auto-fill, minmax(min(100%, 27rem), 1fr));
  gap: 1.2rem 1.6rem; align-items: start; }
figure { margin: 0; min-width: 0; }
figure.wide { grid-column: 1 / -1; }
figure h4 { margin-top: 0; } .files { white-space: nowrap; }
figure img { display: block; width: 100%; height: auto; }
figure.wide .scroll img { min-width: 36rem; max-width: 60rem; }
.scroll { overflow-x: auto; -webkit-overflow-scrolling: touch; }
table { border-collapse: collapse; font-size: .85rem; font-variant-numeric: tabular-nums; }
caption { text-align: left; }
th, td { padding: .28rem .6rem; border-bottom: 1px solid var(--line); text-align: left;
  vertical-align: top; }
th { border-bottom: 2px solid #8d97a3; white-space: nowrap; }
td.n, th.n { text-align: right; white-space: nowrap; }
td:first-child { min-width: clamp(10rem, 22vw, 18rem); }
.matrix td:first-child { min-width: 0; white-space: nowrap; }
.matrix th { white-space: normal; vertical-align: bottom; }
.matrix td:has(b) { background: #dcecf7; print-color-adjust: exact; }
.matrix + .note { max-width: none; margin-bottom: .8rem; }
header figure h4 { display: none; }
.races td, .races th { padding: .1rem .45rem; white-space: nowrap; font-size: .8rem;
  line-height: 1.3; }
.races td:first-child { min-width: 0; } .races tr.next td { border-top: 2px solid #8d97a3; }
.races td.text { white-space: normal; min-width: 11.5rem; } .races + .note { max-width: none; }
.races .wins { background: #dcecf7; } .races .loses { background: #fde6d6; }
.races .unclear { color: var(--soft); font-style: italic; }
details { margin: .6rem 0; } summary { cursor: pointer; } code { font-size: .88em; }
.choice { display: flex; gap: .5rem; align-items: center; margin: .4rem 0; }
.choice select { min-width: 0; padding: .15rem; } select, button { font: inherit; }
.choice[hidden] { display: none; }
@media (min-width: 60rem) {  /* beside the heading, which leaves the first screen to the run */
  .choice { margin: -2.75rem 0 .7rem auto; width: fit-content; max-width: 55%; }
}
@media (scripting: none) { .run[hidden] { display: block; } }
.pair { display: flex; flex-wrap: wrap; gap: .8rem 2.5rem; align-items: flex-start; }
.pair > * { flex: 1 1 22rem; max-width: 31rem; min-width: 0; } .pair h4 { display: none; }
.pair .scroll { position: relative; overflow: hidden; }
.cursor { position: absolute; width: 2px; margin-left: -1px; background: #1b1f24; opacity: .55; }
.controls { display: flex; gap: .7rem; align-items: center; }
.controls button { width: 4.6rem; padding: .25rem 0; border: 0; border-radius: .3rem;
  background: var(--accent); color: #fff; cursor: pointer; }
.controls input { flex: 1; min-width: 0; height: 2rem; accent-color: var(--accent); }
.cycle { min-width: 5.2rem; white-space: nowrap; }
.player svg { display: block; width: 100%; } .player p { margin: .15rem 0; }
.status { min-height: 3em; font-size: .88rem; }
.links { fill: none; stroke: #8a8a8a; stroke-width: .6; }
.links.of-hubs { stroke: var(--accent); stroke-width: .9; }
.live, .restarted, .replaced { --fill: #fff; } .live { --edge: #5a6470; }
.hub, .node.hub { --fill: #0072B2; --edge: #0072B2; } .down { --fill: #ddd5d5; --edge: #ddd5d5; }
.restarted, .node.restarted { --edge: #009E73; --width: 4px; }
.replaced, .node.replaced { --edge: #E69F00; --width: 4px; }
.node.crashed { --edge: #a0182d; --width: 2px; }
.node circle { fill: var(--fill); stroke: var(--edge); stroke-width: var(--width, 1.2px); }
.node path { display: none; stroke: #a0182d; stroke-width: 2.2; } .node.down path { display: inline; }
.node text { font-size: 12px; text-anchor: middle; dominant-baseline: central; }
.node.hub text { fill: #fff; font-weight: 600; }
.legend { font-size: .8rem; text-align: center; } .legend span { white-space: nowrap; margin: 0 .3rem; }
.legend span::before { content: ""; display: inline-block; box-sizing: border-box; width: 1.1em;
  height: 1.1em; margin-right: .3em; vertical-align: -.2em; border-radius: 50%;
  background: var(--fill); border: min(3px, var(--width, 1px)) solid var(--edge); }
.legend .down::before { content: "×"; color: #a0182d; font-weight: 700; line-height: .85; vertical-align: 0; }
@media print {
  body { max-width: none; font-size: 10pt; }
  figure, tr, .answer { break-inside: avoid; } h2, h3 { break-after: avoid; }
  .files, .choice, .cursor, .controls button, .controls input, details:not([open]) { display: none; }
  .pictures { grid-template-columns: 1fr 1fr; } .scroll { overflow: visible; }
}
"""

_POLICY = (
    "default-src 'none'; img-src data: file: 'self'; style-src 'unsafe-inline'; base-uri 'none'; "
    "form-action 'none'; require-trusted-types-for 'script'"
)
"""`file:` allows images next to a page that is opened from a disk, `'self'` those next to a page
that is served."""


def page(title: str, parts: Iterable[str], script: str = "") -> str:
    """Return the complete page. parts: HTML. script: JavaScript of this package, run at the end."""
    policy = _POLICY
    if script:
        digest = base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()
        policy += f"; script-src 'sha256-{digest}'"
        parts = [*parts, f"<script>{script}</script>"]
    return (
        "<!doctype html>\n"
        '<html lang="en"><head><meta charset="utf-8"><meta name="viewport" '
        'content="width=device-width, initial-scale=1"><meta http-equiv="Content-Security-Policy" '
        f'content="{policy}"><meta name="generator" content="healmpi-report">'
        f'<link rel="icon" href="data:,"><title>{escape(title)}</title><style>{_STYLE}</style>'
        "</head>\n"
        "<body>\n" + "\n".join(parts) + "\n</body></html>\n"
    )


def escape(text: object) -> str:
    return html.escape(str(text))


def answer(sentence: str, details: str = "", is_bad: bool = False) -> str:
    """Return an answer box: one plain sentence, then the details, which are HTML."""
    rest = f' <span class="details">{details}</span>' if details else ""
    look = "answer warn" if is_bad else "answer"
    return f'<p class="{look}"><b>{escape(sentence)}</b>{rest}</p>'


def picture(one: Picture, place: str, files: Mapping[str, bytes]) -> str:
    """Return a figure as HTML, with title, caption and links to its files.

    - place: path of the files relative to the page, without extension
    - files: their contents by extension. The smaller of PNG and SVG is embedded. If `files` is
      empty, the browser loads the PNG when the figure is scrolled into view
    """
    source, loading = f"{place}.png", " loading=lazy"
    if files:
        kinds = {"png": "image/png", "svg": "image/svg+xml"}
        smaller = min(kinds, key=lambda ending: len(files[ending]))
        data = base64.b64encode(files[smaller]).decode()
        source, loading = f"data:{kinds[smaller]};base64,{data}", ""
    width, height = (round(96 * side) for side in one.figure.get_size_inches())
    image = (
        f'<img src="{escape(source)}" width="{width}" '
        f'height="{height}"{loading} '
        f'alt="{escape(f"{one.title}. {one.caption}")}">'
    )
    look = ' class="wide"' if one.wide else ""
    links = " ".join(
        f'<a href="{escape(place)}.{ending}">{ending.upper()}</a>'
        for ending in ("png", "svg", "csv")
    )
    caption = f'<figcaption>{escape(one.caption)} <span class="files">{links}</span></figcaption>'
    return (
        f'<figure{look}><h4>{escape(one.title)}</h4><div class="scroll">{image}</div>'
        f"{caption}</figure>"
    )


def pictures(drawn: Iterable[str]) -> str:
    """Arrange figures side by side where there is room."""
    body = "".join(drawn)
    return f'<div class="pictures">{body}</div>' if body else ""


def section(name: str, title: str, body: str) -> str:
    """Return a section whose heading can be linked to."""
    return f'<section><h2 id="{name}">{escape(title)}</h2>{body}</section>'


def fold(title: str, body: str) -> str:
    """Return a section that is folded until the reader opens it."""
    return f"<details><summary>{escape(title)}</summary>{body}</details>"


def table(one: Table) -> str:
    """Return a table as HTML, with its title and note."""
    title = f'<h4 id="table-{escape(one.name)}">{escape(one.title)}</h4>'
    return f'{title}{_body(one)}<p class="note">{escape(one.note)}</p>'


def matrix(one: Table, remark: str = "") -> str:
    """Return a small table as HTML, with title, note and a remark below it."""
    caption = escape(f"{one.title}. {one.note}{remark}")
    return f'<div class="matrix">{_body(one)}</div><p class="note">{caption}</p>'


def _body(one: Table) -> str:
    headers = [column.header for column in one.columns]
    return grid(headers, one.rows(), [column.numeric for column in one.columns])


def grid(
    headers: Sequence[str], rows: Iterable[Sequence[object]], numeric: Sequence[bool] = ()
) -> str:
    """Return a table as HTML that scrolls in its own frame."""
    looks = [' class="n"' if right else "" for right in numeric] or [""] * len(headers)
    head = "".join(
        f"<th{look}>{escape(text)}</th>" for look, text in zip(looks, headers, strict=True)
    )
    lines = "".join(
        "<tr>"
        + "".join(
            f"<td{look}>{emphasized(text, 'html', escape)}</td>"
            for look, text in zip(looks, row, strict=True)
        )
        + "</tr>\n"
        for row in rows
    )
    return (
        f'<div class="scroll" tabindex="0"><table><thead><tr>{head}</tr></thead><tbody>'
        f"{lines}</tbody></table></div>"
    )
