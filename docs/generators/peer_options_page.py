"""Writes the table in docs/peer-options.md from healmpi/peer/declared_options.py.

python docs/generators/peer_options_page.py
"""

from __future__ import annotations

import re
from pathlib import Path

from healmpi.config.protocol.sections import PROTOCOL_SECTIONS
from healmpi.peer.declared_options import OPTIONS, PeerOption
from healmpi.peer.options import plan_of
from healmpi.settings import defaults_of, toml_value

DOCUMENT = Path(__file__).resolve().parents[1] / "peer-options.md"

HEAD = "| option | default | meaning |\n|---|---|---|\n"


def page() -> str:
    """The page with the present table."""
    before, head, rest = DOCUMENT.read_text(encoding="utf-8").partition(HEAD)
    if not head:
        raise ValueError(f"{DOCUMENT} has no table of options")
    rows = [
        f"| `{option.name}` | {_default_of(option)} | {option.meaning} |\n"
        for option in OPTIONS
        if option.meaning
    ]
    return before + head + "".join(rows) + re.sub(r"\A(\|.*\n)+", "", rest)


def _default_of(option: PeerOption) -> str:
    if option.shown_default:
        return option.shown_default
    value = option.streamed_default or option.default or _default_in_a_run(option)
    if isinstance(value, str):
        return f"`{toml_value(value)}`"
    return toml_value(value).removesuffix(".0")


def _default_in_a_run(option: PeerOption) -> object:
    """With the default algorithm. Where 0 means "choose for me", what is chosen."""
    declared = defaults_of(PROTOCOL_SECTIONS[option.title])[option.field]
    return declared or getattr(plan_of({}, None).config.sections[option.title], option.field)


if __name__ == "__main__":
    DOCUMENT.write_text(page(), encoding="utf-8")
