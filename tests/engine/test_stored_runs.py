"""Ten stored runs still give the same results, bit by bit (tests/support/results/digests.py)."""

import json
from pathlib import Path

import pytest
from support.clocks import realtime_runs
from support.launch import SUPPORT
from support.results.digests import SERIAL, digests, probe, split
from support.runs.simulate import execute

from healmpi.results.info import conclusion

STORED = json.loads((SUPPORT / "digests.json").read_text())


@pytest.fixture(scope="module", params=range(len(STORED["runs"])))
def repeated(request, tmp_path_factory) -> tuple[int, Path]:
    """Return the number of a stored run, and the results file that it gives today."""
    overrides = [*SERIAL, *STORED["runs"][request.param]["set"]]
    return request.param, execute(overrides, tmp_path_factory.mktemp("repeated") / "run.h5")


@pytest.mark.smoke
def test_a_stored_run_is_valid_and_has_the_same_views_faults_and_traffic(repeated):
    number, path = repeated
    assert split(digests(path))[0] == STORED["runs"][number]["tables"]
    assert conclusion(path)[0] == []


@pytest.mark.smoke
def test_a_stored_run_gives_the_same_models_and_scores(repeated):
    number, path = repeated
    learnt = STORED["learnt"].get(probe())
    if learnt is None:
        pytest.skip(
            "models not compared: no hashes for this torch and processor (tests/support/results/digests.py)"
        )
    assert split(digests(path))[1] == learnt[number]


def test_in_real_time_a_stored_run_is_valid_and_has_the_same_views_and_data(tmp_path):
    stored = STORED["runs"][3]  # on a static graph, whose views do not depend on timing
    path = execute([*SERIAL, *stored["set"], *realtime_runs.PATIENT], tmp_path / "run.h5")
    assert conclusion(path)[0] == []
    found = digests(path)
    for name in ("overlay/views", "partition/sample_indices", "partition/label_counts"):
        assert found[name] == stored["tables"][name], name
