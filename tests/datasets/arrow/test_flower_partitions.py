"""Each node has the samples that `load_partition` of Flower Datasets returns."""

import os

import h5py
import numpy as np
import pytest
from support.datasets.typed_tables import options_of, patients, refusal, write

import healmpi
from healmpi.config.configuration import Config
from healmpi.runs import preparation

os.environ["FLWR_TELEMETRY_ENABLED"] = "0"  # it is read when the package is imported
datasets = pytest.importorskip("datasets")
flwr_datasets = pytest.importorskip("flwr_datasets")

pytestmark = pytest.mark.filterwarnings("ignore:The specified min_partition_size")

PARTITIONERS = {
    "Iid": {"num_partitions": 3},
    "Dirichlet": {"num_partitions": 4, "partition_by": "label", "alpha": 0.7, "seed": 5},
    "NaturalId": {"partition_by": "writer"},
}


@pytest.fixture(autouse=True)
def _offline(here, monkeypatch):
    """Write a data set, and keep both libraries from reporting that it is used."""
    monkeypatch.setattr(datasets.config, "HF_UPDATE_DOWNLOAD_COUNTS", False)
    monkeypatch.setattr(datasets.config, "HF_HUB_OFFLINE", True)
    monkeypatch.setattr(flwr_datasets.common.telemetry, "FLWR_TELEMETRY_ENABLED", "0")
    for name, count in (("train-00000-of-00002", 70), ("train-00001-of-00002", 80), ("test", 20)):
        writers = np.random.default_rng(count).choice([f"w{at}" for at in range(12)], count)
        write(f"set/{name}.parquet", patients(count, count) | {"writer": writers.tolist()})


def made(name):
    return getattr(flwr_datasets.partitioner, f"{name}Partitioner")(**PARTITIONERS[name])


def federated(name, **more):
    partitioners = {"train": made(name)}
    return flwr_datasets.FederatedDataset(
        dataset="set", partitioners=partitioners, cache_dir="cache", **more
    )


def assert_nodes_have(config, partitioner):
    """Assert that the nodes of a run have the partitions, in their order, and the test split."""
    prepared = preparation.without_clock(config)
    data = preparation.load(prepared.config.chosen, 1)
    assert len(prepared.parts) == partitioner.num_partitions and len(data.test_y) == 20
    for node, part in enumerate(prepared.parts):
        wanted = partitioner.load_partition(node)[:]
        np.testing.assert_array_equal(data.train_x[part, 0], np.float32(wanted["dose"]))
        assert [data.labels[one] for one in data.train_y[part]] == wanted["label"]


@pytest.mark.parametrize(
    "name, seed", [("Iid", 42), ("Iid", -1), ("Dirichlet", 42), ("NaturalId", 7)]
)
def test_a_named_partitioner_gives_the_partitions_of_a_federated_dataset(name, seed):
    options = {"partitioner": name, "partitioner_options": PARTITIONERS[name]}
    options |= {} if seed == 42 else {"partitioner_shuffle": seed}
    options |= {} if name == "NaturalId" else {"drop": ["writer"]}
    config = Config.load(None, options_of(folder="set", **options)).resolve()
    flower = federated(name, **{"shuffle": False} if seed < 0 else {"seed": seed})
    assert_nodes_have(config, flower.partitioners["train"])


def models_of(**objects):
    options = {"run.algorithm": "gossip", "run.cycles": 1, "data.drop": ["writer"]}
    healmpi.Experiment(options, **objects).run("o.h5", progress=False, force=True)
    with h5py.File("o.h5") as file:
        return file["models/sha256"][:].tolist()


def test_flowers_objects_give_the_run_of_the_list_of_their_partitions():
    flower = federated("Dirichlet")
    partitions = [flower.partitioners["train"].load_partition(at) for at in range(4)]
    test = datasets.load_dataset("set", cache_dir="cache").shuffle(seed=42)["test"]
    wanted = models_of(train=partitions, test=test)
    assert len(wanted) == 4
    assert models_of(train=federated("Dirichlet")) == wanted
    whole = {"train": flower.partitioners["train"].dataset, "test": test}
    assert models_of(train=datasets.DatasetDict(whole), partition=made("Dirichlet")) == wanted
    frame = whole["train"].to_pandas()
    assert models_of(train=frame, test=test, partition=made("Dirichlet")) == wanted


@pytest.mark.parametrize(
    "options, words",
    [
        ({"partitioner": "Fair"}, "expected one of Continuous, Dirichlet"),
        ({"partitioner": "iid"}, "the arguments of IidPartitioner: num_partitions"),
        ({"partitioner": "iid", "partition": "shards"}, "since data.partitioner divides"),
        ({"partitioner_options": {"num_partitions": 2}}, "without data.partitioner"),
        ({"partitioner": "natural-id", "partitioner_options": {"partition_by": "x"}}, "can divide"),
        ({"partitioner": "iid", "partitioner_options": {"num_partitions": 151}}, "IidPartitioner"),
    ],
)
def test_mistakes_are_sentences(options, words):
    assert words in refusal(folder="set", **options)


def test_telemetry_is_switched_off_even_if_the_package_was_imported_before(monkeypatch):
    telemetry = flwr_datasets.common.telemetry
    monkeypatch.setattr(telemetry, "FLWR_TELEMETRY_ENABLED", "unchanged")
    refusal(folder="set", partitioner="Fair")
    assert telemetry.FLWR_TELEMETRY_ENABLED == "0"
