"""A hook of MkDocs that reads Markdown as GitHub does, in pages and in docstrings."""

from __future__ import annotations

import re

from markdown import Extension, Markdown
from markdown.preprocessors import Preprocessor
from mkdocs.config.defaults import MkDocsConfig

ITEM = re.compile(r"(- |1\. )")


def on_config(config: MkDocsConfig) -> None:
    config.mdx_configs["toc"]["slugify"] = _anchor
    config.markdown_extensions.append(_Dialect())


def on_page_content(html: str, **_: object) -> str:
    """In a table, `\\|` stands for a bar, also in code."""
    return re.sub(r"<td\b.*?</td>", lambda cell: cell[0].replace("\\|", "|"), html)


def _anchor(title: str, separator: str) -> str:
    return re.sub(r"[^\w\- ]", "", title.strip().lower()).replace(" ", separator)


class _Dialect(Extension):
    def extendMarkdown(self, md: Markdown) -> None:
        # Priority 10: fenced code has been set aside by then.
        md.preprocessors.register(_ListsAfterText(md), "lists_after_text", 10)


class _ListsAfterText(Preprocessor):
    """Lets a list begin without a blank line before it."""

    def run(self, lines: list[str]) -> list[str]:
        changed, in_list = [], False
        for line in lines:
            if ITEM.match(line) and not in_list and changed and changed[-1].strip():
                changed.append("")
            in_list = bool(line.strip()) and (in_list or bool(ITEM.match(line)))
            changed.append(line)
        return changed
