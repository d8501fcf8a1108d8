"""Build the HTML page of a report.

The page needs no script, font or network: its Content-Security-Policy forbids loading anything from
elsewhere, so it looks the same offline. The most important figures are embedded; the others are
files next to the page. Wide tables and figures scroll in their own frame.
"""

from __future__ import annotations

import base64
import html
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from healmpi_analysis.formatting import Table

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
p { margin: .4rem 0; max-width: 48rem; } .ran { max-width: none; }
.soft, figcaption, .note { color: var(--soft); font-size: .88rem; }
nav { display: flex; flex-wrap: wrap; gap: .3rem 1rem; padding: .3rem 0; }
a { color: var(--accent); }
.answer { border-left: 4px solid #8d97a3; background: #f5f6f7; padding: .45rem .8rem;
  margin: .5rem 0; max-width: none; }
header + section h2 { margin-top: .8rem; }
.answer.good { border-color: #0072B2; background: #eef5fa; }
.answer.bad { border-color: #D55E00; background: #fdf3ec; }
.warn { border-left: 4px solid #D55E00; background: #fdf3ec; padding: .5rem .8rem; margin: .6rem 0;
  max-width: none; }
.good { border-left: 4px solid #009E73; background: #eef8f4; padding: .5rem .8rem;
  margin: .6rem 0; }
.pictures { display: grid; grid-template-columns: repeat(auto-fill, minmax(min(100%, 27rem), 1fr));
  gap: 1.2rem 1.6rem; align-items: start; }
.beside { display: flex; flex-wrap: wrap; gap: 1.2rem 1.6rem; align-items: flex-start; }
.beside > * { max-width: 100%; }
.beside figure { flex: 1 1 24rem; max-width: 34rem; }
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
.matrix th, .matrix td { border: 1px solid var(--line); white-space: nowrap;
  vertical-align: middle; line-height: 1.3; }
.matrix thead th { white-space: normal; min-width: 8.5rem; max-width: 13rem; }
.matrix tbody th { position: sticky; left: 0; background: #fff; }
.matrix td:first-child, .matrix th:first-child { min-width: 0; } .matrix small { font-size: 12px; }
.matrix td { print-color-adjust: exact; -webkit-print-color-adjust: exact; }
.races td, .races th { padding: .1rem .45rem; white-space: nowrap; font-size: .8rem;
  line-height: 1.3; }
.races td:first-child { min-width: 0; } .races tr.next td { border-top: 2px solid #8d97a3; }
.races td.text { white-space: normal; min-width: 11.5rem; } .races + .note { max-width: none; }
.races .wins { background: #dcecf7; } .races .loses { background: #fde6d6; }
.races .unclear { color: var(--soft); font-style: italic; }
.lost1 { background: #fdeedd; } .lost2 { background: #fbd3a6; } .lost3 { background: #f0a35e; }
.lost4 { background: #8f4308; color: #fff; }
details { margin: .6rem 0; } summary { cursor: pointer; } code { font-size: .88em; }
@media print {
  body { max-width: none; font-size: 10pt; }
  figure, tr, .answer { break-inside: avoid; } h2, h3 { break-after: avoid; }
  nav, .files, details:not([open]) { display: none; }
  .pictures { grid-template-columns: 1fr 1fr; } .scroll { overflow: visible; }
}
"""

_POLICY = "default-src 'none'; img-src data: file: 'self'; style-src 'unsafe-inline'"
"""`file:` allows images next to a page that is opened from a disk, `'self'` those next to a page
that is served."""


def page(title: str, parts: Iterable[str]) -> str:
    """Return the complete page. parts: HTML."""
    return (
        "<!doctype html>\n"
        '<html lang="en"><head><meta charset="utf-8"><meta name="viewport" '
        'content="width=device-width, initial-scale=1"><meta http-equiv="Content-Security-Policy" '
        f'content="{_POLICY}"><meta name="generator" content="healmpi-report">'
        f'<link rel="icon" href="data:,"><title>{escape(title)}</title><style>{_STYLE}</style>'
        "</head>\n"
        "<body>\n" + "\n".join(parts) + "\n</body></html>\n"
    )


def escape(text: object) -> str:
    return html.escape(str(text))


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
    return f'<div class="pictures">{"".join(drawn)}</div>'


def section(name: str, title: str, body: str) -> str:
    """Return a section whose heading can be linked to."""
    return f'<section><h2 id="{name}">{escape(title)}</h2>{body}</section>'


def fold(title: str, body: str) -> str:
    """Return a section that is folded until the reader opens it."""
    return f"<details><summary>{escape(title)}</summary>{body}</details>"


def table(one: Table) -> str:
    """Return a table as HTML, with its title and note."""
    headers, numeric = zip(
        *((column.header, column.numeric) for column in one.columns), strict=True
    )
    body = grid(headers, one.rows(), numeric)
    return (
        f'<h4 id="table-{escape(one.name)}">{escape(one.title)}</h4>{body}<p class="note">'
        f"{escape(one.note)}</p>"
    )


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
        + "".join(f"<td{look}>{escape(text)}</td>" for look, text in zip(looks, row, strict=True))
        + "</tr>\n"
        for row in rows
    )
    return (
        f'<div class="scroll" tabindex="0"><table><thead><tr>{head}</tr></thead><tbody>'
        f"{lines}</tbody></table></div>"
    )
