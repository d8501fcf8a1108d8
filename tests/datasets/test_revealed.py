"""What the ranks tell each other under `data.local`, as docs/local.md lists it."""

from __future__ import annotations

import ast
import pickle
import struct
from pathlib import Path

import numpy as np
import pytest
from support.datasets.fake_ranks import Folder, on_ranks

import healmpi
from healmpi.datasets.data import Dataset
from healmpi.datasets.formats.tables import Csv
from healmpi.learning.tasks.regression import Regression
from healmpi.settings import Misuse, UsageError

TOPICS = {
    *("columns", "numbers of samples", "categories and classes", "characters", "checks"),
    *("sums of features", "sums of targets", "extremes", "description"),
    "numbers of truncated texts",
}


def test_the_ranks_exchange_only_the_listed_topics():
    found = set()
    top = Path(healmpi.__file__).parent
    for path in (*top.glob("datasets/**/*.py"), *top.glob("learning/**/*.py")):
        text = path.read_text(encoding="utf-8")
        for call in ast.walk(ast.parse(text)) if "peers" in text else ():
            if not (isinstance(call, ast.Call) and isinstance(call.func, ast.Attribute)):
                continue
            if ast.unparse(call.func.value).endswith("peers") or call.func.attr in (
                "by_file",
                "moments",
                "owner_moments",
            ):
                found |= {one.value for one in call.args[:2] if isinstance(one, ast.Constant)}
    assert {one for one in found if isinstance(one, str)} == TOPICS


def sent_about(tmp_path, task=None, **options):
    """The columns of two hospitals, what the ranks return, and all bytes that they exchange."""
    rng, columns = np.random.default_rng(1), {}
    (tmp_path / "all").mkdir()
    for name in ("Bonn", "Ulm"):
        own = {
            "weight": rng.normal(70, 9, 60).astype(np.float32).astype(float),
            "stamp": 1.7e9 + rng.permutation(5000)[:60] + 0.25,
            "patient_id": rng.permutation(10**6)[:60] + 7 * 10**6,
            "name": [f"{name}er{at}x" for at in range(60)],
            "seen": [f"2024-{1 + at % 12:02}-{1 + at % 28:02}" for at in range(60)],
            "ward": rng.choice(["north", "south"], 60),
            "label": rng.normal(9, 2, 60) if task else rng.choice(["flu", "cold"], 60),
        }
        rows = [own, *zip(*own.values(), strict=True)]
        (tmp_path / "all" / f"{name}.csv").write_text(
            "\n".join(",".join(map(str, row)) for row in rows)
        )
        columns = {title: [*columns.get(title, ()), *cells] for title, cells in own.items()}
    sent = []
    found = Folder(Csv, tmp_path / "all", task, 0.2, **options).local([0, 1], sent=sent)
    return columns, found, sent


def among(cells, sent):
    """The cells that occur in what was sent, as text or as a number of any type."""
    content = b"".join(map(pickle.dumps, sent))

    def forms(cell):
        numbers = () if isinstance(cell, str) else ("<d", ">d", "<f")
        return str(cell).encode(), *(struct.pack(form, cell) for form in numbers)

    return {cell for cell in cells if any(form in content for form in forms(cell))}


@pytest.mark.parametrize("task", [None, Regression(Regression.Settings())])
def test_no_cell_is_sent_but_categories_and_the_extremes_of_time_stamps(tmp_path, task):
    columns, found, sent = sent_about(tmp_path, task, drop=("name",))
    assert all(isinstance(one, Dataset) for one in found)
    for name in ("weight", "patient_id", "name", "seen", *["label"] * bool(task)):
        assert not among(columns[name], sent), name
    assert among(columns["ward"], sent) == {"north", "south"}
    stamps = np.reshape(columns["stamp"], (2, 60))
    assert among(columns["stamp"], sent) == {*stamps.min(axis=1), *stamps.max(axis=1)}
    # Nothing has an entry for each sample.
    arrays = [word.value for word in sent if isinstance(word.value, (np.ndarray, list))]
    assert max(np.size(one) for one in arrays) < 20


def test_names_of_persons_are_refused_before_they_are_sent(tmp_path):
    columns, found, sent = sent_about(tmp_path)
    assert all("(name) has too many different texts" in str(one) for one in found)
    assert not among(columns["name"], sent)


@pytest.mark.parametrize(
    ("bonn", "ulm"),
    [
        (["north", "south"] * 20, [f"Meier{at}x" for at in range(40)]),
        ([1.5, 2.5] * 20, [*range(39), "Meier"]),
        (["2024-01-05"] * 40, [*(f"2024-03-{1 + at % 28:02}" for at in range(39)), "Meier"]),
        ([1.5, 2.5] * 20, [*range(39), 'Meier,"']),
    ],
    ids=["names", "a slip", "no date", "a broken line"],
)
def test_a_refusal_sends_no_cell_of_the_owner_that_causes_it(tmp_path, bonn, ulm):
    (tmp_path / "all").mkdir()
    for name, cells in ("Bonn", bonn), ("Ulm", ulm):
        lines = [f"{at % 7}.5,{cell},{at % 2}" for at, cell in enumerate(cells)]
        (tmp_path / "all" / f"{name}.csv").write_text("\n".join(["a,c,label", *lines]))
    sent = []
    found = Folder(Csv, tmp_path / "all").local([0, 1], sent=sent)
    assert all(isinstance(error, UsageError) for error in found)
    assert not among(["Meier"], sent)


def test_an_error_on_one_rank_ends_the_others_wherever_they_wait():
    def work(rank, peers):
        with peers.together(is_idle=rank == 2):
            if rank == 1:
                raise UsageError("no disk")
            if rank == 0:
                with peers.together():
                    peers.total("checks", 1)

    assert [*map(str, on_ranks(3, work))] == ["no disk"] * 3


def test_ranks_that_are_out_of_step_stop_instead_of_mixing_values():
    def work(rank, peers):
        with peers.together():
            return peers.total(("checks", "columns")[rank], 1)

    assert all("read their files differently" in str(one) for one in on_ranks(2, work))


def test_the_ranks_do_not_agree_after_loading_since_one_might_wait_alone():
    def work(rank, peers):
        with pytest.raises(Misuse, match="only while they load"):
            peers.total("checks", 1)
        return True

    assert on_ranks(1, work) == [True]
