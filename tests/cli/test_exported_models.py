"""Exported networks have the scores of their run in plain torch, and runs can start from them."""

from __future__ import annotations

import functools
import json
import sys

import h5py
import numpy as np
import pytest
import torch
from support.launch import healmpi, healmpi_mpi, sets
from torch import nn

from healmpi.datasets.data import dataset
from healmpi.learning.models import files
from healmpi.learning.models.flat import FlatModel
from healmpi.settings import UsageError

OWN = """
import numpy as np
from torch import nn
from healmpi.datasets.data import Data, dataset

def samples():
    draw = np.random.default_rng(0)
    x = (draw.standard_normal((400, 4)) * 7 + 100).astype(np.float32)
    return x, np.digitize(x[:, 0] - x[:, 1], [-5, 5])

class Stripes(Data):
    classes = 3
    def load(self, seed):
        x, y = samples()
        names = ["red", "green", "blue", "grey"][:self.classes]
        return dataset("stripes", x[:300], y[:300], x[300:], y[300:], self.classes, names)

class More(Stripes):
    classes = 4

class Numbers(Data):
    task = "regression"
    model = "logistic"
    def load(self, seed):
        x, _ = samples()
        y = x[:, :2] * 3 - 50
        return dataset("numbers", x[:300], y[:300], x[300:], y[300:], 0, ("length", "width"))

def net(input_shape, outputs):
    return nn.Sequential(
        nn.Linear(4, 30), nn.BatchNorm1d(30), nn.ReLU(), nn.Linear(30, outputs)
    )
"""
RUN = sets("data.factory=own:Stripes", "model.factory=own:net", "run.nodes=4", "run.cycles=6")
RUN += sets("learner.learning_rate=0.03")
KEEP = sets("results.save_models=true")


def own(folder) -> dict:
    """Write the custom file, and return what it defines."""
    (folder / "own.py").write_text(OWN)
    found: dict = {}
    exec(OWN, found)
    return found


def ran(done):
    """Return the output of a command that must succeed, with single spaces."""
    assert done.code == 0, done
    return " ".join(f"{done.out} {done.err}".split())


def refused(done) -> str:
    assert done.code == 2 and "Traceback" not in done.err, done
    return " ".join(done.err.split())


def of_last_cycle(path, name="accuracy"):
    with h5py.File(path) as file:
        return file["cycles"][name][-1]


@pytest.mark.mpi
@pytest.mark.parametrize("ranks", [1, 3])
def test_a_network_has_its_accuracy_in_plain_torch_and_in_a_run_that_starts_from_it(
    tmp_path, ranks
):
    mine = own(tmp_path)

    def run(*words):
        if ranks == 1:
            return ran(healmpi("run", *RUN, *words, cwd=tmp_path))
        return ran(healmpi_mpi("mpich", ranks, "run", *RUN, *words, cwd=tmp_path))

    run(*KEEP, "-o", "a.h5")
    ran(healmpi("export-model", "a.h5", "-o", "a.pt", "--node", "2", cwd=tmp_path))

    saved = torch.load(tmp_path / "a.pt")
    facts, net = saved["metadata"], mine["net"]((4,), 3).eval()
    net.load_state_dict(saved["state_dict"])
    x, y = mine["samples"]()
    inputs = (torch.tensor(x) - torch.tensor(facts["mean"])) / torch.tensor(facts["std"])
    found = (net(inputs[300:]).argmax(1).numpy() == y[300:]).mean()
    assert found == pytest.approx(of_last_cycle(tmp_path / "a.h5")[2]) and found > 0.5
    assert facts["accuracy"] == pytest.approx(found)
    assert facts["classes"] == ["red", "green", "blue"]

    # Steps of this size change nothing, so the first cycle evaluates the models of the file.
    small = sets("run.cycles=1", "learner.optimizer=sgd", "learner.learning_rate=1e-30")
    run(*small, *sets("model.start=a.pt", "learner.weight_decay=0"), "-o", "b.h5")
    assert of_last_cycle(tmp_path / "b.h5") == pytest.approx(found, abs=0.05)


def test_the_default_is_the_average_of_the_live_nodes(tmp_path):
    own(tmp_path)
    crash = sets("run.algorithm=gossip", "faults.crash_nodes=[1]", "faults.crash_cycle=2")
    ran(healmpi("run", *RUN, *KEEP, *crash, "-o", "a.h5", cwd=tmp_path))
    text = ran(healmpi("export-model", "a.h5", "-o", "a.pt", cwd=tmp_path))
    assert "the average of the models of 3 live nodes, accuracy 0." in text
    with h5py.File(tmp_path / "a.h5") as file:
        models = file["models/parameters"][:]
    state = torch.load(tmp_path / "a.pt")["state_dict"]
    expected = models[[0, 2, 3], :120].mean(0)
    assert state["0.weight"].flatten().numpy() == pytest.approx(expected, abs=1e-6)


def test_predictions_of_a_regression_have_the_unit_of_the_targets(tmp_path):
    pytest.importorskip("safetensors")
    from safetensors import safe_open

    mine = own(tmp_path)
    options = sets("data.factory=own:Numbers", "run.nodes=4", "run.cycles=30")
    options += sets("learner.learning_rate=0.05", "learner.weight_decay=0")
    ran(healmpi("run", *options, *KEEP, "-o", "a.h5", cwd=tmp_path))
    ran(healmpi("export-model", "a.h5", "-o", "a.safetensors", cwd=tmp_path))
    with safe_open(tmp_path / "a.safetensors", "np") as file:
        facts = {name: json.loads(text) for name, text in file.metadata().items()}
        weight, bias = file.get_tensor("0.weight"), file.get_tensor("0.bias")
    x = mine["samples"]()[0][300:]
    outputs = (x - facts["mean"]) / facts["std"] @ weight.T + bias
    found = outputs * facts["target_std"] + facts["target_mean"]
    wanted = x[:, :2] * 3 - 50
    r2 = (1 - ((found - wanted) ** 2).mean(0) / wanted.var(0)).mean()
    assert r2 == pytest.approx(float(of_last_cycle(tmp_path / "a.h5", "scores")[0, 0]), abs=1e-4)
    assert r2 > 0.9 and facts["targets"] == ["length", "width"]


def test_a_run_of_the_overlay_alone_has_nothing_to_export(tmp_path):
    only = sets("run.algorithm=elevator", "run.cycles=1")
    ran(healmpi("run", *only, "-o", "a.h5", cwd=tmp_path))
    text = refused(healmpi("export-model", "a.h5", "-o", "a.pt", cwd=tmp_path))
    assert "the results of a complete run that trains models" in text


def test_models_can_be_added_to_a_finished_run(tmp_path):
    own(tmp_path)
    ran(healmpi("run", *RUN, "-o", "a.h5", "--keep-state", cwd=tmp_path))
    before = of_last_cycle(tmp_path / "a.h5", "model_crc32")
    export = ["export-model", "a.h5", "-o", "a.pt"]
    assert "--resume --set results.save_models=true" in refused(healmpi(*export, cwd=tmp_path))
    text = ran(healmpi("run", *RUN, *KEEP, "-o", "a.h5", "--resume", cwd=tmp_path))
    assert "continuing after 5 of 6 cycles" in text
    ran(healmpi(*export, cwd=tmp_path))
    assert np.array_equal(before, of_last_cycle(tmp_path / "a.h5", "model_crc32"))


def test_a_last_layer_of_another_size_starts_at_random(tmp_path):
    mine = own(tmp_path)
    torch.save(mine["net"]((4,), 3).state_dict(), tmp_path / "plain.pt")
    start = sets("model.start=plain.pt", "data.factory=own:More", "run.cycles=1")
    text = ran(healmpi("run", *RUN, *start, "-o", "a.h5", cwd=tmp_path))
    assert (
        "note: 3.weight and 3.bias start with random values, since the network has 4 outputs but "
        "the one in plain.pt has 3" in text
    )
    # Another file with the same name is another run.
    torch.save(mine["net"]((4,), 3).state_dict(), tmp_path / "plain.pt")
    again = healmpi("run", *RUN, *start, "-o", "a.h5", "--resume", cwd=tmp_path)
    assert "the file of model.start, plain.pt, has changed since" in refused(again)


def test_a_changed_custom_model_is_not_exported(tmp_path):
    own(tmp_path)
    ran(healmpi("run", *RUN, *KEEP, *sets("run.cycles=1"), "-o", "a.h5", cwd=tmp_path))
    (tmp_path / "own.py").write_text(f"{OWN}\n# changed\n")
    text = refused(healmpi("export-model", "a.h5", "-o", "a.pt", cwd=tmp_path))
    assert "has changed since" in text and not (tmp_path / "a.pt").exists()


@pytest.mark.parametrize("way", ["get_peft_model", "inject_adapter_in_model"])
def test_a_network_with_lora_becomes_a_folder_for_from_pretrained(way, tmp_path, monkeypatch):
    monkeypatch.setenv("HF_HUB_OFFLINE", "1")
    transformers, peft = (pytest.importorskip(name) for name in ("transformers", "peft"))
    sizes = {"vocab_size": 20, "dim": 8, "hidden_dim": 8, "n_layers": 1, "n_heads": 2}
    config = transformers.DistilBertConfig(**sizes, max_position_embeddings=6, num_labels=3)
    plain = transformers.DistilBertForSequenceClassification(config)
    lora = peft.LoraConfig(task_type="SEQ_CLS", r=2, target_modules=["q_lin"])
    made = peft.get_peft_model(plain, lora) if way == "get_peft_model" else plain
    if made is plain:  # as the model 'huggingface' does
        peft.inject_adapter_in_model(lora, plain)
    module, tokens = made.eval(), torch.arange(12).view(2, 6)
    flat = FlatModel(module)
    with torch.no_grad():
        flat.vector += 0.1 * torch.randn_like(flat.vector)
        expected = module(tokens).logits
        files.write(tmp_path / "out", module, {"classes": ["a", "b", "c"]})
        kind = transformers.AutoModelForSequenceClassification
        found = kind.from_pretrained(tmp_path / "out").eval()
        assert torch.allclose(found(tokens).logits, expected, atol=1e-6)
    assert found.config.id2label == {0: "a", 1: "b", 2: "c"}
    assert json.loads((tmp_path / "out/metadata.json").read_text()) == {"classes": ["a", "b", "c"]}
    with pytest.raises(UsageError, match="only Hugging Face networks"):
        files.write(tmp_path / "other", nn.Linear(2, 2), {})


class Harmful:
    """An object whose pickle would execute code."""

    def __reduce__(self):
        return print, ("executed",)


@pytest.mark.parametrize(
    ("saved", "reason"),
    [
        (nn.Linear(4, 3).state_dict() | {"more": torch.zeros(1)}, "the file has more, the network"),
        ({"weight": torch.zeros(3, 4)}, "the network has bias, the file does not"),
        (
            nn.Linear(5, 3).state_dict(),
            "weight has the shape (3, 4) in the network and (3, 5) in the file",
        ),
        (
            nn.Linear(4, 2).state_dict(),
            "weight has the shape (3, 4) in the network and (2, 4) in the file",
        ),
        ({"epoch": 3}, "a file with the state_dict of a network"),
        (Harmful(), "a readable file of tensors"),
    ],
)
def test_a_file_that_does_not_fit_is_refused_with_the_first_difference(
    tmp_path, saved, reason, capsys
):
    torch.save(saved, tmp_path / "start.pt")
    with pytest.raises(UsageError) as error:
        files.Start(tmp_path / "start.pt").fill(nn.Linear(4, 3), 3)
    assert reason in str(error.value) and "executed" not in capsys.readouterr().out


def test_without_the_package_safetensors_the_error_says_what_to_do(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "safetensors.torch", None)
    with pytest.raises(UsageError, match=r"\.pt format does not.*pip install 'safetensors>="):
        files.check_format("-o", tmp_path / "a.safetensors")


@pytest.mark.parametrize("name", ["a.pt", "a.safetensors"])
def test_a_run_that_starts_from_a_file_gives_its_inputs_and_outputs_the_same_meaning(
    tmp_path, name
):
    draw = np.random.default_rng(0)
    size, seconds = draw.uniform(20, 200, 400), draw.uniform(0, 100, 400)
    table = np.c_[size, 1.7e9 + seconds, 3000 * size + 5000 * seconds]
    save = functools.partial(np.savetxt, fmt="%.2f", delimiter=",", comments="")
    save(tmp_path / "all.csv", table, header="size,sold,y")
    save(tmp_path / "late.csv", table[(size > 110) & (seconds > 50)], header="size,sold,y")
    save(tmp_path / "turned.csv", table[:, [1, 0, 2]], header="sold,size,y")

    def run(file, *options):
        linear = "task.name=regression", "model.name=logistic", "learner.optimizer=sgd"
        given = sets(f"data.file={file}.csv", "run.algorithm=central", *linear, *options)
        return healmpi("run", *given, *KEEP, "-o", f"{file}.h5", cwd=tmp_path)

    ran(run("all", "run.cycles=5", "learner.learning_rate=0.1"))
    ran(healmpi("export-model", "all.h5", "-o", name, cwd=tmp_path))
    facts = files.Start(tmp_path / name).facts
    assert facts["features"] == ["size", "sold"]
    assert facts["mean"] == pytest.approx(table[:, :2].mean(0), abs=5)

    unchanged = f"model.start={name}", "run.cycles=1", "learner.learning_rate=1e-30"
    ran(run("late", *unchanged))
    assert of_last_cycle(tmp_path / "late.h5", "scores")[0, 0] > 0.999
    text = refused(run("turned", *unchanged))
    assert "feature 1 is 'size' in this file and 'sold' in the data" in text


def test_a_network_for_other_characters_is_rejected(tmp_path):
    tokens = np.arange(12).reshape(4, 3) % 3
    first, other = (dataset("text", *[tokens] * 4, 3, letters) for letters in ("abc", "abd"))
    files.write(tmp_path / "a.pt", nn.Embedding(3, 3), files.facts_of(first))
    assert files.Start(tmp_path / "a.pt").adapt(first) is first
    with pytest.raises(UsageError, match="character 3 is 'c' in this file and 'd' in the data"):
        files.Start(tmp_path / "a.pt").adapt(other)
