"""Files of further formats in a folder do not take it from the reader of its csv or LEAF files."""

import pytest

from healmpi.config.configuration import Config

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


@pytest.mark.parametrize(
    ("name", "content", "reader"),
    [
        ("a.bin", b"1,2,a\n3,4,b\n", "csv"),
        ("a.arrow", b"1,2,a\n3,4,b\n", "csv"),
        ("a.bin", b"1\x00\n\x00", "tokens"),
    ],
)
def test_a_text_with_the_ending_of_a_binary_format_is_a_table(tmp_path, name, content, reader):
    (tmp_path / name).write_bytes(content)
    assert Config.load(None, [f"data.file={tmp_path / name}"]).resolve().data.dataset == reader
