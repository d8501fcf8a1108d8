"""The documents show valid commands. tests/support/docs/documents.py runs all of them."""

import re
import shlex

import pytest
from support.docs.documents import (
    DOCUMENTS,
    ROOT,
    blocks,
    commands,
    follow,
    reason_to_skip,
    shorter,
)

from healmpi.cli import dispatch

COMMANDS = [
    (f"{document}:{block.line}", command)
    for document in DOCUMENTS
    for block in blocks((ROOT / document).read_text(encoding="utf-8"))
    for command in commands(block)
]


def test_the_documents_show_commands():
    assert len(COMMANDS) > 40 and {where.split(":")[0] for where, _ in COMMANDS} >= {
        "README.md",
        "docs/analysis.md",
        "docs/clusters.md",
    }


@pytest.fixture(scope="module")
def parser():
    return dispatch.parser()


@pytest.mark.parametrize(("where", "command"), COMMANDS, ids=[where for where, _ in COMMANDS])
def test_each_healmpi_command_in_the_documents_is_valid(where, command, parser):
    words = shlex.split(command)
    if "healmpi" in words:
        parser.parse_args(words[words.index("healmpi") + 1 :])


CONTRIBUTING = (ROOT / "CONTRIBUTING.md").read_text(encoding="utf-8")
(ADDING,) = re.findall(r"^## Add something$(.*?)^## ", CONTRIBUTING, re.MULTILINE | re.DOTALL)
NAMED = re.findall(
    r"`([a-z_/]+/|[\w/]+\.(?:py|toml|md))(?::([\w.]+))?`",
    (ROOT / "docs/design.md").read_text(encoding="utf-8") + ADDING,
)


@pytest.mark.parametrize(
    ("path", "name"), [one for one in dict.fromkeys(NAMED) if one[0] != "file.py"]
)
def test_the_files_and_names_in_the_design_page_exist(path, name):
    found = next(folder / path for folder in (ROOT / "healmpi", ROOT) if (folder / path).exists())
    for part in filter(None, name.split(".")):
        assert re.search(
            rf"(def|class) {part}\b|^{part}\b.* = ", found.read_text(encoding="utf-8"), re.MULTILINE
        ), f"{path} has no {part}"


def test_suites_that_take_hours_are_only_listed():
    long = [one for _, one in COMMANDS if re.search(r"healmpi suite [AWB]\b", one)]
    followed = [one for one in long if reason_to_skip(one) is None]
    assert followed and [one for one in followed if "--list" not in shorter(one)] == []


@pytest.mark.parametrize("document", ["docs/results.md"])
def test_the_commands_of_a_document_succeed(document, tmp_path):
    steps = list(follow(document, tmp_path))
    assert any(step.seconds for step in steps if not step.skipped), "no command was executed"
    for step in steps:
        assert step.done.code == 0, f"{step.where}: {step.what}\n{step.done.out}{step.done.err}"
