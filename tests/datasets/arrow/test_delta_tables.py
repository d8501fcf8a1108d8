"""Only the log of a table of Delta Lake says which of its files count."""

import json
from pathlib import Path

import pytest
from support.datasets.typed_tables import patients, read, refusal, write

pa = pytest.importorskip("pyarrow")
pq = pytest.importorskip("pyarrow.parquet")
pytestmark = pytest.mark.usefixtures("here")


def added(name, rows, table="t", **more):
    write(f"{table}/{name}", patients(rows, seed=rows))
    return {"add": {"path": name.replace(" ", "%20"), **more}}


def removed(name):
    return {"remove": {"path": name}}


def commit(version, *actions, table="t"):
    path = Path(table, "_delta_log", f"{version:020}.json")
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("\n".join(map(json.dumps, actions)))


def test_replaced_and_uncommitted_files_do_not_count():
    commit(0, added("part-0.parquet", 40))
    commit(1, added("part-1.parquet", 30), removed("part-0.parquet"))
    write("t/part-2.parquet", patients(20))
    assert sum(read(folder="t").sizes) == 30


def test_all_files_that_a_log_lists_are_one_table():
    commit(0, added("part-0.parquet", 40), added("part-1.parquet", 30))
    assert sum(read(folder="t").sizes) == 70


def test_the_newest_complete_checkpoint_replaces_the_commits_before_it():
    commit(11, removed("a.parquet"), added("c.parquet", 50))
    for version, part, name in ((10, 1, "a"), (10, 2, "b"), (11, 1, "d")):
        path = f"t/_delta_log/{version:020}.checkpoint.{part:010}.{2:010}.parquet"
        pq.write_table(pa.Table.from_pylist([added(f"{name}.parquet", 30)]), path)
    data = read(folder="t")
    assert sum(data.sizes) == 80 and not data.owner_names


def test_partitions_become_a_column_and_can_be_read_alone():
    commit(0, added("city=Bad Ems/a.parquet", 20), added("city=Ulm/b.parquet", 30))
    commit(1, removed("city=Bad%20Ems/a.parquet"), added("city=Bad Ems/c.parquet", 40))
    data = read(folder="t", owner="city")
    assert (data.owner_names, sum(data.sizes)) == (("Bad Ems", "Ulm"), 70)
    assert sum(read(folder="t/city=Bad Ems").sizes) == 40


def test_each_part_can_be_a_table():
    for table, rows in (("t/train", 40), ("t/test", 20)):
        commit(0, added("0-a.parquet", 50, table), table=table)
        commit(1, removed("0-a.parquet"), added("1-b.parquet", rows, table), table=table)
    assert tuple(read(folder="t").sizes) == (40, 20)


REFUSED = {
    "deletion vectors": {"add": {"path": "a.parquet", "deletionVector": {"storageType": "u"}}},
    "column mapping": {"metaData": {"configuration": {"delta.columnMapping.mode": "name"}}},
    "the feature new": {"protocol": {"minReaderVersion": 3, "readerFeatures": ["new"]}},
    "above version 3": {"protocol": {"minReaderVersion": 4}},
    "outside its folder": {"add": {"path": "../b.parquet"}},
    "its folders do not name": {"add": {"path": "a.parquet", "partitionValues": {"city": "Ulm"}}},
    "b.parquet is missing": {"add": {"path": "b.parquet"}},
    "t is empty": removed("a.parquet"),
    "a readable log": [],
}


@pytest.mark.parametrize("reason", REFUSED)
def test_what_would_give_other_rows_is_refused(reason):
    commit(0, added("a.parquet", 30))
    commit(1, REFUSED[reason])
    assert reason in refusal(folder="t")


def test_a_gap_in_the_log_is_refused():
    commit(0, added("a.parquet", 30))
    commit(2, added("b.parquet", 30))
    assert "version 1 is missing" in refusal(folder="t")


@pytest.mark.parametrize("folder", ["t", "t/data"])
@pytest.mark.parametrize(
    ("kind", "mark"), [("Iceberg", "metadata/v1.metadata.json"), ("Hudi", ".hoodie/1.commit")]
)
def test_iceberg_and_hudi_are_refused(kind, mark, folder):
    write("t/data/a.parquet", patients())
    Path("t", mark).parent.mkdir()
    Path("t", mark).write_text("{}")
    assert f"t is a table of {kind}" in refusal(folder=folder)
