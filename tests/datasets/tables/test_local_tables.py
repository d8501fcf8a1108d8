"""Tables that the ranks read with `data.local` equal those of a process that reads all files."""

from __future__ import annotations

import shlex
from datetime import date, timedelta

import numpy as np
import pytest
from support.datasets.fake_ranks import Folder

from healmpi.datasets.formats.tables import Csv
from healmpi.learning.tasks.multi_label import MultiLabel
from healmpi.learning.tasks.regression import Regression
from healmpi.settings import NoSettings

NAMES = "Bonn", "Jena", "site-2", "site-10", "Ulm"


def write(path, columns, separator=","):
    path.parent.mkdir(exist_ok=True)
    rows = [columns, *zip(*columns.values(), strict=True)]
    path.write_text("".join(separator.join(map(str, row)) + "\n" for row in rows))


def patients(rng, count=40, **others):
    usual = {"age": rng.integers(20, 90, count), "weight": rng.normal(70, 9, count).round(1)}
    return usual | {"label": rng.choice(["flu", "cold"], count)} | others


def hospitals(tmp_path, bonn=(), ulm=(), **options):
    """Two files. bonn, ulm: columns that they have beside the usual ones, whose cells repeat."""
    rng = np.random.default_rng(0)
    for name, own in (("Bonn", bonn), ("Ulm", ulm)):
        others = {title: np.resize(cells, 40) for title, cells in dict(own).items()}
        write(tmp_path / "all" / f"{name}.csv", patients(rng, **others), ";")
    return Folder(Csv, tmp_path / "all", **options)


def random_table(rng, traits, owner):
    """The columns of one file. traits: what all files have."""
    count = int(rng.integers(12, 70))

    def some(*cells):
        return rng.choice(rng.choice(cells, rng.integers(1, len(cells) + 1)), count)

    days = (date(2024, 1, 1) + timedelta(int(day)) for day in rng.permutation(300)[:count])
    classes = some(1, 2, 3) if owner else np.resize([1, 2, 3], count)
    offered = {
        "ward": some("north", "south", "east", "west"),
        "smoker": some("true", "false"),
        "stamp": 1.7e9 + rng.integers(0, 5000, count),
        "dose": [f"{one} mg" for one in rng.integers(1, 500, count)],
        "scanner": np.full(count, rng.choice(["A1", "B2"])),
        "patient_id": 1000 * owner + rng.permutation(count),
        "pulse": np.where(rng.random(count) < 0.1, "", rng.integers(50, 99, count).astype(str)),
        "blood": np.where(rng.random(count) < 0.1, "", some("AB", "A", "O")),
        "seen": [day.strftime("%d.%m.%Y") for day in days],
        "nothing": np.full(count, ""),
        "copy": 10 * classes,
    }
    columns = {"age": rng.integers(20, 90, count), "weight": rng.normal(70, 9, count).round(2)}
    columns |= {name: cells for name, cells in offered.items() if name in traits}
    if "split" in traits:
        columns["split"] = np.resize(["train", "train", "test"], count)
    columns["label"] = classes.astype(rng.choice([int, float]))
    if "regression" in traits:
        columns["label"] = rng.normal(100, 30, count)
    elif "flags" in traits:
        columns["label"] = some("rain|wind", "sun|wind", "fog|rain|sun")
    return {name: columns[name] for name in rng.permutation([*columns]).tolist()}


TRAITS = "ward smoker stamp dose scanner patient_id pulse blood seen nothing copy fill validation"


@pytest.mark.parametrize("seed", range(40))
def test_random_tables_on_random_ranks_equal_the_shared_ones(tmp_path, seed):
    rng = np.random.default_rng(seed)
    parts = rng.choice(["drawn", "drawn", "files", "split", "public"])
    task = rng.choice(["classes", "classes", "regression", "flags"])
    traits = {parts, task, *(one for one in TRAITS.split() if rng.random() < 0.5)}
    names, ranks = NAMES[: rng.integers(2, 6)], int(rng.integers(1, 5))
    for owner, name in enumerate(names):
        for at, end in enumerate(("-train", "-test") if parts == "files" else ("",)):
            table = random_table(rng, traits, 2 * owner + at if at == 0 or owner else 1)
            write(tmp_path / "all" / f"{name}{end}.csv", table, rng.choice([",", "\t"]))
    options = {"gaps": "fill" if "fill" in traits else "drop", "seed": seed}
    options |= {"validation": 0.2 * ("validation" in traits), "test_fraction": 0.25}
    if parts == "public":
        write(tmp_path / "public.csv", random_table(rng, traits, 99))
        options["test_file"] = str(tmp_path / "public.csv")
    tasks = {"regression": Regression(Regression.Settings()), "flags": MultiLabel(NoSettings())}
    folder = Folder(Csv, tmp_path / "all", tasks.get(task), **options)
    folder.assert_agrees(rng.integers(0, ranks, len(names)).tolist(), ranks)


@pytest.mark.parametrize(
    ("bonn", "ulm", "options", "expected"),
    [
        ({}, {"label": ["flu"]}, {}, {"labels": ("cold", "flu")}),
        ({"label": [1, 2, 2]}, {"label": [1.0, 2.0, 1.0]}, {}, {"labels": ("1", "2")}),
        ({"c": ["x"]}, {"c": ["y", "z"]}, {}, {"input_shape": (5,)}),
        ({"c": [1, 2, 3]}, {"c": ["lo", "hi"]}, {}, {"input_shape": (7,)}),
        ({"c": range(40)}, {"c": range(40)}, {}, {"input_shape": (2,)}),
        ({}, {"label": ["Flu", "Cold", "flu", "cold"]}, {}, {"labels": ("cold", "flu")}),
        ({"c": [5]}, {"c": [1, 7, 3]}, {}, {"input_shape": (3,)}),
        ({"c": [""]}, {"c": ["y", "z"]}, {"gaps": "fill"}, {"input_shape": (5,)}),
        ({"c": [""]}, {"c": [2, 7]}, {"gaps": "fill"}, {"input_shape": (3,)}),
        ({"weight": [70, 81, 64]}, {"weight": ["70,5", "81,25"]}, {}, {"input_shape": (2,)}),
    ],
)
def test_what_only_one_owner_has_is_read_as_in_a_shared_run(tmp_path, bonn, ulm, options, expected):
    whole = hospitals(tmp_path, bonn, ulm, **options).assert_agrees([1, 0])
    assert {name: getattr(whole, name) for name in expected} == expected


@pytest.mark.parametrize(
    ("bonn", "ulm", "said", "option"),
    [
        ({"c": [3, 5, 9]}, {"c": ["3 kg", "4 kg"]}, "several units: none and kg", "drop"),
        ({"id": ["a", "b"]}, {"id": [f"x{n}" for n in range(40)]}, "may name owners", "drop"),
        ({"c": ["a", "b"]}, {"c": [f"Ann{n}" for n in range(40)]}, "too many different", "drop"),
    ],
)
def test_a_guess_that_needs_all_samples_is_refused_with_its_cure(tmp_path, bonn, ulm, said, option):
    (column,) = bonn
    message = hospitals(tmp_path, bonn, ulm).refusal([0, 1])
    assert said in message
    assert shlex.split(message.splitlines()[-1]) == ["--set", f'data.{option}=["{column}"]']
    hospitals(tmp_path, bonn, ulm, **{option: (column,)}).assert_agrees([0, 1])


@pytest.mark.parametrize(
    ("ulm", "said"),
    [
        ({"pulse": [60, 70]}, "only one of Bonn.csv and Ulm.csv has pulse"),
        ({"label": ["f", "c"]}, "the samples of Ulm have 'c', 'f'"),
        ({"label": [0, 1]}, "are numbers and texts"),
        ({"age": [""]}, "empty cells would remove"),
        ({"age": [*range(20, 50), *range(20, 29), "old"]}, "line 41 of Ulm.csv"),
    ],
)
@pytest.mark.parametrize("rank_of", [(0, 1), (2, 0)])
def test_an_owner_that_does_not_fit_is_named_on_all_ranks(tmp_path, ulm, said, rank_of):
    assert said in hospitals(tmp_path, ulm=ulm).refusal(rank_of)


def test_files_without_headers_are_read_and_one_that_alone_has_none_is_named(tmp_path):
    folder = hospitals(tmp_path, label=3)
    for name in ("Ulm", "Bonn"):
        path = folder.path / f"{name}.csv"
        path.write_text(path.read_text().partition("\n")[2])
        if name == "Ulm":
            assert "only one of Bonn.csv and Ulm.csv has names" in folder.refusal([0, 1])
    assert folder.assert_agrees([0, 1]).sizes == (72, 8)


def test_a_test_file_beside_a_single_file_is_the_test_part(tmp_path):
    rng = np.random.default_rng(0)
    train, test = patients(rng, 30), patients(rng, 7)
    write(tmp_path / "a.csv", train)
    write(tmp_path / "b.csv", dict(reversed(test.items())))
    data = Csv(Csv.Settings(file=str(tmp_path / "a.csv"), test_file=str(tmp_path / "b.csv"))).load(
        0
    )
    assert data.train_x[:, 0].tolist() == train["age"].tolist()
    assert data.test_x[:, 0].tolist() == test["age"].tolist()
