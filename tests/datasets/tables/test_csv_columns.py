"""The columns of a csv file become labels, numbers or categories, or are left out."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import pytest
from support.datasets.csv_variants import rows_of
from support.datasets.data_files import AGES, ILL, SEXES, csv, npz, table

from healmpi.datasets.data import Dataset
from healmpi.settings import UsageError


@pytest.mark.parametrize("header", ["", ",a,b,c", "Unnamed: 0,a,b,c", "PassengerId,a,b,c"])
def test_row_numbers_are_not_features(tmp_path, header):
    rng, order = np.random.default_rng(4), np.random.default_rng(5).permutation(40)
    rows = [f"{n + 1},{a:.3f},{b:.3f},{n // 20}\n" for n, (a, b) in enumerate(rng.random((40, 2)))]
    for text in ("".join(rows), "".join(rows[at] for at in order)):
        assert csv(tmp_path, f"{header}\n{text}").load(1).input_shape == (2,)
        assert csv(tmp_path, f"{header}\n{text}", keep=(1,)).load(1).input_shape == (3,)


@pytest.mark.parametrize(("start", "step"), [(1001, 1), (600, -1), (17, 5), (0.5, 0.25)])
def test_a_counter_is_no_feature_whatever_its_start_and_step(tmp_path, start, step):
    counter = [start + step * n for n in range(60)]
    text = table("serial,age,label", counter, AGES, ["low"] * 30 + ["high"] * 30)
    assert csv(tmp_path, text).load(1).features == ("age",)


@pytest.mark.parametrize("copy", [lambda y: y / 1000, lambda y: round(32 - 1.8 * y)])
def test_the_target_in_another_unit_is_no_feature(tmp_path, copy):
    prices = np.random.default_rng(0).uniform(200, 900, 60).round(2).tolist()
    data = csv(tmp_path, table("age,again,target", AGES, [*map(copy, prices)], prices))
    data.wanted = "numbers"
    assert data.load(1).features == ("age",)


def test_the_order_of_the_columns_changes_only_that_of_the_features(tmp_path):
    one = csv(tmp_path, table("age,sex,label", AGES, SEXES, ILL)).load(1)
    other = csv(tmp_path, table("label,sex,age", ILL, SEXES, AGES)).load(1)
    places = [other.features.index(name) for name in one.features]
    assert np.array_equal(one.train_x, other.train_x[:, places])


def test_counts_in_the_last_column_are_not_mistaken_for_labels(tmp_path):
    lines = [f"{at % 3},{at % 7}.5,{at * 7 % 60 + 10}" for at in range(200)]
    with pytest.raises(UsageError, match="column 1, column 3 could each be the label"):
        csv(tmp_path, "\n".join(lines)).load(1)
    assert csv(tmp_path, "\n".join(lines), label=1).load(1).classes == 3
    assert csv(tmp_path, "\n".join(lines), label=3).load(1).classes == 60


def test_na_among_codes_is_a_category_or_a_class(tmp_path):
    text = table("age,region,label", AGES, ["EU", "NA", "APAC"], ["EU", "NA"])
    found = csv(tmp_path, text).load(1)
    assert found.features == ("age", "region=APAC", "region=EU", "region=NA")
    assert found.labels == ("EU", "NA") and sum(found.sizes) == 60


def test_a_rare_na_among_words_is_a_gap_and_is_reported(tmp_path):
    text = table("age,label", ["", *range(20, 49)], [*["flu", "cold"] * 29, "NA", "flu"])
    found = csv(tmp_path, text).load(1)
    assert found.labels == ("cold", "flu")
    assert found.source.endswith("1 sample without a label, 2 samples with empty cells")


def test_a_second_column_with_the_labels_is_not_a_feature(tmp_path):
    rows = "".join(f"{n % 7}.5,{n % 2},{n % 3},{('se', 've', 'vi')[n % 3]}\n" for n in range(60))
    found = csv(tmp_path, f"width,b,target,target_name\n{rows}").load(1)
    assert found.input_shape == (2,) and found.source.endswith(
        "left out: column 4 (target_name) with a copy of the labels"
    )
    named = csv(tmp_path, f"width,b,target,target_name\n{rows}", label="target_name").load(1)
    assert named.labels == ("se", "ve", "vi") and named.source.endswith(
        "left out: column 3 (target) with a copy of the labels"
    )
    assert csv(tmp_path, f"width,b,target,target_name\n{rows}", keep=("target_name",)).load(
        1
    ).input_shape == (5,)


def column(
    folder, cells: Sequence[str], name: str = "c", rows: int = 60, **options: object
) -> Dataset:
    """Read a table whose second column has this name and repeats these cells."""
    text = "".join(f'{n % 7}.5,"{cells[n % len(cells)]}",{"xy"[n % 5 % 2]}\n' for n in range(rows))
    return csv(folder, f"a,{name},label\n{text}", **options).load(1)


@pytest.mark.parametrize(
    ("cells", "values", "unit"),
    [
        (["12%", "5.5 %", "-1%"], {12, 5.5, -1}, "%"),
        (["$12.50", "$3", "-$1,200"], {12.5, 3, -1200}, "$"),
        (["12 kg", "5kg", ""], {12, 5}, "kg"),
        (["$(28.96)", "($1,200.00)", "$3"], {np.float32(-28.96), -1200, 3}, "$"),
        (["1 year", "2 years"], {1, 2}, "year"),
        (["1,234", "2,500"], {1234, 2500}, ""),
    ],
)
def test_numbers_with_one_unit_are_numbers(tmp_path, cells, values, unit):
    found = column(tmp_path, cells)
    assert {*found.train_x[:, 1].tolist()} == values and found.input_shape == (2,)
    assert (f"features: a, c ({unit})" in found.source) == bool(unit)


@pytest.mark.parametrize(
    ("cells", "reason"),
    [
        (["12 kg", "500 g"], "several units: g and kg"),
        (["12%", "13%", "0.14"], "several units: none and %"),
        ([f"{n % 19}%" for n in range(29)] + ["tbd"], "'tbd' is not a number"),
    ],
)
def test_numbers_with_mixed_units_are_rejected_or_kept_as_text(tmp_path, cells, reason):
    with pytest.raises(UsageError, match=rf"column 2 \(c\).*{reason}.*data\.drop"):
        column(tmp_path, cells)
    assert column(tmp_path, cells, drop=("c",)).input_shape == (1,)
    assert column(tmp_path, cells, keep=("c",)).input_shape == (1 + len({*cells}),)


@pytest.mark.parametrize(
    "cells",
    [
        "10-19 20-29",
        "<5 5-10 >10",
        "<5 >=5",
        "5.5 7 <5",
        "1/2 3/4",
        "0 1 2 3+",
        "2 3 4 5more",
        "1st 2nd 3rd",
        "A11 A12",
        "1A 1B 2A",
        "1B 2B 3B",
        "4WD 2WD",
    ],
)
def test_classes_that_begin_with_numbers_are_text(tmp_path, cells):
    assert column(tmp_path, cells.split()).input_shape == (1 + len(cells.split()),)


@pytest.mark.parametrize(
    ("name", "cells"),
    [
        ("train", "T F"),
        ("fold", "1 2 3 4 5"),
        ("client", "0 1 2 3"),
        ("client", "c0 c1"),
        ("userId", "17 33 102"),
        ("ID", "3 4 5"),
    ],
)
def test_a_column_that_assigns_samples_to_clients_needs_a_decision(tmp_path, name, cells):
    with pytest.raises(UsageError, match=rf"column 2 \({name}\) may name owners or parts"):
        column(tmp_path, cells.split(), name)
    assert column(tmp_path, cells.split(), name, drop=(name,)).source.endswith(
        f"left out: column 2 ({name})"
    )
    assert column(tmp_path, cells.split(), name, keep=(name,)).input_shape[0] > 1
    assert column(tmp_path, cells.split(), name, label=name, drop=("label",)).classes == len(
        cells.split()
    )


@pytest.mark.parametrize(
    ("name", "cells"),
    [
        ("mode", "train bus car"),
        ("set", "1 2 3"),
        ("nodes", "0 1 2 3"),
        ("node-caps", "yes no"),
        ("hospital", "0 1"),
        ("hospital", " ".join(["0"] * 40 + ["1"] * 15 + ["2"] * 4 + ["3"])),
        ("site", "head torso leg"),
        ("subject", "1.5 2.5 3.5"),
    ],
)
def test_a_column_that_only_has_a_similar_name_is_a_feature(tmp_path, name, cells):
    assert f"({name})" not in column(tmp_path, cells.split(), name).source.partition("left out")[2]


@pytest.mark.parametrize("names", ["Final diagnosis,Sex,Died", "survived,sex,class", "y,sex,label"])
def test_several_possible_label_columns_are_named(tmp_path, names):
    first, _, last = names.split(",")
    with pytest.raises(UsageError, match="could each be the label") as refusal:
        csv(tmp_path, table(names, ILL, SEXES, [*"ynnny"])).load(1)
    for name in first, last:
        assert f"""--set 'data.label="{name}"'""" in str(refusal.value)


@pytest.mark.parametrize(("name", "other"), [("Diagnosis", SEXES), ("ill", [1.5, 2.25, 7])])
def test_the_label_is_the_only_column_that_is_called_so_or_that_could_be_it(tmp_path, name, other):
    found = csv(tmp_path, table(f"{name},other", ILL, other)).load(1)
    assert found.labels == ("cold", "flu") and found.source.startswith(f"label: column 1 ({name})")


@pytest.mark.parametrize(
    ("labels", "classes"),
    [
        ("yes Yes yes no", ("no", "yes")),
        ("Died died. Died ok", ("Died", "ok")),
        ("y Y y n", ("n", "y")),
    ],
)
def test_labels_that_differ_only_in_case_are_one_class_unless_kept(tmp_path, labels, classes):
    text = table("Age,label", AGES, labels.split())
    assert csv(tmp_path, text).load(1).labels == classes
    assert csv(tmp_path, text, keep=("label",)).load(1).classes == 3


@pytest.mark.parametrize("labels", [["a", "A"], [*"aAbB"], [*"aAbBcC"], [1] * 29 + [-1]])
def test_letters_and_signed_numbers_are_different_labels(tmp_path, labels):
    assert csv(tmp_path, table("Age,label", AGES, labels)).load(1).classes == len({*labels})


@pytest.mark.parametrize(
    "name", ["Customer", "MRN", "Patient ID", "Customer ID", "PatID", "Account no", "Case number"]
)
@pytest.mark.parametrize("prefix", ["", "P"])
def test_ids_that_all_differ_are_left_out(tmp_path, name, prefix):
    ids = [f"{prefix}{n * 7919 % 100003 + 100000}" for n in range(60)]
    text = table(f"{name},Age,Diagnosis", ids, AGES, ILL)
    found = csv(tmp_path, text).load(1)
    assert found.features == ("Age",) and f"left out: column 1 ({name}) with" in found.source
    if not prefix:
        assert csv(tmp_path, text, keep=(name,)).load(1).input_shape == (2,)


def test_measurements_that_all_differ_are_features(tmp_path):
    for name in ("Steps", "Hospital stay", "Income"):
        steps = np.random.default_rng(0).choice(100_000, 60, replace=False).tolist()
        found = csv(tmp_path, table(f"{name},Age,Diagnosis", steps, AGES, ILL)).load(1)
        assert found.input_shape == (2,)


@pytest.mark.parametrize("mark", ["-", "n.a.", "k.A.", "unknown"])
def test_marks_for_missing_numbers_are_empty_cells(tmp_path, mark):
    for unit in ("", " kg"):
        ages = [f"{n + 20}{unit}" for n in range(19)] + [mark]
        found = csv(tmp_path, table("Weight,Diagnosis", ages, ILL)).load(1)
        assert found.source.endswith("left out: 3 samples with empty cells")
    assert mark in csv(tmp_path, table("Age,label", AGES, [mark, "x"])).load(1).labels


def test_the_names_of_many_features_are_shortened(tmp_path):
    names = [f"f{n}" for n in range(30)]
    found = csv(tmp_path, table(",".join([*names, "label"]), *[AGES] * 30, ILL)).load(1)
    assert found.source.endswith("f10, f11 and 18 more")


def test_large_numbers_such_as_timestamps_keep_their_precision(tmp_path):
    rows = [(n * 0.5, n % 3, n % 2) for n in range(60)]
    late, early = (
        csv(tmp_path, "".join(f"{start + a},{b},{c}\n" for a, b, c in rows), label=3).load(1)
        for start in (1766400000, 0)
    )
    assert np.array_equal(late.train_x, early.train_x) and np.array_equal(late.mean, early.mean)
    x = np.array(rows)[:, :2] + [1766400000, 0]
    for stored, step in ((x, 0.5), (np.arange(60)[:, None].astype(np.int32) + 1766400000, 1)):
        packed = npz(tmp_path, x=stored, y=np.arange(60) // 30).load(1)
        assert sorted({*packed.train_x[:, 0], *packed.test_x[:, 0]}) == [
            n * step for n in range(60)
        ]


def test_class_names_are_sorted(tmp_path):
    found = csv(tmp_path, "1,2,10\n3,4,9\n5,6,-1\n", label=3).load(1)
    assert found.labels == ("-1", "9", "10") and rows_of(found) == [
        (1.0, 2.0, 2),
        (3.0, 4.0, 1),
        (5.0, 6.0, 0),
    ]


def test_points_in_dates_do_not_affect_decimal_points(tmp_path):
    rows = "".join(f"{n + 1:02}.02.2024,{n + 1}.234,{'ab'[n % 2]}\n" for n in range(20))
    found = csv(tmp_path, f"day,x,label\n{rows}", drop=("day",)).load(1)
    assert rows_of(found) == [(float(np.float32(n + 1.234)), n % 2) for n in range(20)]


def test_a_column_of_times_is_not_mistaken_for_the_libsvm_format(tmp_path):
    rows = "".join(f"{'ab'[n % 2]},{n}.5,2024-02-01 10:{n:02}\n" for n in range(20))
    assert rows_of(csv(tmp_path, f"label,x,when\n{rows}", drop=("when",)).load(1)) == [
        (n + 0.5, n % 2) for n in range(20)
    ]


def test_a_column_that_is_empty_at_first_is_a_feature(tmp_path):
    rows = "".join(f"{n}.5,{n % 7 if n >= 220 else ''},{'ab'[n % 2]}\n" for n in range(600))
    found = csv(tmp_path, f"a,late,label\n{rows}").load(1)
    assert rows_of(found) == [(n + 0.5, n % 7, n % 2) for n in range(220, 600)]
    assert found.source.endswith("left out: 220 samples with empty cells")


def test_numbers_in_python_syntax_are_text(tmp_path):
    found = csv(tmp_path, "a,b,label\n" + "1,2,1_10\n3,4,11_0\n" * 3).load(1)
    assert found.labels == ("11_0", "1_10")
    for slip in ("1_2", "10²"):
        with pytest.raises(UsageError, match=rf"line 32, column 1 \(a\): '{slip}' is not a number"):
            csv(
                tmp_path,
                "a,label\n"
                + "".join(f"{n % 20},{'xy'[n % 2]}\n" for n in range(30))
                + f"{slip},x\n",
            ).load(1)
