"""A hook of MkDocs that collects the pages: the manual, and every file that it links to.

Each file keeps its path in the repository, so that the same links work on GitHub and in the site.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel

ROOT = Path(__file__).resolve().parents[2]

MANUAL = ("*.md", "docs/**/*.md", "docs/*.ipynb")
"""The pages that must be in `nav` or in `not_in_nav`."""

COPIED = (".png", ".svg", ".gif", ".csv", ".npz", ".html")
"""Endings of files that stay as they are. Other files are shown in a page."""

LANGUAGES = {".py": "python", ".toml": "toml", ".sh": "bash", ".cff": "yaml", ".yml": "yaml"}

LINK = re.compile(r"\]\(([^)#:\s]+)[)#\s]")
PYTHON_NAME = re.compile(r"^- \[`([\w.]+)`\]\(\.\./(?:analysis/)?([\w/]+)\.py\)$", re.MULTILINE)


class Page(File):
    """A file that MkDocs renders as Markdown, whatever its ending."""

    def is_documentation_page(self) -> bool:
        return True


def on_files(files: Files, config: MkDocsConfig) -> Files:
    manual = sorted(path for pattern in MANUAL for path in ROOT.glob(pattern))
    waiting = list(manual)
    for path in waiting:
        name = path.relative_to(ROOT).as_posix()
        if files.get_file_from_path(name):
            continue
        if path.suffix in COPIED:
            files.append(File.generated(config, name, abs_src_path=str(path)))
            continue
        text = _markdown(path)
        listed = InclusionLevel.UNDEFINED if path in manual else InclusionLevel.NOT_IN_NAV
        page = Page.generated(config, name, content=text, inclusion=listed)
        if path.suffix != ".md":
            page.dest_uri = f"{name}.html"
        files.append(page)
        if path.suffix == ".ipynb":
            files.append(File.generated(config, f"notebooks/{path.name}", abs_src_path=str(path)))
        waiting += _linked(path, text)
    return files


def on_page_content(html: str, page: Any, **_: object) -> str:
    """Show as code the names of arguments and attributes that docstrings list."""
    if page.file.name != "api":
        return html
    return re.sub(r"<li>(\w+(?:, \w+)*): ", r"<li><code>\1</code>: ", html)


def _linked(page: Path, text: str) -> Iterator[Path]:
    """Yield the files and folders that a page links to. MkDocs reports those that are missing."""
    for link in LINK.findall(re.sub(r"(?ms)^(`{3,}).*?^\1", "", text)):
        path = Path(os.path.normpath(page.parent / unquote(link)))
        if ROOT in path.parents and path.exists():
            yield path


def _markdown(path: Path) -> str:
    head = f"---\nsearch: {{exclude: true}}\n---\n# `{path.relative_to(ROOT).as_posix()}`\n\n"
    if path.is_dir():
        names = sorted(one.name for one in path.iterdir() if not one.name.startswith((".", "__py")))
        return head + "".join(f"- [`{name}`]({path.name}/{name})\n" for name in names)
    text = path.read_text(encoding="utf-8")
    if path.suffix == ".ipynb":
        return _notebook(path, json.loads(text)["cells"])
    if path.suffix != ".md":
        return head + _fenced(text, LANGUAGES.get(path.suffix, "text"))
    return PYTHON_NAME.sub(_docstring, text) if path.name == "api.md" else text


def _notebook(path: Path, cells: list[dict]) -> str:
    """Return text and code of a notebook. Those of the manual are stored without their output."""
    texts = [("".join(cell["source"]), cell["cell_type"]) for cell in cells]
    first, *others = (_fenced(text, "python") if kind == "code" else text for text, kind in texts)
    download = f"[Download the notebook](../notebooks/{path.name}) to run it and see its output."
    return "\n\n".join([first, download, *others])


def _docstring(link: re.Match[str]) -> str:
    """Replace a link from a Python name to its source with an instruction for mkdocstrings."""
    public, module = link[1], link[2].removesuffix("/__init__").replace("/", ".")
    name = public.rpartition(".")[2]
    label = public.removeprefix("healmpi.peer.integrations.") if name == "PeerCallback" else name
    return f"::: {module}.{name}\n    options: {{heading: {public}, toc_label: {label}}}\n"


def _fenced(text: str, language: str) -> str:
    return f"`````{language}\n{text.rstrip()}\n`````"
