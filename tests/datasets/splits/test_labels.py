"""Labels that do not meet are rejected, and what a csv file loses or leaves in doubt is said."""

from __future__ import annotations

import json

import numpy as np
import pytest

from healmpi.config.configuration import Config
from healmpi.datasets.data import Dataset
from healmpi.runs.preparation import load
from healmpi.settings import UsageError


def read(*overrides: str) -> Dataset:
    return load(Config.load(None, overrides).resolve().chosen, 1)


def folder_of(folder, ending: str = "csv", **labels: list) -> str:
    """Write a file of 60 samples for each name, in which these labels take turns."""
    for number, (name, own) in enumerate(labels.items()):
        x, y = np.random.default_rng(number).normal(size=(60, 2)), np.resize(own, 60)
        path = folder / f"{name}.{ending}"
        if ending == "npz":
            np.savez(path, x=x, y=y)
        elif ending == "json":
            path.write_text(json.dumps({"user_data": {"ann": {"x": x.tolist(), "y": y.tolist()}}}))
        else:
            lines = [f"{a},{b},{label}" for (a, b), label in zip(x, y, strict=True)]
            path.write_text("\n".join(["a,b,label", *lines]))
    return f"data.folder={folder}"


@pytest.mark.parametrize(
    ("ending", "train", "test", "reason"),
    [
        ("npz", ["cat", "dog"], ["cat", "Dog"], "'Dog' in the test part and 'dog' in the training"),
        ("npz", ["0", "1"], ["0", "1.0"], "differ only in their spelling"),
        ("csv", ["no", "yes"], ["false", "true"], "60 of the 60 test samples have labels that no"),
        ("csv", [0, 1], [-1, 1], "no training sample has: '-1'; the training part has '0', '1'"),
        ("npz", [*range(10)], [*range(1, 11)], "6 of the 60 test samples .* '10'"),
        ("json", [0, 1], [2, 3], "no training sample has: '2', '3'"),
    ],
)
def test_a_test_part_with_other_labels_is_rejected(tmp_path, ending, train, test, reason):
    with pytest.raises(UsageError, match=rf"data\.folder .*{reason}"):
        read(folder_of(tmp_path, ending, train=train, test=test))


@pytest.mark.parametrize("names", [("train", "test"), ("Bonn", "Ulm")])
def test_a_full_stop_makes_no_other_class_in_tables_and_is_refused_in_arrays(tmp_path, names):
    labels = dict(zip(names, (["ill", "well"], ["ill.", "well."]), strict=True))
    assert read(folder_of(tmp_path, **labels)).labels == ("ill", "well")
    with pytest.raises(UsageError, match=r"differ only in their spelling|the same classes"):
        read(folder_of(tmp_path, "npz", **labels))


def test_a_rare_class_that_only_the_test_part_has_gets_a_note(tmp_path):
    found = read(folder_of(tmp_path, train=["a", "b"], test=["a", "b"] * 15 + ["c"]))
    assert found.classes == 3 and "1 of the 60 test samples" in found.notes[0]


@pytest.mark.parametrize("ending", ["csv", "npz"])
@pytest.mark.parametrize(
    ("bonn", "ulm", "reason"),
    [
        (["type 1", "b"], ["type_1", "b"], "differ only in their spelling"),
        (["no", "yes"], ["ja", "nein"], "Ulm have 'ja', 'nein', but .* Bonn have 'no', 'yes'"),
        (["F", "M"], ["female", "male"], "use the same labels for all owners"),
    ],
)
def test_owners_with_other_names_for_the_classes_are_rejected(tmp_path, ending, bonn, ulm, reason):
    with pytest.raises(UsageError, match=reason):
        read(folder_of(tmp_path, ending, Bonn=bonn, Ulm=ulm))


@pytest.mark.parametrize(
    ("bonn", "ulm", "has_note"),
    [
        (["ill"], ["well"], False),
        ([0, 1], [1, 2], False),
        (["A+", "B"], ["A-", "B"], False),
        (["a", "b", "c"], ["A", "B", "c"], False),
        ([0, 1], [2, 3], True),
        (["A", "B"], ["A+", "B+"], True),
        (["A", "B"], ["AA", "BB"], True),
        (["cat", "dog"], ["cow", "hen"], True),
    ],
)
def test_owners_may_have_different_classes(tmp_path, bonn, ulm, has_note):
    found = read(folder_of(tmp_path, "npz", Bonn=bonn, Ulm=ulm))
    assert found.labels == tuple(map(str, sorted({*bonn, *ulm})))
    assert ["no label in common" in one for one in found.notes] == [True] * has_note


def test_letters_of_an_alphabet_are_not_yes_and_no(tmp_path):
    files = folder_of(tmp_path, "npz", Bonn=["f", "t"], Ulm=["n", "y"], Kiel=["a", "b"])
    assert read(files).labels == tuple("abfnty")


def test_several_rare_test_classes_and_a_missing_one_are_no_shift(tmp_path):
    found = read(folder_of(tmp_path, "npz", train=[0, 1, 2], test=[1, 2] * 27 + [*range(3, 9)]))
    assert found.classes == 9 and "6 of the 60 test samples" in found.notes[0]


def test_lists_of_labels_are_compared_too(tmp_path):
    files = folder_of(tmp_path, train=["rain|wind", "sun"], test=["rain|wind", "sun!"])
    with pytest.raises(UsageError, match=r"'sun' in the training part and 'sun!' in the test"):
        read(files, "task.name=multi-label")


@pytest.mark.parametrize("other", ["type_1", "**type 1**"])
def test_two_spellings_of_a_label_in_one_table_are_refused(tmp_path, other):
    files = folder_of(tmp_path, Bonn=["type 1", "A", "A*", other])
    with pytest.raises(UsageError, match="differ only in their spelling"):
        read(files)
    assert read(files, 'data.keep=["label"]').classes == 4


def test_the_user_can_say_that_spellings_are_classes(tmp_path):
    files = folder_of(tmp_path, Bonn=["no", "b"], Ulm=["no.", "b"])
    assert read(files, 'data.keep=["label"]').labels == ("b", "no", "no.")


# csv files.

ANSWERS = [f"{'yes' if at % 2 else 'no'},{'often' if at % 3 else 'never'}" for at in range(30)]
SURVEY = [f"{answers},{'ill' if at % 5 else 'well'}" for at, answers in enumerate(ANSWERS)]


def table(folder, *lines: str, name: str = "a.csv") -> str:
    (folder / name).write_text("\n".join(lines))
    return f"data.file={folder / name}"


@pytest.mark.parametrize(
    ("lines", "samples"),
    [
        (["Answer,Answer,Answer", *SURVEY], 30),
        (["Smoker?,Sport?,State", "q1,q2,q3", *SURVEY], 30),
        ([*SURVEY, "smokes,runs,label", *SURVEY, "smokes,runs,label", *SURVEY], 90),
        ([*SURVEY * 7, "smokes,runs,label", *SURVEY], 240),
    ],
)
def test_a_further_header_is_not_a_sample(tmp_path, lines, samples):
    found = read(table(tmp_path, "smokes,runs,label", *lines))
    assert (found.labels, sum(found.sizes)) == (("ill", "well"), samples)


def test_a_further_header_is_found_in_each_file_of_a_folder(tmp_path):
    for name in ("a.csv", "b.csv"):
        table(tmp_path, "smokes,runs,label", "Answer,Answer,Answer", *SURVEY, name=name)
    found = read(f"data.folder={tmp_path}")
    assert sum(found.sizes) == 60 and found.source.endswith("left out: a further header")


def test_a_first_sample_with_a_rare_label_is_a_sample(tmp_path):
    assert read(table(tmp_path, "smokes,runs,label", "yes,daily,unsure", *SURVEY)).classes == 3


@pytest.mark.parametrize("task", ["classification", "regression"])
def test_a_line_of_totals_is_not_a_sample(tmp_path, task):
    lines = ["shop,sales,label", *(f"{'ab'[at % 2]},{at % 10},{at % 3}" for at in range(30))]
    for last, samples in (("Total,135,30", 30), (",135,30", 30), ("a,130,2", 31)):
        assert sum(read(table(tmp_path, *lines, last), f"task.name={task}").sizes) == samples


def test_a_last_count_that_is_the_sum_of_a_few_others_is_a_sample(tmp_path):
    lines = [f"{int(at < 3)},{line}" for at, line in enumerate(SURVEY)]
    found = read(table(tmp_path, "falls,smokes,runs,label", *lines, "3,no,never,ill"))
    assert len(found.train_y) + len(found.test_y) == 31


def test_two_spellings_of_a_category_are_one_feature(tmp_path):
    found = read(table(tmp_path, "smokes,runs,label", *SURVEY, "yes,Often,ill"))
    assert found.features == ("smokes=no", "smokes=yes", "runs=never", "runs=often")


def test_a_column_of_names_is_left_out_unless_it_is_kept(tmp_path):
    names = [f"Sweet {chr(65 + at % 26)}{'xy'[at // 26]}" for at in range(28)] + ["Sweet Ax"] * 2
    lines = [f"{name},{line}" for name, line in zip(names, SURVEY, strict=True)]
    file = table(tmp_path, "product,smokes,runs,label", *lines)
    found = read(file)
    assert found.input_shape == (4,) and "(product) with a different text" in found.source
    assert read(file, "data.keep=[1]").input_shape == (4 + 28,)
    with pytest.raises(UsageError, match="no feature column remains"):
        read(file, "data.drop=[2, 3]")
    assert "tokenized" in read(file, "data.drop=[2, 3]", "data.text=product").summary()


def test_a_class_and_an_owner_that_empty_cells_would_remove_are_refused(tmp_path):
    lines = [f"{line},{'Bonn' if at < 20 else 'Kiel'}" for at, line in enumerate(SURVEY)]
    for row, lost in (("yes,,rare,Bonn", "the class 'rare'"), ("yes,,well,Ulm", "the owner 'Ulm'")):
        file = table(tmp_path, "smokes,runs,label,site", *lines, *[row] * 4)
        with pytest.raises(UsageError, match=f"would remove 4 of the 4 samples of {lost}"):
            read(file, "data.owner=site")
        assert sum(read(file, "data.owner=site", "data.gaps=fill").sizes) == 34
