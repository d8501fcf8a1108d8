"""The tests that tests/promises.md names exist. `bash jobs/test.sh` runs a case of each."""

import re

import pytest
from support.choosing import promises
from support.launch import ROOT

NAMED = promises.promised_tests(ROOT)
FILES = {path.name: path for path in (ROOT / "tests").rglob("test_*.py")}

pytestmark = pytest.mark.smoke


@pytest.mark.parametrize("file", sorted({file for file, _ in NAMED}))
def test_each_named_test_exists(file):
    defined = re.findall(r"^def (test_\w+)", FILES[file].read_text(encoding="utf-8"), re.MULTILINE)
    assert {function for place, function in NAMED if place == file} <= {*defined}


def test_the_named_files_exist():
    assert NAMED
    page = (ROOT / promises.FILE).read_text(encoding="utf-8")
    assert {*re.findall(r"`(test_\w+\.py)`", page)} <= FILES.keys()
