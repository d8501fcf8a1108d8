"""docs/commands.md agrees with the parsers of the commands."""

import re

from commands import DOCUMENT, page, parsers


def test_the_page_of_commands_is_up_to_date():
    assert DOCUMENT.read_text(encoding="utf-8") == page(), (
        "update it with python docs/generators/commands.py write"
    )


def test_each_command_has_a_section_with_the_flags_of_its_help():
    sections = dict(part.split("\n", 1) for part in page().split("\n## ")[1:])
    assert {
        "healmpi run",
        "healmpi ledger anchor",
        "healmpi-report",
        "healmpi-report bench",
    } <= set(sections)
    for parser, _ in parsers():
        flags = re.findall(r"[\[ ](--?[a-z-]+)", parser.format_usage())
        missing = [one for one in flags if f"`{one}" not in sections[parser.prog]]
        assert missing == ["-h"], parser.prog
