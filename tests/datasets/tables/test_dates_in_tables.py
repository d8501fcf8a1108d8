"""Dates and times in a table become features."""

from __future__ import annotations

import math
from datetime import UTC, datetime, timedelta, timezone

import numpy as np
import pytest
from support.datasets.data_files import csv, table

from healmpi.config.configuration import Config
from healmpi.datasets.tables import dates
from healmpi.runs.preparation import load
from healmpi.settings import UsageError

TIMES = [datetime(2023, 11, 20, 6, 30) + timedelta(hours=37 * n) for n in range(60)]


def read(folder, cells, name="day", **options):
    text = table(f"a,{name},label", [1.5, 2.5, 7], [f'"{one}"' for one in cells], "xy")
    return csv(folder, text, **options).load(1)


@pytest.mark.parametrize(
    ("text", "iso"),
    [
        ("2024-03-15", "2024-03-15"),
        ("2024-3-15 7:05", "2024-03-15 07:05"),
        ("2024/03/15 14:30:59.25", "2024-03-15 14:30:59.25"),
        ("2024-03-15T00:30:00+01:00", "2024-03-14 23:30"),
        ("2024-03-15 14:30:00 UTC", "2024-03-15 14:30"),
        ("2024-03-15 14:30:00 -0800", "2024-03-15 22:30"),
        ("2024-03-15T14:30:00.123456789Z", "2024-03-15 14:30:00.123456"),
        ("15.3.2024, 14:30 Uhr", "2024-03-15 14:30"),
        ("15/03/24 12:05 AM", "2024-03-15 00:05"),
        ("15-03-99 12:05 p.m.", "1999-03-15 12:05"),
        ("15-Mar-24", "2024-03-15"),
        ("15MAR2024:14:30:00", "2024-03-15 14:30"),
        ("15/Mar/2024:14:30:00 +0530", "2024-03-15 09:00"),
        ("March 1st, 2024 at 2:30 PM", "2024-03-01 14:30"),
        ("Fri, 15 Mar 2024 14:30:00 GMT", "2024-03-15 14:30"),
        ("Fri Mar 15 14:30:00 PDT 2024", "2024-03-15 21:30"),
        ("15. März 2024", "2024-03-15"),
        ("15 de marzo de 2024", "2024-03-15"),
        ("1er août 1914", "1914-08-01"),
        ("2024年3月15日", "2024-03-15"),
        ("2024-03", "2024-03-01"),
        ("03/2024", "2024-03-01"),
        ("Mar 2024", "2024-03-01"),
        ("14:30", "1970-01-01 14:30"),
        ("20240315", "2024-03-15"),
        ("45366.6041666667", "2024-03-15 14:30"),
        ("1710513000", "2024-03-15 14:30"),
        ("1710513000500", "2024-03-15 14:30:00.5"),
    ],
)
def test_the_usual_forms_of_a_time_are_read(text, iso):
    expected = datetime.fromisoformat(iso).replace(tzinfo=UTC).timestamp()
    assert dates.seconds(text, "dmy", digits=True) == expected


@pytest.mark.parametrize(
    "text",
    ["2023-02-29", "20-24", "1.2.10", "May", "May 5", "25:61", "13:00 PM", "1/2", "20240315", "-"],
)
def test_other_texts_are_no_times(text):
    assert all(math.isnan(dates.seconds(text, order)) for order in dates.ORDERS)


def test_the_features_are_the_time_and_the_cycles_that_vary(tmp_path):
    found = read(tmp_path, TIMES)
    cycles = [
        f"day:{one}:{wave}" for one in ("month", "weekday", "hour") for wave in ("sin", "cos")
    ]
    assert found.features == ("a", "day", *cycles)
    x = np.concatenate([found.train_x, found.test_x]) + found.origin
    for row, time in zip(x[np.argsort(x[:, 1])], TIMES, strict=True):
        turns = (time.month - 1) / 12, time.weekday() / 7, time.hour / 24
        waves = [wave(2 * math.pi * turn) for turn in turns for wave in (math.sin, math.cos)]
        assert row[1] == pytest.approx((time - datetime(1970, 1, 1)) / timedelta(1), abs=2e-3)
        assert row[2:] == pytest.approx(waves, abs=1e-5)
    mondays = [f"{datetime(2024, 1, 1) + timedelta(7 * n):%F}" for n in range(60)]
    assert read(tmp_path, mondays).features == ("a", "day", *cycles[:2])


def test_times_that_are_a_second_apart_keep_their_precision(tmp_path):
    """As days since 1970 in float32, they would be rounded to almost three minutes."""
    times = [datetime(2024, 3, 15, 14, 30, second, tzinfo=UTC) for second in range(60)]
    dataset = read(tmp_path, times)
    x = np.concatenate([dataset.train_x, dataset.test_x]) + dataset.origin
    seconds = np.sort(x[:, 1]) * 86_400
    assert seconds == pytest.approx([time.timestamp() for time in times], abs=0.01)


@pytest.mark.parametrize("form", ["%d/%m/%Y %H:%M", "%m/%d/%y %I:%M %p", "%d.%m.%y %H:%M", "zone"])
def test_all_forms_of_a_column_give_the_same_bits(tmp_path, form):
    zoned = [one.replace(tzinfo=UTC).astimezone(timezone(timedelta(hours=-7))) for one in TIMES]
    cells = zoned if form == "zone" else [one.strftime(form) for one in TIMES]
    assert read(tmp_path, cells).train_x.tobytes() == read(tmp_path, TIMES).train_x.tobytes()


def test_typed_timestamps_with_a_zone_give_the_bits_of_their_text(tmp_path):
    arrow, parquet = pytest.importorskip("pyarrow"), pytest.importorskip("pyarrow.parquet")
    days = arrow.array([one.replace(tzinfo=UTC) for one in TIMES], arrow.timestamp("ns", "+05:30"))
    columns = {"a": [1.5, 2.5, 7] * 20, "day": days, "label": [*"xy"] * 30}
    parquet.write_table(arrow.table(columns), tmp_path / "set.parquet")
    found = load(Config.load(None, [f"data.file={tmp_path}/set.parquet"]).resolve().chosen, 1)
    assert found.train_x.tobytes() == read(tmp_path, TIMES).train_x.tobytes()


def test_the_whole_column_decides_the_order_of_day_and_month(tmp_path):
    days = [datetime(2024, 1 + n % 12, 1 + n % 11) for n in range(400)]

    def written(form, cells, **options):
        text = table("day,label", [one.strftime(form) for one in cells], "xy", rows=len(cells))
        return csv(tmp_path, text, **options).load(1).train_x.tobytes()

    with pytest.raises(UsageError, match=r"fits several orders .*data\.date_order"):
        written("%m/%d/%Y", days)
    for form, order in (("%m/%d/%Y", "mdy"), ("%d/%m/%Y", "dmy")):
        assert written(form, days, date_order=order) == written("%F", days)
        late = [*days, datetime(2024, 1, 31)]
        assert written(form, late) == written("%F", late)
    with pytest.raises(UsageError, match="is not a date like the others"):
        read(tmp_path, [f"{n}/01/2024" for n in range(1, 30)] + ["01/30/2024"])


@pytest.mark.parametrize(
    ("cells", "width"),
    [([f"2024-01-0{n}" for n in range(1, 6)], 6), ([f"{one:%Y%m%d}" for one in TIMES[:9]], 2)],
)
def test_few_dates_and_digits_are_times_only_with_the_option(tmp_path, cells, width):
    assert read(tmp_path, cells).input_shape == (width,)
    assert "day:weekday:sin" in read(tmp_path, cells, dates=(2,)).features


@pytest.mark.parametrize(("name", "form"), [("day", "%b %d, %Y %H:%M"), ("index", "%F %T")])
def test_dates_are_times_under_any_name(tmp_path, name, form):
    found = read(tmp_path, [time.strftime(form) for time in TIMES], name)
    assert found.train_x.tobytes() == read(tmp_path, TIMES).train_x.tobytes()


def test_the_day_numbers_of_a_spreadsheet_get_a_note_and_can_be_times(tmp_path):
    serials = [(time - datetime(1899, 12, 30)) / timedelta(1) for time in TIMES]
    (note,) = read(tmp_path, serials).notes
    assert note.startswith("column 2 (day) is read as numbers") and "data.dates" in note
    times = read(tmp_path, serials, dates=("day",))
    assert times.train_x.tobytes() == read(tmp_path, TIMES).train_x.tobytes()
