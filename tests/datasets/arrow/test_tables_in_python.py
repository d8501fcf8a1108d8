"""Tables that the user's code hands over are read like files, with the same options."""

import contextlib
import sqlite3

import h5py
import numpy as np
import pytest
from support.datasets.typed_tables import assert_same, patients, read, refusal, write
from support.launch import ROOT

import healmpi
from healmpi.datasets.formats.in_python import data_of
from healmpi.datasets.formats.tables import CustomTable
from healmpi.plugins.objects import offered
from healmpi.settings import UsageError

pa = pytest.importorskip("pyarrow")
pd = pytest.importorskip("pandas")
datasets = pytest.importorskip("datasets")
pytestmark = pytest.mark.usefixtures("here")

COLUMNS = patients() | {"site": ["x", "y", "z"] * 20, "junk": [*range(60)]}
COLUMNS["dose"][4] = COLUMNS["blood"][9] = None
OPTIONS = {"owner": "site", "drop": ["junk"], "label": "blood"}
KINDS = [pa.table, pd.DataFrame, datasets.Dataset.from_dict]


@contextlib.contextmanager
def returning(value):
    class Own(CustomTable):
        def table(self):
            return value

    with offered("data.factory", Own, "0" * 64) as text:
        yield text


def read_given(train, test=None, **options):
    given = data_of(train, test)
    with offered("data.factory", given.data, given.digest) as text:
        return read(factory=text, **options)


@pytest.mark.parametrize("kind", [*KINDS, dict])
def test_a_custom_table_is_read_like_a_file(kind):
    with returning(kind(COLUMNS)) as text:
        assert_same(read(factory=text, **OPTIONS), read(file=write("t.csv", COLUMNS), **OPTIONS))


def test_several_custom_tables_are_named_like_files():
    tables = {"Bonn-train": patients(30, 1), "Bonn-test": patients(9, 2), "Ulm-train": patients()}
    for name, columns in sorted(tables.items()):
        write(f"all/{name}.csv", columns)
    with returning(dict(sorted(tables.items()))) as text:
        assert_same(read(factory=text), read(folder="all"))


@pytest.mark.parametrize(
    "value, words",
    [([1, 2], "dictionary of columns, not list"), ({"a": [1], "b": [1, 2]}, "of equal length")],
)
def test_what_is_no_table_is_refused(value, words):
    with returning(value) as text:
        assert words in refusal(factory=text)


def test_the_example_reads_a_database():
    path = ROOT / "docs/examples/visits.sqlite"
    with contextlib.closing(sqlite3.connect(path)) as database:
        pd.read_sql("select * from visits", database).to_csv("t.csv", index=False)
    options = {"label": "admitted", "owner": "clinic", "drop": ["id"]}
    own = {"factory": f"{path.with_suffix('.py')}:Visits", "options": {"path": str(path)}}
    assert_same(read(**own, **options), read(file="t.csv", **options))


@pytest.mark.parametrize("kind", KINDS)
def test_train_and_test_can_be_tables(kind):
    train, test = patients(), patients(10, 1)
    write("all/test.csv", test), write("all/train.csv", train)
    assert_same(read_given(kind(train), kind(test)), read(folder="all"))


def test_a_dataset_is_read_in_the_order_that_it_shows():
    shuffled = datasets.Dataset.from_dict(patients()).shuffle(seed=1).select(range(40))
    assert_same(read_given(shuffled), read(file=write("t.csv", shuffled[:])))
    with pytest.raises(UsageError, match="apply it with map"):
        data_of(shuffled.with_transform(dict))


def test_a_list_has_a_table_for_each_node_unless_it_is_inputs_and_targets():
    frames = [pd.DataFrame(patients(20 + node, node)) for node in range(11)]
    assert data_of(frames[:2]).options == {"run.nodes": 2, "data.partition": "natural"}
    data = read_given(frames, pd.DataFrame(patients(9)))
    assert np.bincount(data.owners).tolist() == [*range(20, 31)] and len(data.test_y) == 9
    pair = [frames[0][["dose", "pulse"]], frames[0][["label"]]]
    assert data_of(pair).options == {"data.scaling": "none"}


def test_the_digest_covers_the_values_and_not_their_layout():
    table = pa.table(COLUMNS | {"lists": [[1.0, 2.0]] * 60})
    changed = [
        table.slice(1),
        table.drop_columns("lists").append_column("lists", [[[1.0, 3.0]] * 60]),
    ]
    digests = [data_of(one).digest for one in (pa.concat_tables([table[:7], table[7:]]), *changed)]
    assert digests[0] == data_of(table).digest and len({*digests}) == 3


def test_an_experiment_with_a_dataframe_has_the_bits_of_its_file():
    options = {"run.algorithm": "gossip", "run.cycles": 2, "task.name": "regression"}
    options |= {"data.label": "pulse", "data.drop": ["junk"]}
    file = {"data.file": write("t.csv", COLUMNS)}
    healmpi.Experiment(options, train=pd.DataFrame(COLUMNS)).run("frame.h5", progress=False)
    healmpi.Experiment(options | file).run("file.h5", progress=False)
    with h5py.File("frame.h5") as one, h5py.File("file.h5") as other:
        assert one["models/sha256"][:].tolist() == other["models/sha256"][:].tolist()
