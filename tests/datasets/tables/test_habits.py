"""Each owner's file has its own format, separator, decimal mark, form of dates and spare columns."""

import datetime
import shutil

import numpy as np
import pytest
from support.datasets.fake_ranks import Folder, on_ranks
from support.datasets.typed_tables import (
    SQLITE,
    assert_same,
    options_of,
    read,
    refusal,
    workbook,
    write,
)

from healmpi.config.configuration import Config
from healmpi.config.resolution.local import survey
from healmpi.datasets.formats.arrays import FileReader
from healmpi.datasets.formats.tables import Csv

pd = pytest.importorskip("pandas")

OWNERS = ("Bonn", "Kiel", "Ulm")


def patients(owner, count=120):
    rng = np.random.default_rng(OWNERS.index(owner))
    days = rng.integers(0, 300, count).tolist()
    return pd.DataFrame(
        {
            "age": rng.integers(20, 90, count),
            "glucose": rng.normal(110, 25, count).round(1),
            "sex": rng.choice(["F", "M"], count),
            "seen": [datetime.date(2024, 1, 1) + datetime.timedelta(day) for day in days],
            "label": rng.choice(["ill", "well"], count),
        }
    )


def as_csv(change=lambda table: table, dates="%Y-%m-%d", ending=".csv", **dialect):
    def save(table, path):
        table = table.assign(seen=[day.strftime(dates) for day in table.seen])
        change(table).to_csv(path.with_suffix(ending), index=False, **dialect)

    return save


def typed(ending, change=lambda table: table):
    return lambda table, path: write(path.with_suffix(ending), change(table).to_dict("list"))


def hospitals(folder, **habits):
    folder.mkdir()
    for owner in OWNERS:
        habits.get(owner, as_csv())(patients(owner), folder / owner)
    return str(folder)


GERMAN = as_csv(sep=";", decimal=",", dates="%d.%m.%Y", encoding="cp1252")

HABITS = {
    "German": {"Ulm": GERMAN},
    "German first": {"Bonn": GERMAN, "Ulm": as_csv(dates="%m/%d/%Y")},
    "quoted commas": {"Ulm": as_csv(decimal=",")},
    "two orders with slashes": {"Bonn": as_csv(dates="%d/%m/%Y"), "Ulm": as_csv(dates="%m/%d/%Y")},
    "tabs": {"Kiel": as_csv(sep="\t", ending=".tsv", encoding="utf-16")},
    "Parquet": {"Ulm": typed(".parquet")},
    "all differ": {"Bonn": typed(".xlsx"), "Kiel": GERMAN, "Ulm": typed(".jsonl")},
    "reversed columns": {"Ulm": typed(".json", lambda table: table.iloc[:, ::-1])},
}


@pytest.fixture(scope="module")
def alike(tmp_path_factory):
    return read(folder=hospitals(tmp_path_factory.mktemp("alike") / "all"))


@pytest.mark.parametrize("habits", HABITS.values(), ids=HABITS)
def test_habits_change_no_bit_whether_the_files_are_shared_or_local(tmp_path, alike, habits):
    data = read(folder=hospitals(tmp_path / "all", **habits))
    assert_same(data, alike)
    Folder(Csv, tmp_path / "all").assert_agrees([0, 1, 2])


def test_formats_with_types_mix_without_any_csv_file(tmp_path, alike):
    formats = {"Bonn": typed(".xlsx"), "Kiel": typed(".parquet"), "Ulm": typed(".jsonl")}
    assert_same(read(folder=hospitals(tmp_path / "all", **formats)), alike)


@pytest.mark.parametrize("local", [False, True])
def test_a_custom_format_has_owners_and_can_be_local(tmp_path, alike, local):
    sqlite = typed(".sqlite", lambda table: table.astype({"seen": str}))
    folder = hospitals(tmp_path / "all", **dict.fromkeys(OWNERS, sqlite))
    assert_same(read(folder=folder, factory=SQLITE, local=local), alike)
    (tmp_path / "all" / "Ulm.sqlite").write_text("no database")
    assert "Sqlite cannot read Ulm.sqlite" in refusal(folder=folder, factory=SQLITE, local=local)


def test_ranks_that_see_only_their_own_formats_find_all_owners(tmp_path):
    hospitals(tmp_path / "all", **HABITS["all differ"])
    for rank, path in enumerate(sorted((tmp_path / "all").iterdir())):
        (tmp_path / str(rank)).mkdir()
        shutil.move(path, tmp_path / str(rank))
    sections = Config.load(None, options_of(folder=f"{tmp_path}/{{rank}}", local=True)).sections
    for _, local in on_ranks(3, lambda rank, peers: survey(sections, rank, peers._exchange)):
        assert (local.of_all.owners, local.hosted) == (OWNERS, ((0,), (1,), (2,)))


@pytest.mark.parametrize("owner", OWNERS)
@pytest.mark.parametrize("save", [as_csv, lambda change: typed(".parquet", change)])
def test_a_dropped_column_may_be_missing_or_extra(tmp_path, alike, owner, save):
    with_bmi = save(lambda table: table.assign(bmi=25.5).iloc[:, [5, 0, 1, 2, 3, 4]])
    folder = hospitals(tmp_path / "all", **{owner: with_bmi})
    assert_same(read(folder=folder, drop=["bmi"]), alike)
    Folder(Csv, tmp_path / "all", drop=("bmi",)).assert_agrees([0, 1, 2])
    assert refusal(folder=folder, drop=["bmi", "bim"]).startswith("data.drop = 'bim'")


def test_a_doubtful_mark_is_not_taken_from_files_of_another_program(tmp_path):
    folder = hospitals(tmp_path / "all", Ulm=as_csv(sep=";", decimal=",", float_format="%.3f"))
    assert "in Ulm.csv is ambiguous" in refusal(folder=folder)
    assert refusal(folder=folder).endswith("""--set 'data.decimal=","'""")
    assert_same(read(folder=folder, decimal=","), read(folder=hospitals(tmp_path / "alike")))


def test_a_doubtful_order_is_not_taken_from_dates_of_another_form(tmp_path):
    folder = hospitals(tmp_path / "all", Bonn=GERMAN, Ulm=as_csv(dates="%m/02/%Y"))
    assert "data.date_order" in refusal(folder=folder)
    in_iso = hospitals(tmp_path / "iso", Ulm=as_csv(dates="%Y-%m-02"))
    assert_same(read(folder=folder, date_order="mdy"), read(folder=in_iso))


def test_a_given_separator_is_for_the_files_that_have_it(tmp_path, alike):
    assert_same(read(folder=hospitals(tmp_path / "all", Ulm=as_csv(sep="~")), separator="~"), alike)


@pytest.mark.parametrize(
    ("ulm", "note"),
    [
        (as_csv(ending=".sav"), "Ulm.sav is left out, since only files like Bonn.csv are read"),
        (as_csv(lambda table: table[:0]), "owners without a training sample get no node: Ulm"),
        (
            lambda table, path: typed(".csv")(table, path / "2024" / "all"),
            "Ulm/ is left out, since files that lie so deep",
        ),
        (typed(".xlsx", lambda table: table[:0]), "owners without a training sample get no node"),
    ],
)
def test_no_owner_is_left_out_without_a_note(tmp_path, ulm, note):
    data = read(folder=hospitals(tmp_path / "all", Ulm=ulm))
    assert data.owner_names == ("Bonn", "Kiel")
    assert [text[: len(note)] for text in data.notes] == [note]


@pytest.mark.parametrize(
    "ulm",
    [
        typed(".parquet", lambda table: table.drop(columns="age")),
        lambda table, path: path.with_suffix(".parquet").write_bytes(b"PAR1\x15"),
    ],
)
def test_a_file_in_another_format_that_does_not_fit_is_refused(tmp_path, ulm):
    assert "Ulm.parquet" in refusal(folder=hospitals(tmp_path / "all", Ulm=ulm))


def test_a_copy_in_another_format_and_a_readme_are_no_owners(tmp_path, alike):
    folder = hospitals(tmp_path / "all")
    typed(".xlsx")(patients("Ulm"), tmp_path / "all" / "Ulm")
    (tmp_path / "all" / "README.txt").write_text("Three hospitals, one year.\n")
    data = read(folder=folder)
    assert_same(data, alike)
    assert data.notes == ()


@pytest.mark.parametrize(
    ("column", "change"),
    [
        ("glucose", lambda cells: (cells / 18).round(2)),
        ("glucose", lambda cells: (cells * 2.2).round(2)),
        ("age", lambda cells: cells * 12),
        ("age", lambda cells: cells.mask(cells.index % 40 == 0, -999)),
        ("glucose", lambda cells: cells.mask(cells.index % 40 == 0, 9999)),
        ("sex", lambda cells: cells.map({"F": "female", "M": "male"})),
        ("sex", lambda cells: cells.replace("F", "W")),
    ],
)
def test_a_column_whose_values_do_not_meet_gets_one_note_on_all_ranks(tmp_path, column, change):
    hospitals(
        tmp_path / "all", Ulm=as_csv(lambda table: table.assign(**{column: change(table[column])}))
    )
    folder = Folder(Csv, tmp_path / "all")
    (note,) = folder.shared().notes
    assert note.startswith(f"the column {column} differs between owners") and "Ulm" in note
    assert [data.notes for data in folder.local([0, 1, 2])] == [(note,)] * 3


def test_a_target_in_another_unit_gets_a_note(tmp_path):
    folder = hospitals(tmp_path / "all", Ulm=as_csv(lambda table: table.assign(age=table.age * 12)))
    (note,) = read("regression", folder=folder, label="age").notes
    assert note.startswith("the target age differs between owners")


def test_owners_that_differ_for_good_reasons_get_no_note(tmp_path):
    women_over_40 = as_csv(lambda table: table[(table.sex == "F") & (table.age > 40)])
    assert read(folder=hospitals(tmp_path / "all", Ulm=women_over_40)).notes == ()


@pytest.mark.parametrize("size", [50, 400])
def test_long_tails_of_real_data_get_no_note(tmp_path, size):
    spambase = read(dataset="spambase")
    for owner in range(10):
        rows = slice(owner * size, (owner + 1) * size)
        np.savez(tmp_path / f"{owner}.npz", x=spambase.train_x[rows], y=spambase.train_y[rows])
    assert not [note for note in read(folder=str(tmp_path)).notes if "differs" in note]


@pytest.mark.parametrize(
    "units", [["years", "mg/dl", "", "", ""], ["[a]", "[U/l]", "-", "date", "text"]]
)
@pytest.mark.parametrize("ending", [".csv", ".xlsx"])
def test_a_row_of_units_is_named_and_skipped(tmp_path, ending, units):
    table = patients("Ulm").to_dict("list")
    with_units = {name: [unit, *table[name]] for name, unit in zip(table, units, strict=True)}
    data = read(file=write(tmp_path / f"units{ending}", with_units))
    assert_same(data, read(file=write(tmp_path / f"plain{ending}", table)))
    assert data.source.endswith("left out: the row of units")


def test_a_slip_in_the_first_sample_is_no_unit(tmp_path):
    rows = [["dose", "label"], ["high", "a"], *([row + 0.5, "ab"[row % 2]] for row in range(30))]
    assert "row 2, column 1 (dose): 'high' is not a number" in refusal(
        file=workbook(tmp_path / "a.xlsx", Sheet=rows)
    )


def test_digits_of_a_categorical_type_stay_categories(tmp_path):
    zips = pd.Categorical(np.resize(["53111", "89073", "24103"], 120))
    patients("Ulm")[["age", "label"]].assign(zip=zips).to_parquet(tmp_path / "a.parquet")
    data = read(file=str(tmp_path / "a.parquet"))
    assert data.features == ("age", "zip=24103", "zip=53111", "zip=89073")


def test_nothing_of_an_unrelated_file_is_sent(tmp_path):
    folder = hospitals(tmp_path / "all")
    (tmp_path / "all" / "key.txt").write_text("Anna Meier;flu\nJan Roth;cold\nEva Kurz;gout\n")
    sections = Config.load(None, options_of(folder=folder, local=True)).sections
    sent = []
    (_, local), _ = on_ranks(2, lambda rank, peers: survey(sections, rank, peers._exchange), sent)
    assert local.of_all.notes == ("key.txt is left out, since only files like Bonn.csv are read",)
    assert "key.txt" in repr(sent) and "Meier" not in repr(sent)


def test_a_given_decimal_mark_holds_where_no_number_contradicts_it(tmp_path):
    train = write(
        tmp_path / "a.csv", {"cost": ["1.101", "1.102", "1.103"] * 8, "label": [0, 1] * 12}
    )
    test = write(tmp_path / "b.csv", {"cost": [998, 999], "label": [0, 1]})
    assert read(file=train, test_file=test, decimal=",").mean == 1102


def test_one_mistyped_date_does_not_turn_a_whole_file(tmp_path):
    def mistyped(table):
        return table.assign(seen=["01/13/2024", *table.seen[1:]])

    folder = hospitals(
        tmp_path / "all", Bonn=as_csv(dates="%d/%m/%Y"), Ulm=as_csv(mistyped, "02/%m/%Y")
    )
    assert "line 2 of Ulm.csv, column 4 (seen): '01/13/2024' is not a date" in refusal(
        folder=folder
    )


def test_codes_keep_their_full_stops_beside_decimal_commas(tmp_path):
    def coded(table):
        return table.assign(sex=table.sex.map({"F": "1.100", "M": "V.300"}))

    folder = hospitals(
        tmp_path / "all",
        Bonn=as_csv(coded),
        Kiel=as_csv(coded),
        Ulm=as_csv(coded, sep=";", decimal=","),
    )
    assert [name for name in read(folder=folder).features if "sex" in name] == [
        "sex=1.100",
        "sex=V.300",
    ]


def test_an_owner_that_checks_alone_may_lack_a_dropped_column(tmp_path):
    typed(".csv")(patients("Ulm"), tmp_path / "all" / "Ulm")
    (data,) = Folder(Csv, tmp_path / "all", drop=("bmi",)).local([0])
    assert sum(data.sizes) == 120


def test_text_tables_may_have_the_ending_of_a_workbook(tmp_path, alike):
    folder = hospitals(tmp_path / "all", **dict.fromkeys(OWNERS, as_csv(sep="\t", ending=".xls")))
    assert np.array_equal(read(folder=folder, dataset="csv").train_x, alike.train_x)


def test_a_spreadsheet_writes_the_same_truths_in_csv_and_xlsx(tmp_path):
    for owner, ending, truths in (
        ("Bonn", ".csv", ["TRUE", "FALSE"]),
        ("Ulm", ".xlsx", [True, False]),
    ):
        write(
            tmp_path / f"{owner}{ending}",
            {"age": patients(owner).age.tolist(), "label": truths * 60},
        )
    data = read(folder=str(tmp_path))
    assert data.owner_names == ("Bonn", "Ulm")
    assert [label.lower() for label in data.labels] == ["false", "true"]


def test_a_custom_reader_gets_the_npy_file_of_each_owner(tmp_path):
    class LabelLast(FileReader):
        def arrays(self, path):
            return {"x": np.load(path)[:, :-1], "y": np.load(path)[:, -1] % 2}

    for owner in OWNERS:
        np.save(tmp_path / owner, patients(owner)[["glucose", "age"]].to_numpy())
    assert Folder(LabelLast, tmp_path).shared().sizes == (324, 36)
    assert "expected samples and labels" in refusal(folder=str(tmp_path))
