"""A results file of any version is read in today's form."""

from __future__ import annotations

import h5py
import numpy as np
import pytest
from support.results.digests import unseal
from support.results.results_sample import random_run, write_run

from healmpi.results import merge
from healmpi.results.reader import open_results
from healmpi.results.schema import SINCE, TABLES, column
from healmpi.results.upgrade import Upgraded


@pytest.fixture
def out(tmp_path):
    return merge.merge(write_run(tmp_path / "a.h5", random_run(tmp_path)), remove_parts=True)


def as_version(out, minor: int) -> dict[str, tuple]:
    """Remove what came after version 1.minor. Returns the shapes of the removed tables."""
    with h5py.File(out, "r+") as file:
        unseal(file, f"1.{minor}")
        later = [path for path, since in SINCE.items() if since > minor and path in file]
        shapes = {path: file[path].shape for path in later}
        for path in later:
            del file[path]
        if minor < 2:
            del file.attrs["title"], file.attrs["run_id"], file["faults"].attrs["scenario"]
    return shapes


def test_a_new_file_is_shown_as_it_is(out):
    with open_results(out) as stored:
        file = Upgraded(stored)
        assert file.attrs.keys() == stored.attrs.keys() and file.attrs["title"] == "a ring"
        for group in TABLES:
            assert list(file[group]) == list(stored[group])
            for name, table in stored[group].items():
                np.testing.assert_array_equal(file[f"{group}/{name}"][()], table[()])
        assert "models/parameters" not in file and "cycles/steps_kept" in file


def test_tables_that_were_not_recorded_are_missing_values_and_take_no_memory(out):
    shapes = as_version(out, 4)
    del shapes["cycles/link_bytes"]
    assert "cycles/steps_kept" in shapes
    with open_results(out) as stored:
        file = Upgraded(stored)
        for path, shape in shapes.items():
            table, declared = file[path], column(path)
            assert path in file and table.shape == shape
            np.testing.assert_array_equal(table[:], np.full(shape, declared.missing, table.dtype))
            assert not table.size or not any(table.strides)


def test_what_follows_from_the_first_version_is_derived(out):
    as_version(out, 0)
    with open_results(out) as stored:
        file = Upgraded(stored)
        assert (file.attrs["title"], file.attrs["run_id"]) == ("ring", "")
        assert file["faults"].attrs["scenario"] == ""
        assert file["cycles/carries_model"].tolist() == [0, 1, 0, 0]
        assert file["cycles/class_accuracy"].shape == (3, 0)
        sent = stored["cycles/bytes_out"][1:].sum(axis=2)
        assert sent.any() and file["cycles/link_bytes"][1:].tolist() == sent.tolist()


@pytest.mark.parametrize("noticed_us, healed_us", [([300, 0, 400], [900, 0, 800]), ([0, 400, 0], [0, 800, 0])])  # fmt: skip
def test_the_times_after_a_death_are_in_the_row_of_the_dead_rank(tmp_path, noticed_us, healed_us):
    ranks = {"killed": [0, 1, 0], "died_us": [0, 100, 0]}
    with h5py.File(tmp_path / "a.h5", "w") as stored:
        stored.create_group("ranks").update(ranks, noticed_us=noticed_us, healed_us=healed_us)
        file = Upgraded(stored)
        assert (file["ranks/noticed_us"][1], file["ranks/healed_us"][1]) == (400, 800)
