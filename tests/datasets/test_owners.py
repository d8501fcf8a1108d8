"""Nodes own their data: an owner for each sample or file, and parts that users have made."""

from __future__ import annotations

import json

import h5py
import numpy as np
import pytest
from support.launch import healmpi, healmpi_mpi, sets

from healmpi.config.configuration import Config
from healmpi.datasets.data import Dataset
from healmpi.runs.preparation import load, preview, without_clock
from healmpi.settings import UsageError

SIZES = {"Bonn": 12, "Köln 9": 20, "Köln 10": 30}
"""Number of samples of each hospital. Its patients have an age of its own."""


def patients() -> list[tuple[str, int, float, str]]:
    """Hospital, age, temperature and diagnosis."""
    rng = np.random.default_rng(3)
    found = [
        (
            name,
            40 + at,
            round(float(rng.uniform(35, 41)), 1),
            "ill" if rng.random() < 0.5 else "well",
        )
        for at, (name, size) in enumerate(SIZES.items())
        for _ in range(size)
    ]
    return [found[at] for at in rng.permutation(len(found))]


PATIENTS = patients()


def read(**data: object) -> tuple[Dataset, list[np.ndarray]]:
    """The data set and the partition of a run with these options of `data`."""
    nodes = data.pop("nodes", 0)
    run = {"nodes": nodes, "algorithm": "gossip"}
    config = Config.from_table({"data": {"partition": "natural", **data}, "run": run}).resolve()
    found = load(config.chosen, 1)
    return found, list(config.chosen.partition.parts(found, config.run.nodes, 1))


def assert_ages_by_node(found: Dataset, parts: list[np.ndarray], feature: int = 0) -> None:
    """Each node has the samples of one hospital, in the order of their names."""
    assert found.owner_names == tuple(SIZES)
    assert [{*found.train_x[part, feature]} for part in parts] == [{40.0}, {41.0}, {42.0}]
    assert np.array_equal(found.test_x[:, feature] - 40, found.test_owners)


def as_table(rows: list[tuple[object, ...]], names: str, separator: str = ",") -> str:
    return "\n".join([names, *(separator.join(map(str, row)) for row in rows)])


def test_a_column_names_the_owner_of_each_sample(tmp_path):
    file = tmp_path / "a.csv"
    file.write_text(as_table(PATIENTS, "hospital,age,temperature,diagnosis"))
    with pytest.raises(UsageError, match=r"needs samples with owners: set data\.owner"):
        read(file=str(file))
    for owner in ("hospital", 1):
        found, parts = read(file=str(file), owner=owner)
        assert_ages_by_node(found, parts)
        assert found.input_shape == (2,) and found.labels == ("ill", "well")
        # A tenth of the samples of each hospital.
        assert np.bincount(found.test_owners).tolist() == [1, 2, 3]
        assert [len(part) for part in parts] == [11, 18, 27]


def test_fewer_nodes_than_owners_have_whole_owners_and_more_are_rejected(tmp_path):
    file = tmp_path / "a.csv"
    file.write_text(as_table(PATIENTS, "hospital,age,temperature,diagnosis"))
    found, parts = read(file=str(file), owner="hospital", nodes=2)
    owned = [{*found.owners[part]} for part in parts]
    assert owned[0].isdisjoint(owned[1]) and owned[0] | owned[1] == {0, 1, 2}
    assert sum(map(len, parts)) == len(found.train_x)
    with pytest.raises(
        UsageError, match=r"run\.nodes = 4 .*at most 3, the number of sample owners"
    ):
        read(file=str(file), owner="hospital", nodes=4)
    with pytest.raises(
        UsageError, match=r"data\.owner = 'hospital' .*cannot also be in data\.drop"
    ):
        read(file=str(file), owner="hospital", drop=["hospital"])


def test_samples_without_an_owner_are_left_out(tmp_path):
    file = tmp_path / "a.csv"
    rows = [(f"{n % 3 + 9}.0" if n % 7 else "", n % 5, "ab"[n % 2]) for n in range(70)]
    file.write_text(as_table(rows, "site,age,label"))
    found, parts = read(file=str(file), owner="site")
    assert found.owner_names == ("9", "10", "11")
    assert sum(map(len, parts)) + len(found.test_y) == 60
    assert "10 samples without an owner" in found.source


def test_owners_that_differ_only_in_case_are_one_unless_they_are_kept(tmp_path):
    file = tmp_path / "a.csv"
    rows = [
        (name.upper() if at % 9 == 0 else name, *row) for at, (name, *row) in enumerate(PATIENTS)
    ]
    file.write_text(as_table(rows, "hospital,age,temperature,diagnosis"))
    assert_ages_by_node(*read(file=str(file), owner="hospital"))
    found, _ = read(file=str(file), owner="hospital", keep=["hospital"])
    assert len(found.owner_names) > 3 and found.input_shape == (2,)


def test_samples_without_owners_cannot_be_partitioned_by_them(tmp_path):
    with pytest.raises(UsageError, match=r"set data\.owner to the column or array .*data\.folder"):
        read(dataset="spambase")


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (["data.dataset=spambase"], r"set data\.owner to the column"),
        (["data.dataset=synthetic", "run.nodes=5"], r"set data\.owner to the column"),
        (["data.owner=hospital", "run.nodes=4"], r"run\.nodes = 4 .*at most 3"),
    ],
)
def test_a_dry_run_rejects_data_that_the_partition_cannot_use(tmp_path, options, reason):
    if "data.owner=hospital" in options:
        (tmp_path / "a.csv").write_text(as_table(PATIENTS, "hospital,age,temperature,diagnosis"))
        options = [*options, f"data.file={tmp_path / 'a.csv'}"]
    config = Config.load(None, ["data.partition=natural", *options]).resolve()
    with pytest.raises(UsageError, match=reason):
        preview(config)


@pytest.mark.parametrize("own_test", [False, True])
def test_a_folder_has_a_csv_file_for_each_owner(tmp_path, own_test):
    for at, name in enumerate(SIZES):
        rows = [row[1:] for row in PATIENTS if row[0] == name]
        for part, one in (("-train", rows[4:]), ("-test", rows[:4])) if own_test else (("", rows),):
            # Hospitals use their own order of columns and form of numbers.
            text = as_table(one, "age,temperature,diagnosis")
            if at == 1:
                swapped = [(b, a, c) for a, b, c in one]
                text = as_table(swapped, "temperature;age;diagnosis", ";")
            (tmp_path / f"{name}{part}.csv").write_text(text, encoding="utf-16" if at else "utf-8")
    found, parts = read(folder=str(tmp_path))
    assert_ages_by_node(found, parts)
    if own_test:
        assert np.bincount(found.test_owners).tolist() == [4, 4, 4]
    (tmp_path / f"{name}{part}.csv").write_text("age,diagnosis\n1,ill\n2,well\n")
    with pytest.raises(UsageError, match=r"data\.folder = .* has temperature"):
        read(folder=str(tmp_path))


def test_errors_in_a_folder_name_the_file(tmp_path):
    for name in "ab":
        (tmp_path / f"{name}.csv").write_text("age,kind\n" + "1.5,x\n2.5,y\n" * 15)
    with (tmp_path / "b.csv").open("a") as file:
        file.write("many,x\n")
    with pytest.raises(UsageError, match=r"line 32 of b\.csv, column 1 \(age\): 'many' is not a"):
        read(folder=str(tmp_path))


def arrays(rows: list[tuple[str, int, float, str]]) -> dict[str, np.ndarray]:
    return {
        "x": np.array([row[1:3] for row in rows]),
        "y": np.array([row[3] for row in rows]),
        "hospital": np.array([row[0] for row in rows]),
    }


def test_npz_files_have_owners(tmp_path):
    whole = tmp_path / "all.npz"
    np.savez(whole, **arrays(PATIENTS))
    assert_ages_by_node(*read(file=str(whole), owner="hospital"))
    with pytest.raises(UsageError, match=r"data\.owner = 'client' .*one of the other arrays: hosp"):
        read(file=str(whole), owner="client")
    parts = (("train", PATIENTS[10:]), ("test", PATIENTS[:10]))
    np.savez(
        whole, **{f"{k}_{part}": one for part, rows in parts for k, one in arrays(rows).items()}
    )
    found, nodes = read(file=str(whole), owner="hospital")
    assert_ages_by_node(found, nodes)
    assert len(found.test_x) == 10
    for name in SIZES:
        (tmp_path / "each").mkdir(exist_ok=True)
        # In the first one all patients have the same diagnosis.
        rows = [row for row in PATIENTS if row[0] == name and (name != "Bonn" or row[3] == "ill")]
        one = arrays(rows)
        np.savez(tmp_path / "each" / f"{name}.npz", x=one["x"], y=one["y"])
    assert_ages_by_node(*read(folder=str(tmp_path / "each")))
    with pytest.raises(
        UsageError, match=r"data\.owner = .*one file per owner; leave this option empty"
    ):
        read(folder=str(tmp_path / "each"), owner="hospital")


def test_an_array_names_the_owners_in_a_folder_with_train_and_test_files(tmp_path):
    np.savez(tmp_path / "train.npz", **arrays(PATIENTS[10:]))
    np.savez(tmp_path / "test.npz", **arrays(PATIENTS[:10]))
    found, nodes = read(folder=str(tmp_path), owner="hospital")
    assert_ages_by_node(found, nodes)
    assert [found.owner_names[one] for one in found.test_owners] == [
        row[0] for row in PATIENTS[:10]
    ]


@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("split", ("train", "test", "val")),
        ("set", ("Training", "Validation", "Validation")),
        ("is_test", ("0", "1", "1")),
        ("isTrain", ("True", "False", "False")),
    ],
)
@pytest.mark.parametrize("last", [False, True])
def test_a_column_with_the_part_of_each_sample_is_used(tmp_path, name, values, last):
    rows = [(f"{n}.5", values[(n % 4 == 3) + (n % 8 == 7)], "ab"[n % 3 // 2]) for n in range(40)]
    names = f"size,{name},kind"
    if last:
        rows, names = [(a, c, b) for a, b, c in rows], f"size,kind,{name}"
    (tmp_path / "a.csv").write_text(as_table(rows, names))
    found, _ = read(file=str(tmp_path / "a.csv"), partition="iid")
    assert found.labels == ("a", "b") and found.input_shape == (1,)
    assert sorted(found.train_x[:, 0]) == [n + 0.5 for n in range(40) if n % 4 != 3]
    step = 4 if values[1] == values[2] else 8
    assert sorted(found.test_x[:, 0]) == [n + 0.5 for n in range(3, 40, step)]


@pytest.mark.mpi
def test_a_run_has_a_node_for_each_owner_on_any_number_of_ranks(tmp_path):
    (tmp_path / "a.csv").write_text(as_table(PATIENTS, "hospital,age,temperature,diagnosis"))
    options = sets(
        "data.file=a.csv", "data.owner=hospital", "data.partition=natural", "run.cycles=3"
    )
    assert healmpi("run", *options, "-o", "one.h5", cwd=tmp_path).code == 0
    assert healmpi_mpi("mpich", 2, "run", *options, "-o", "two.h5", cwd=tmp_path).code == 0
    with h5py.File(tmp_path / "one.h5") as one, h5py.File(tmp_path / "two.h5") as two:
        assert json.loads(one["config"].attrs["json"])["run"]["nodes"] == 3
        assert np.diff(one["partition/node_offsets"][:]).tolist() == [11, 18, 27]
        for name in ("partition/sample_indices", "cycles/model_crc32", "cycles/own_accuracy"):
            assert np.array_equal(one[name][:], two[name][:])
        own = one["cycles/own_accuracy"][-1]
        assert one["summary/own_accuracy_mean"][()] == pytest.approx(own.mean())
        assert one["summary/own_accuracy_min"][()] == own.min()


def test_models_are_evaluated_on_the_test_samples_of_the_own_owners(tmp_path):
    (tmp_path / "a.csv").write_text(as_table(PATIENTS, "hospital,age,temperature,diagnosis"))
    data = {
        "file": str(tmp_path / "a.csv"),
        "owner": 1,
        "partition": "natural",
        "test_fraction": 0.4,
    }
    for task, label in (("classification", "diagnosis"), ("regression", "temperature")):
        table = {
            "data": data | {"label": label},
            "task": {"name": task},
            "model": {"name": "logistic"},
        }
        config = Config.from_table(table).resolve()
        learner, found = without_clock(config).learner, load(config.chosen, config.run.seed)
        model = learner.newcomer(0, 0)
        outputs = len(model) // (found.input_shape[0] + 1)
        weights, bias = model[:-outputs].reshape(outputs, -1), model[-outputs:]
        predicted = found.scaled(found.test_x) @ weights.T + bias
        for node in range(3):
            mine = found.test_owners == node
            if task == "classification":
                expected = (predicted.argmax(1) == found.test_y)[mine].mean()
            else:
                truth = found.test_y - found.train_y.mean()
                errors = (predicted * found.train_y.std() - truth)[mine] ** 2
                expected = 1 - errors.mean() / found.test_y[mine].var()
            assert learner.evaluate_own(node, model) == pytest.approx(expected, abs=1e-4)
        assert [one.name for one in learner.scores] == ["r2", "rmse", "own_r2"] * (
            not found.classes
        )
