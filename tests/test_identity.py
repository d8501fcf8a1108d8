"""Ten stored runs still give the same results, bit by bit (tests/digests.py)."""

import json
from pathlib import Path

import pytest
from digests import LEARNT, SERIAL, digests, probe
from simulate import execute

STORED = json.loads((Path(__file__).parent / "digests.json").read_text())


@pytest.fixture(scope="module")
def same_torch() -> bool:
    """Return whether torch gives the same bits as on the machine that made the file."""
    return probe() == STORED["probe"]


@pytest.mark.parametrize("number", range(len(STORED["runs"])))
def test_a_stored_run_gives_the_same_tables(number, same_torch, tmp_path):
    stored = STORED["runs"][number]
    found = digests(execute([*SERIAL, *stored["set"]], tmp_path / "run.h5"))
    compared = {name for name in stored["tables"] if same_torch or name not in LEARNT}
    different = sorted(name for name in compared if found.get(name) != stored["tables"][name])
    assert not different, f"{stored['set']}: {different}"
    assert found.keys() == stored["tables"].keys()
