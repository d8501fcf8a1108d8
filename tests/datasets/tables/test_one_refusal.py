"""One refusal lists all decisions about a table, and ends with options that work."""

from __future__ import annotations

import random
import subprocess

import pytest
from support.datasets.data_files import table

from healmpi.config.configuration import Config
from healmpi.runs.preparation import load
from healmpi.settings import UsageError

ROWS = 240


def word(n: int) -> str:
    return "".join(chr(ord("a") + int(digit)) for digit in str(n))


TROUBLES = {
    "who's $it": lambda n: f"Ann and {word(n)}",
    "town": lambda n: f"Town {word(n % 110)}",
    "note": lambda n: "" if n % 4 else ["late", "early"][n % 8 > 0],
    "weight": lambda n: f"{n % 40} {'kg' if n % 3 else 'lb'}",
    "a=b": lambda n: {17: "tbd", 230: "#DIV/0!"}.get(n, n % 37 / 4),
    "dose": lambda n: f"x{n}" if n % 20 == 7 else n / 8,
    "zip": lambda n: f"K{n}" if n % 20 == 3 else 89000 + n % 15,
    "born": lambda n: f"{n % 12 + 1}/{n % 11 + 1}/1990",
    "seen": lambda n: "0000-00-00" if n == 99 else f"2024-{n % 12 + 1:02}-{n % 28 + 1:02}",
    "died": lambda n: f"2024-03-{n % 28 + 1:02}" if n > 210 else "",
    "level": lambda n: "none" if n % 2 == 0 or n == 1 else n / 4,
    "client": lambda n: f"c{n % 4}",
    "train": lambda n: int(n % 5 > 0),
    "größe": lambda n: f"{n % 14}th",
}
"""Columns that need a decision."""

OTHERS = {
    "doors": lambda n: "more" if n > 210 else 2 + n % 3,
    "day": lambda n: f"2024-{n % 12 + 1:02}-{n % 28 + 1:02}",
    "size": lambda n: f"{n % 12 * 5}-{n % 12 * 5 + 4}",
    "income": lambda n: "" if n % 7 == 0 else n % 31,
    "age": lambda n: 20 + n * 7 % 53,
}


def read(*options: str):
    return load(Config.load(None, options).resolve().chosen, 1)


def followed(folder, names, *given, label=lambda n: n % 2):
    """The refusal of a table, and the data after its last line was pasted into a shell."""
    columns = [[*map((TROUBLES | OTHERS)[name], range(ROWS))] for name in names]
    text = table(",".join([*names, "label"]), *columns, [*map(label, range(ROWS))], rows=ROWS)
    (folder / "set.csv").write_text(text, encoding="utf-8")
    given = f"data.file={folder / 'set.csv'}", *given
    with pytest.raises(UsageError) as refusal:
        read(*given)
    *said, last = str(refusal.value).splitlines()
    words = subprocess.check_output(["sh", "-c", f"printf '%s\\n' {last}"]).decode().splitlines()
    assert {*words[::2]} == {"--set"}
    return "\n".join(said), read(*given, *words[1::2])


def test_four_troublesome_columns_take_one_round(tmp_path):
    said, data = followed(tmp_path, ["day", "who's $it", "town", "note", "age"])
    assert [line.rpartition("-> ")[2] for line in said.splitlines()[1:-1]] == [
        "left out",
        "categories, rare ones pooled",
        "gaps filled",
    ]
    assert data.sizes == (216, 24)
    assert {"day:month:sin", "town=(other)", "note=(empty)", "age"} <= {*data.features}


def test_the_options_keep_what_the_user_has_set_and_name_the_task(tmp_path):
    names, given = ["who's $it", "income", "age"], 'data.drop=["income"]'
    said, data = followed(tmp_path, names, given, label=lambda n: n / 7)
    assert data.features == ("age",) and not data.has_classes and "2 decisions" in said


def test_numbers_among_many_marks_stay_numbers(tmp_path):
    said, data = followed(tmp_path, ["level", "age"], label=lambda n: n % 3)
    assert "'none' as a gap" in said and data.features == ("level", "age")


def test_a_fault_that_no_option_mends_is_in_the_same_refusal(tmp_path):
    rows = table(
        "who,a,label", [f"Ann and {word(n)}" for n in range(ROWS)], [1.5, 2], "x", rows=ROWS
    )
    (tmp_path / "set.csv").write_text(rows)
    with pytest.raises(UsageError, match=r"(?s)column 1 \(who\).*data\.drop.*two classes") as error:
        read(f"data.file={tmp_path / 'set.csv'}")
    assert "--set" not in str(error.value)  # options that are known to fail are not offered


@pytest.mark.parametrize("seed", range(15))
def test_the_options_work_for_any_mix_of_troublesome_columns(tmp_path, seed):
    rng = random.Random(seed)
    troubles = rng.sample([*TROUBLES], rng.randint(1, len(TROUBLES)))
    names = [*troubles, *rng.sample([*OTHERS], rng.randint(1, len(OTHERS)))]
    rng.shuffle(names)
    said, data = followed(tmp_path, names)
    named = {name for name in names if f"({name})" in said}
    assert {*troubles} - {"note", "died", "level"} <= named <= {*troubles}  # gaps take one decision
    assert sum(data.sizes) > 0.8 * ROWS and data.classes == 2
    used = {name for name in names if any(one.startswith(name) for one in data.features)}
    assert used == {*names} - {"who's $it", "weight", "dose", "zip", "client", "train", "größe"}


def test_a_last_column_of_dates_is_not_proposed_as_the_labels(tmp_path):
    days = [*map(OTHERS["day"], range(ROWS))]
    (tmp_path / "set.csv").write_text(table("heat,day", [1.5, 2.25, 7], days, rows=ROWS))
    with pytest.raises(UsageError) as refusal:
        read(f"data.file={tmp_path / 'set.csv'}")
    assert str(refusal.value).endswith("""--set task.name=regression --set 'data.label="heat"\'""")
