"""Generates docs/commands.md from the parsers of `healmpi` and `healmpi-report`.

python docs/generators/commands.py write     update the page
python docs/generators/commands.py show      print it
"""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Iterator
from pathlib import Path

from healmpi_analysis import cli as report

from healmpi.cli import dispatch

DOCUMENT = Path(__file__).resolve().parents[1] / "commands.md"

INTRODUCTION = """# Commands

`healmpi` runs experiments, and `healmpi-report` analyses their results. This page is generated from their `--help`,
which also has examples. The options of an experiment, which `--set` changes, have [a page of their own](reference.md).
"""

SHORT_HELP = 40
"""A help of fewer characters is repeated for each command, since a link would be no shorter."""


def parsers() -> Iterator[tuple[argparse.ArgumentParser, str]]:
    """Yield the parser of each command and subcommand, and what it does in a few words."""
    yield from _with_subcommands(dispatch.parser(), "")
    for name in report.COMMANDS:
        yield report.parser(name), ""


def _with_subcommands(
    parser: argparse.ArgumentParser, summary: str
) -> Iterator[tuple[argparse.ArgumentParser, str]]:
    yield parser, summary
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for one in action._choices_actions:
                yield from _with_subcommands(action.choices[one.dest], one.help or "")


def page() -> str:
    """Return the whole page."""
    rows = [
        f"| {_link(one.prog)} | {_cell(summary or _summary(one))} |"
        for one, summary in parsers()
        if one.prog != "healmpi"
    ]
    parts = [INTRODUCTION.strip(), "\n".join(["| command | purpose |", "|---|---|", *rows])]
    first_with: dict[str, str] = {}
    for one, summary in parsers():
        parts += _section(one, summary, first_with)
    return "\n\n".join(parts) + "\n"


def _link(command: str) -> str:
    return f"[`{command}`](#{command.replace(' ', '-')})"


def _summary(parser: argparse.ArgumentParser) -> str:
    first = re.split(r"[.:,](?: |$)", parser.description or "")[0]
    return first[0].lower() + first[1:]


def _section(
    parser: argparse.ArgumentParser, summary: str, first_with: dict[str, str]
) -> list[str]:
    """first_with: the first command with each row so far. Later commands refer to it."""
    actions = [one for one in parser._actions if not isinstance(one, argparse._HelpAction)]
    places = [_values(one) for one in actions if not one.option_strings]
    flags = [one for one in actions if one.option_strings]
    needed = [f"{one.option_strings[0]} {_values(one)}" for one in flags if one.required]
    usage = [parser.prog, *(["[options]"] if len(flags) > len(needed) else []), *needed, *places]
    parts = [f"## {parser.prog}", _as_written(" ".join(usage))]
    parts += _paragraphs(parser.description or f"{summary.capitalize()}.")
    rows = []
    shared: dict[str, list[str]] = {}
    for action in sorted(actions, key=lambda one: bool(one.option_strings)):
        if not action.help:
            continue
        row = f"| {_names(action)} | {_cell(action.help.replace('%%', '%'))} |"
        first = first_with.setdefault(row, parser.prog)
        if first == parser.prog or len(action.help) < SHORT_HELP:
            rows.append(row)
        else:
            shared.setdefault(first, []).append(_names(action))
    rows += [f"| {', '.join(names)} | as in {_link(first)} |" for first, names in shared.items()]
    if rows:
        parts.append("\n".join(["| argument | meaning |", "|---|---|", *rows]))
    # `healmpi` repeats the exit codes of `healmpi run`.
    return parts + (_paragraphs(parser.epilog or "") if parser.prog != "healmpi" else [])


def _values(action: argparse.Action) -> str:
    """Return what follows a flag, or stands for a positional argument, as in `--help`."""
    choices = "{" + ",".join(map(str, action.choices)) + "}" if action.choices else ""
    name = action.metavar or choices or action.dest.upper()
    forms = {0: "", "?": f"[{name}]", "*": f"[{name} ...]", "+": f"{name} [{name} ...]"}
    return (forms | {None: name, argparse.REMAINDER: name, argparse.PARSER: f"{name} ..."})[
        action.nargs
    ]


def _names(action: argparse.Action) -> str:
    if not action.option_strings:
        return f"`{action.metavar or action.dest.upper()}`"
    *others, last = action.option_strings
    return ", ".join(f"`{one}`" for one in (*others, f"{last} {_values(action)}".strip()))


def _paragraphs(text: str) -> list[str]:
    """Return a help text as Markdown, without the examples, whose lines are indented."""
    return [
        _prose(one[0].upper() + one[1:])
        for one in text.strip("\n").split("\n\n")
        if one and not re.search(r"^ ", one, re.MULTILINE)
    ]


def _as_written(text: str) -> str:
    return f"```text\n{text}\n```"


def _prose(text: str) -> str:
    """Join the lines, and outside of code mark flags as code and link the pages of the manual."""
    pieces = re.split(r"(`[^`]*`)", " ".join(text.split()))
    for place in range(0, len(pieces), 2):
        piece = re.sub(r"([*<\\])", r"\\\1", pieces[place])
        piece = re.sub(r"(?<![\w-])--[a-z][a-z-]*", r"`\g<0>`", piece)
        pieces[place] = re.sub(r"\bdocs/([\w-]+\.md)", r"[\1](\1)", piece)
    return "".join(pieces)


def _cell(text: str) -> str:
    return _prose(text).replace("|", "\\|")


if __name__ == "__main__":
    if sys.argv[1:] == ["write"]:
        DOCUMENT.write_text(page(), encoding="utf-8")
    elif sys.argv[1:] == ["show"]:
        print(page(), end="")
    else:
        sys.exit(__doc__)
