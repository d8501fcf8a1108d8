"""Files of further formats in a folder do not take it from the reader of its csv or LEAF files."""

import pytest
from support.datasets.image_files import loaded

from healmpi.config.configuration import Config
from healmpi.settings import UsageError

CONTENTS = {"users.json": '{"users": []}', "notes.json": '{"rows": 3}'}


@pytest.mark.parametrize(
    ("names", "reader"),
    [
        ("Bonn.csv Bonn.parquet", "csv"),
        ("Bonn.csv city=Bonn/0.parquet", "csv"),
        ("Bonn.csv train.bin", "csv"),
        ("Bonn.txt Ulm.txt all.parquet", "csv"),
        ("README.txt all.parquet", "table"),
        ("users.json log.jsonl", "leaf"),
        ("users.json copy.parquet", "leaf"),
        ("notes.json Bonn.parquet", "table"),
        ("notes.json city=Bonn/0.parquet", "table"),
        ("input.txt train.bin val.bin", "tokens"),
    ],
)
def test_a_folder_with_several_formats_goes_to_one_reader(tmp_path, names, reader):
    for name in names.split():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(CONTENTS.get(name, ""))
    assert Config.load(None, [f"data.folder={tmp_path}"]).resolve().data.dataset == reader


def test_a_table_with_the_ending_of_tokens_is_not_read_as_such(tmp_path):
    (tmp_path / "a.bin").write_text("a,label\n" + "1.5,x\n3.5,y\n" * 400)
    option = f"data.file={tmp_path / 'a.bin'}"
    with pytest.raises(UsageError, match=r"a\.bin has another format"):
        loaded(option)
    assert loaded(option, "data.dataset=csv").labels == ("x", "y")
