"""Parquet, Arrow, JSON Lines and workbooks are read like the same table in a csv file."""

import datetime
import decimal
import shlex
import sys
import zipfile
from pathlib import Path

import numpy as np
import pytest
from support.datasets.fake_ranks import Folder
from support.datasets.typed_tables import (
    assert_same,
    options_of,
    patients,
    read,
    refusal,
    workbook,
    write,
)
from support.runs.simulate import bits

from healmpi.config.configuration import Config
from healmpi.datasets.formats.tables import Tables
from healmpi.runs import preparation

pa = pytest.importorskip("pyarrow")
pq = pytest.importorskip("pyarrow.parquet")
pytestmark = pytest.mark.usefixtures("here")

ENDINGS = (".parquet", ".feather", ".arrows", ".jsonl", ".jsonl.gz", ".json", ".xlsx")
START = datetime.datetime(2021, 3, 1)


def random_table(seed):
    """Columns of random types, some with gaps, and the options to read them with."""
    rng = np.random.default_rng(seed)
    count = int(rng.choice([50, 230]))

    def times(step, most):
        return [START + step * int(one) for one in rng.integers(0, most, count)]

    kinds = {
        "weight": (rng.normal(size=count) * 10.0 ** rng.integers(-6, 9)).tolist(),
        "visits": rng.integers(-3, 40, count).tolist(),
        "crowded": (1_700_000_000 + rng.integers(0, 5000, count)).tolist(),
        "smokes": (rng.random(count) < 0.4).tolist(),
        "city": rng.choice(["Köln", "São Paulo", "a, b", 'the "C"'], count).tolist(),
        "born": [one.date() for one in times(datetime.timedelta(days=1), 900)],
        "holiday": [one.date() for one in times(datetime.timedelta(days=40), 3)],
        "seen": times(datetime.timedelta(hours=6), 4000),
    }
    kinds["weight"] = [float(f"{one:.15g}") for one in kinds["weight"]]  # all that a sheet keeps
    columns = {name: kinds[name] for name in rng.permutation([*kinds])[:6].tolist()}
    for name in [*columns][:3]:
        columns[name] = [None if rng.random() < 0.06 else one for one in columns[name]]
    labels = [["no", "yes"], [3, 7, 11], [False, True]][rng.integers(3)]
    columns["label"] = [labels[one] for one in rng.integers(0, len(labels), count)]
    options = {"gaps": str(rng.choice(["drop", "fill"]))}
    if rng.random() < 0.5:
        columns["clinic"], options["owner"] = rng.integers(1, 12, count).tolist(), "clinic"
    if rng.random() < 0.5:
        columns["part"] = rng.choice(["train", "train", "test"], count).tolist()
    return columns, options


@pytest.mark.parametrize("seed", range(6))
def test_a_random_table_gives_the_same_data_in_all_formats(seed):
    columns, options = random_table(seed)
    wanted = read(file=write("t.csv", columns), **options)
    for ending in ENDINGS:
        found = read(file=write(f"t{ending}", columns), **options)
        assert_same(found, wanted, f"of {ending} with the seed {seed}")
        assert found.source == wanted.source


def test_runs_have_the_same_bits_with_all_formats():
    columns, options = random_table(3)
    runs = [
        bits(options_of(file=write(f"t{ending}", columns), **options))
        for ending in (".csv", ".parquet", ".jsonl", ".xlsx")
    ]
    for run in runs[1:]:
        np.testing.assert_equal(run, runs[0])


@pytest.mark.parametrize("ending", [".parquet", ".jsonl", ".xlsx"])
def test_a_folder_has_a_file_for_each_owner_with_columns_in_any_order(ending):
    for one in (".csv", ending):
        write(f"all{one}/Bonn{one}", patients(30, 1))
        write(f"all{one}/Ulm{one}", dict(reversed(patients(40, 2).items())))
    found = read(folder=f"all{ending}")
    assert found.owner_names == ("Bonn", "Ulm")
    assert_same(found, read(folder="all.csv"))
    write(f"all{ending}/Kiel{ending}", patients(30, 1) | {"extra": [1] * 30})
    assert "Kiel" in (said := refusal(folder=f"all{ending}")) and "extra" in said


@pytest.mark.parametrize("ending", [".parquet", ".xlsx"])
def test_ranks_with_local_files_agree_with_a_process_that_reads_all(ending, here):
    for seed, name in enumerate(("Bonn", "Jena", "Ulm")):
        lists = {"lists": [[at % 7, seed] for at in range(30)]} if ending == ".parquet" else {}
        write(f"all/{name}{ending}", lists | patients(30, seed))
    assert Folder(Tables, here / "all").assert_agrees([0, 2, 0]).labels == ("ill", "well")


def test_a_test_file_can_have_another_format():
    write("train.csv", patients()), write("test.csv", patients(9, 1))
    files = {"file": write("t.parquet", patients()), "test_file": write("t.jsonl", patients(9, 1))}
    assert_same(read(**files), read(file="train.csv", test_file="test.csv"))


def rows_of(columns, rows):
    return {name: cells[rows] for name, cells in columns.items()}


def test_shards_are_one_table_and_no_owners():
    columns = patients()
    write("hub/data/train-00000-of-00002.parquet", rows_of(columns, slice(25)))
    write("hub/data/train-00001-of-00002.parquet", rows_of(columns, slice(25, 60)))
    Path("hub/README.md").write_text("A card.")
    assert_same(read(folder="hub"), read(file=write("t.csv", columns)))
    write("hub/data/test-00000-of-00001.parquet", patients(9, 1))
    data = read(folder="hub")
    assert (len(data.train_y), len(data.test_y), data.owner_names) == (60, 9, ())
    Path("hub/data/train-00000-of-00002.parquet").unlink()
    assert "2 shards of train" in refusal(folder="hub")


def test_the_keys_of_partitions_are_columns():
    columns = {"city": ["Bad Ems"] * 20 + ["Ulm"] * 40, "year": [1999] * 40 + [2005] * 20}
    columns |= patients()
    pq.write_to_dataset(pa.table(columns), "t.parquet", ["city", "year"])
    Path("t.parquet/_SUCCESS").touch()
    wanted = read(file=write("t.csv", columns), owner="city")
    assert_same(read(folder="t.parquet", owner="city"), wanted)
    assert_same(read(file="t.parquet", owner="city"), wanted)


def features_of(column, **options):
    """The features of a column of 20 cells beside a label, in their order, and the data set."""
    columns = {"a": column, "label": [0, 1] * 10, "part": ["train"] * 18 + ["test"] * 2}
    data = read(file=write("t.parquet", columns), scaling="none", **options)
    return np.concatenate([data.train_x, data.test_x]), data


NUMBERS = [7 * at % 17 + 3 for at in range(20)]
"""Some repeat, since they would otherwise look like shuffled row numbers."""


@pytest.mark.parametrize(
    "column, wanted",
    [
        (pa.array(NUMBERS, pa.uint8()), NUMBERS),
        (pa.array(np.float16(NUMBERS) / 4), np.divide(NUMBERS, 4)),
        (pa.array(np.float32(NUMBERS) / 10), np.float32(NUMBERS) / 10),
        (pa.array([decimal.Decimal(one) / 100 for one in NUMBERS]), np.divide(NUMBERS, 100)),
        (pa.array(NUMBERS, pa.duration("ms")), np.divide(NUMBERS, 1000)),
        (pa.array([f"{one}.5" for one in NUMBERS], pa.string_view()), np.add(NUMBERS, 0.5)),
        (pa.array([one << 58 for one in NUMBERS], pa.uint64()), np.multiply(NUMBERS, 2.0**58)),
        (pa.array([one > 9 for one in NUMBERS]), np.greater(NUMBERS, 9)),
    ],
    ids=lambda one: str(getattr(one, "type", "")),
)
def test_types_of_numbers_keep_their_values(column, wanted):
    np.testing.assert_array_equal(features_of(column)[0][:, 0], np.float32(wanted))


def test_a_dictionary_column_has_its_used_texts_in_alphabetical_order():
    column = pa.DictionaryArray.from_arrays([2, 0, 0, None] * 5, ["red", "unused", "blue"])
    x, data = features_of(column)
    assert data.features == ("a=blue", "a=red") and "5 samples with empty cells" in data.source
    assert x[:3].tolist() == [[1, 0], [0, 1], [0, 1]]


def test_times_are_the_same_in_any_zone_and_unit():
    seconds = np.array(NUMBERS) * 1_234_567 + 1_600_000_000
    wanted = features_of([f"{np.datetime64(int(one), 's')}Z" for one in seconds])[0]
    for kind, factor in ((pa.timestamp("ns", "Asia/Tokyo"), 10**9), (pa.timestamp("ms"), 1000)):
        np.testing.assert_array_equal(features_of(pa.array(seconds * factor, kind))[0], wanted)


def test_large_numbers_stay_different_owners():
    columns = patients() | {"who": [2**62, 2**62 + 1] * 30}
    for ending in (".parquet", ".jsonl"):
        data = read(file=write(f"t{ending}", columns), owner="who")
        assert data.owner_names == (str(2**62), str(2**62 + 1))


def test_the_index_of_pandas_is_neither_label_nor_feature():
    frame = pytest.importorskip("pandas").DataFrame(patients()).rename(columns={"label": "state"})
    frame.sample(frac=1, random_state=0).to_parquet("unnamed.parquet")
    frame.set_index("pulse").to_parquet("named.parquet")
    for file, first in (("unnamed.parquet", "dose"), ("named.parquet", "pulse")):
        data = read(file=file, label="state")
        assert data.labels == ("ill", "well") and len(data.features) == 5
        assert data.features[0] == first


@pytest.mark.parametrize("kind", [pa.list_(pa.float64()), pa.list_(pa.float32(), 3)], ids=str)
def test_lists_of_one_length_are_features_or_targets(kind):
    lists = np.float32(np.random.default_rng(0).normal(size=(20, 3)))
    np.testing.assert_array_equal(features_of(pa.array(lists.tolist(), kind))[0], lists)
    data = read("regression", file="t.parquet", label="a", keep=["label"])
    np.testing.assert_array_equal(data.train_y, lists[:18])
    assert data.labels == ("a[0]", "a[1]", "a[2]")


def test_an_absent_list_is_a_gap():
    lists = [None if at == 1 else [one, -one] for at, one in enumerate(NUMBERS)]
    assert features_of(lists)[0].tolist() == [one for one in lists if one]


@pytest.mark.parametrize(
    "lists, names",
    [
        ([["wet wind", "rain"], [], ["rain"]], ("rain", "wet wind")),
        ([[5, 2], [], [2]], ("2", "5")),
        ([[1, 1], [0, 0], [1, 0]], ("labels[0]", "labels[1]")),
    ],
)
def test_lists_of_labels_are_flags(lists, names):
    columns = {"labels": lists * 7, "a": [*NUMBERS, 0], "part": ["train"] * 18 + ["test"] * 3}
    data = read("multi-label", file=write("t.jsonl", columns))
    assert (data.labels, data.test_y.tolist()) == (names, [[1, 1], [0, 0], [1, 0]])
    assert "multi-label" in refusal(file="t.jsonl")


def test_a_list_of_texts_has_the_labels_whatever_its_name():
    file = write("t.parquet", {"tags": [["a"], ["b", "c"]] * 10, "x": NUMBERS})
    assert read("multi-label", file=file).labels == ("a", "b", "c")


def test_one_refusal_names_all_nested_columns_and_its_advice_works():
    nested = {"meta": [[{"a": 1}]] * 60, "steps": [[1], [1, 2]] * 30, "odd": [[1], "x"] * 30}
    said = refusal(file=write("t.jsonl", nested | patients()))
    assert "(meta) has nested values" in said and "(steps) has lists of several lengths" in said
    advice = shlex.split(said.splitlines()[-1])[1::2]
    chosen = Config.load(None, ["data.file=t.jsonl", *advice]).resolve().chosen
    assert_same(preparation.load(chosen, 1), read(file=write("t.csv", patients())))


@pytest.mark.parametrize("ending, row", [(".jsonl", 41), (".xlsx", 42)])
def test_a_text_among_numbers_is_named_with_its_row(ending, row):
    columns = patients()
    columns["dose"][40] = "much"
    said = refusal(file=write(f"t{ending}", columns))
    assert f"row {row}, column 1 (dose): 'much'" in said and "line" not in said


def test_a_mistake_in_json_is_named_with_its_line():
    Path("t.jsonl").write_text('{"a": 1, "label": 0}\n\n{"a": 2, "label": 1\n')
    assert "a mistake in line 3" in refusal(file="t.jsonl")
    Path("t.jsonl").write_text("[1, 0]\n[2, 1]\n")
    assert "record 1 is [1, 0]" in refusal(file="t.jsonl")


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("share", [0, 0.63])
def test_a_file_that_is_cut_off_is_refused(ending, share):
    path = Path(write(f"t{ending}", patients()))
    path.write_bytes(path.read_bytes()[: int(share * path.stat().st_size)])
    assert path.name in refusal(file=path.name)


def test_titles_above_a_sheet_are_left_out_and_error_cells_are_gaps():
    columns = patients() | {"more": [1.5, 2.5, 0.5] * 20}
    rows = [[None, *row] for row in zip(*columns.values(), strict=True)]
    rows[3][1], columns["dose"][3] = "#DIV/0!", None
    titles = [["Study 7"], ["Exported", START], []]
    data = read(file=workbook("t.xlsx", data=[*titles, [None, *columns], *rows]))
    assert_same(data, read(file=write("t.csv", columns)))
    assert "2 rows above the table" in data.source


@pytest.mark.parametrize("every", [1, 7])
@pytest.mark.parametrize("options", [{}, {"decimal": ","}])
def test_texts_with_decimal_commas_in_a_sheet_are_numbers_also_among_numbers(every, options):
    more = ["k.A.", *(at % 23 / 4 for at in range(59))]
    columns = patients() | {"heat": [36.5, 38.25, 37.0] * 20, "more": more}
    typed = [
        one if at % every else str(one).replace(".", ",") for at, one in enumerate(columns["heat"])
    ]
    rows = zip(*(columns | {"heat": typed}).values(), strict=True)
    data = read(file=workbook("t.xlsx", data=[[*columns], *rows]), **options)
    assert_same(data, read(file=write("t.csv", columns)))


def test_texts_whose_comma_may_separate_thousands_need_a_decision():
    columns = patients() | {"price": ["1,250", "2,375", "3,125"] * 20}
    assert "'1,250' can mean 1250 or 1.250" in refusal(file=write("t.parquet", columns))
    assert read(file="t.parquet", decimal=",").train_x[:, -1].max() == 3.125


def test_a_sheet_needs_no_header():
    rows = [*zip(*patients().values(), strict=True)]
    assert sum(read(file=workbook("t.xlsx", data=rows), label=4).sizes) == 60


def test_one_of_several_sheets_must_be_named():
    sheets = {
        name: [[*patients()], *zip(*patients(count).values(), strict=True)]
        for name, count in (("_old", 20), ("spring", 30), ("autumn", 40))
    }
    workbook("one.xlsx", empty=[], _old=sheets["_old"], spring=sheets["spring"])
    assert sum(read(file="one.xlsx").sizes) == 30
    assert "'_old', 'spring', 'autumn'" in refusal(file=workbook("t.xlsx", **sheets))
    assert [sum(read(file="t.xlsx", sheet=one).sizes) for one in ("autumn", 2)] == [40, 30]
    assert "data.sheet = 4" in refusal(file="t.xlsx", sheet=4)


def test_a_formula_gives_its_saved_value_and_is_refused_without_one():
    rows = [[one, "=1+1" if at == 1 else one % 7, at % 2] for at, one in enumerate(NUMBERS)]
    workbook("new.xlsx", data=[["a", "b", "label"], *rows])
    assert "formula in B3" in refusal(file="new.xlsx")
    with zipfile.ZipFile("new.xlsx") as new, zipfile.ZipFile("saved.xlsx", "w") as saved:
        for name in new.namelist():
            content = new.read(name).replace(b"<v></v>", b"<v/>").replace(b"<v />", b"<v/>")
            saved.writestr(name, content.replace(b"</f><v/>", b"</f><v>2</v>"))
    rows[1][1] = 2
    plain = workbook("plain.xlsx", data=[["a", "b", "label"], *rows])
    assert_same(read(file="saved.xlsx"), read(file=plain))


def test_a_missing_library_is_named_with_the_way_to_install_it(monkeypatch):
    file = write("t.xlsx", patients())
    monkeypatch.setitem(sys.modules, "python_calamine", None)
    said = refusal(file=file)
    assert "the package python-calamine" in said and "install" in said
