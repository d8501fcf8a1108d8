"""An exported network never has other numbers of classes than it was trained with."""

import h5py
import pytest
import torch
from support.launch import ROOT
from support.runs.simulate import until

from healmpi.finished_runs.model_export import export
from healmpi.results.integrity import seal
from healmpi.settings import UsageError

ANIMALS = ROOT / "tests/support/extensions/animals.py"


def run_in(folder):
    run = ["run.algorithm=federated", "run.nodes=4", "run.cycles=1", "results.save_models=true"]
    return until([*run, f"data.factory={ANIMALS}:shifted"], folder / "x.h5", None)


def classes_of_export(results):
    export(results, results.with_suffix(".pt"), None, False)
    return list(torch.load(results.with_suffix(".pt"))["metadata"]["classes"])


def test_a_new_run_exports_the_names_of_the_aligned_classes(tmp_path):
    assert classes_of_export(run_in(tmp_path)) == ["cat", "dog", "fox"]


def test_a_run_of_version_0_2_is_refused(tmp_path):
    results = run_in(tmp_path)
    with h5py.File(results, "r+") as file:
        file["provenance"].attrs["computation"] = 3
        del file["provenance"].attrs["network_facts"]
        seal(file)
    with pytest.raises(UsageError, match=r"matched by their names\); healmpi 0\.6\.0"):
        classes_of_export(results)
