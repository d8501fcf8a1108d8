"""A run records how it has read its data, and goes on with the label that it began with."""

import json
import shutil

import h5py
import numpy as np
import pytest
import torch
from support.datasets.image_files import idx_arrays, idx_bytes
from support.runs.simulate import until

from healmpi.cli import dispatch
from healmpi.datasets.tables import roles
from healmpi.finished_runs.model_export import export
from healmpi.job.ranks import Refused
from healmpi.results.integrity import seal
from healmpi.runs import stored_reading
from healmpi.settings import UsageError

RUN = ["run.algorithm=gossip", "run.cycles=4", "results.save_models=true"]


def passengers(folder):
    """A table in which three columns could be the label. Returns its options and its fares."""
    rng = np.random.default_rng(0)
    fares = rng.uniform(5, 90, 120).round(2)
    lines = [
        f"{'SCQ'[at % 3]},{fare},{'MF'[at % 5 % 2]},{int(fare > 40)}"
        for at, fare in enumerate(fares)
    ]
    (folder / "a.csv").write_text("\n".join(["port,fare,sex,rescued", *lines]))
    return [f"data.file={folder / 'a.csv'}"], fares


@pytest.fixture
def guessing(monkeypatch):
    """Until `undo`, healmpi takes the last column for the label, as version 0.6.0 did."""
    monkeypatch.setattr(roles, "_label", lambda table, free, **further: free[-1])
    return monkeypatch


def facts_of_both_exports(out, folder):
    """Export without the data, with the weights of read.pt. Returns the metadata of both files."""
    assert "not scored" in export(out, folder / "stored.pt", None, False)
    read, stored = (torch.load(folder / name) for name in ("read.pt", "stored.pt"))
    torch.testing.assert_close(stored["state_dict"], read["state_dict"], rtol=0, atol=0)
    return read["metadata"], stored["metadata"]


@pytest.mark.parametrize("task", ["classification", "regression"])
@pytest.mark.parametrize("fate", ["deleted", "changed"])
def test_an_export_needs_no_data(tmp_path, task, fate):
    data, _ = passengers(tmp_path)
    options = [*RUN, *data, "run.nodes=3", "data.label=rescued", f"task.name={task}"]
    out = until(options, tmp_path / "x.h5", None)
    assert "on the test samples" in export(out, tmp_path / "read.pt", None, False)
    if fate == "deleted":
        (tmp_path / "a.csv").unlink()
    else:
        (tmp_path / "a.csv").write_text("fare,rescued\n1,0\n2,1\n3,1\n")
    read, stored = facts_of_both_exports(out, tmp_path)
    del read["accuracy" if task == "classification" else "r2"]
    assert stored == read
    assert stored["features"] == [
        "port=C",
        "port=Q",
        "port=S",
        "fare",
        "sex=F",
        "sex=M",
    ]


MASKED_MODEL = """
from torch import nn

class Network(nn.Module):
    def __init__(self):
        super().__init__()
        self.tokens = nn.Embedding(20, 2)

    def forward(self, tokens, attention_mask, token_type_ids):
        return (self.tokens(tokens + token_type_ids) * attention_mask[..., None]).sum(1)
"""


def padded_tokens(folder, rng):
    mask = np.arange(8) < rng.integers(3, 9, (60, 1))
    tokens = rng.integers(1, 19, (60, 8)) * mask
    extras = {"attention_mask": mask, "token_type_ids": mask & (np.arange(8) > 2)}
    np.savez(folder / "a.npz", input_ids=tokens, y=rng.integers(2, size=60), **extras)
    (folder.parent / "masked.py").write_text(MASKED_MODEL)
    return [f"data.file={folder}/a.npz", f"model.factory={folder.parent}/masked.py:Network"]


def running_text(folder, rng):
    (folder / "a.txt").write_text("".join(rng.choice([*"abc d\n"], 4000)))
    return ["data.dataset=text", f"data.file={folder}/a.txt", "data.context=8", "model.layers=1"]


def idx_images(folder, rng):
    for name, array in idx_arrays().items():
        (folder / name).write_bytes(idx_bytes(array))
    return ["data.dataset=mnist", f"data.folder={folder}", "model.name=mlp"]


@pytest.mark.parametrize("written", [padded_tokens, running_text, idx_images])
def test_nor_does_that_of_texts_or_images(tmp_path, written):
    folder = tmp_path / "data"
    folder.mkdir()
    options = [*RUN, *written(folder, np.random.default_rng(0)), "run.nodes=3"]
    out = until(options, tmp_path / "x.h5", None)
    assert "on the test samples" in export(out, tmp_path / "read.pt", None, False)
    shutil.rmtree(folder)
    read, stored = facts_of_both_exports(out, tmp_path)
    (score,) = read.keys() - stored.keys()
    del read[score]
    assert stored == read


def test_texts_that_stay_with_their_owners_are_not_needed_either(tmp_path):
    folder = tmp_path / "data"
    folder.mkdir()
    rng = np.random.default_rng(0)
    for owner in "abc":
        (folder / f"{owner}.txt").write_text("".join(rng.choice([*"abc d"], 2000)))
    data = ["data.dataset=text", f"data.folder={folder}", "data.local=true", "data.context=8"]
    out = until([*RUN, *data, "model.layers=1"], tmp_path / "x.h5", None)
    assert "stay with their owners" in export(out, tmp_path / "x.pt", None, False)
    assert torch.load(tmp_path / "x.pt")["metadata"]["classes"] == [*" abcd"]


def test_the_stored_scaling_is_that_of_the_training_samples(tmp_path):
    data, fares = passengers(tmp_path)
    lines = (tmp_path / "a.csv").read_text().splitlines()
    (tmp_path / "a.csv").write_text("\n".join(lines[:101]))
    (tmp_path / "b.csv").write_text("\n".join([lines[0], *lines[101:]]))
    options = [*RUN, *data, "run.nodes=3", "data.label=rescued", f"data.test_file={tmp_path}/b.csv"]
    with h5py.File(until(options, tmp_path / "x.h5", None)) as file:
        facts = json.loads(file["provenance"].attrs["network_facts"])["facts"]
    assert (facts["mean"][3], facts["std"][3]) == pytest.approx(
        (fares[:100].mean(), fares[:100].std())
    )


def test_a_stopped_run_goes_on_with_the_label_that_was_guessed_for_it(tmp_path, guessing):
    options = [*RUN, *passengers(tmp_path)[0], "run.nodes=3"]
    whole = until(options, tmp_path / "whole.h5", None)
    out = until(options, tmp_path / "x.h5", 1)
    guessing.undo()
    with pytest.raises(Refused, match=r"--set data\.label=4|data\.label=\"rescued\""):
        until(options, tmp_path / "new.h5", None)
    until(options, out, 3)
    with h5py.File(until(options, out, None)) as resumed, h5py.File(whole) as wanted:
        assert resumed["models/sha256"][:].tolist() == wanted["models/sha256"][:].tolist()
    assert "accuracy" in export(out, tmp_path / "x.pt", None, False)


def test_so_does_a_run_with_a_node_for_each_owner(tmp_path, guessing):
    options = [*RUN, *passengers(tmp_path)[0], "data.owner=port", "data.partition=natural"]
    out = until(options, tmp_path / "x.h5", 1)
    guessing.undo()
    guessing.setattr("healmpi.config.data_owners._KNOWN", {})
    command = ["run", "--resume", "-o", str(out), *(f"--set={option}" for option in options)]
    assert dispatch.main(command) == 0


def test_a_label_is_not_taken_from_another_run(tmp_path):
    options = [*RUN, *passengers(tmp_path)[0], "run.nodes=3"]
    out = until([*options, "data.label=sex"], tmp_path / "x.h5", 1)
    with pytest.raises(Refused, match="could each be the label"):
        until(options, out, None)


def test_results_without_facts_need_their_data(tmp_path):
    options = [*RUN, *passengers(tmp_path)[0], "run.nodes=3", "data.label=rescued"]
    with h5py.File(until(options, tmp_path / "x.h5", None), "r+") as file:
        del file["provenance"].attrs["network_facts"]
        seal(file)
    (tmp_path / "a.csv").write_text("fare,rescued\n1,0\n2,1\n3,1\n")
    with pytest.raises(UsageError, match="input files must be unchanged"):
        export(tmp_path / "x.h5", tmp_path / "x.pt", None, False)


BEFORE = "csv: 90 samples of 4 features, 2 classes: 0 (40), 1 (50); label: column 4 (y); features: "


@pytest.mark.parametrize(
    ("now", "difference"),
    [
        (BEFORE + "a (kg), b (one-hot: x, z), c; left out: 2 samples", ""),
        (BEFORE + "c, a, b (one-hot: x, z)", "the columns were a, b, c but are now c, a, b"),
        (BEFORE.replace("90", "88") + "a, b, c", "the samples were 90 but are now 88"),
    ],
)
def test_descriptions_of_two_versions_are_compared(now, difference):
    before = {"data_read": BEFORE + "a, b (one-hot: (empty), x), c; numbers with a unit: a in kg"}
    assert stored_reading.difference(before, {"data_read": now}) == difference
