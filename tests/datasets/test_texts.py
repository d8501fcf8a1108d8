"""Texts become samples of tokens, whose targets are the tokens that follow, in any encoding."""

from __future__ import annotations

import gzip
import json
from pathlib import Path

import numpy as np
import pytest

from healmpi.datasets.data import Dataset
from healmpi.datasets.formats.texts import Shakespeare, Text
from healmpi.datasets.partition import Natural
from healmpi.settings import NoSettings, UsageError

TEXT = "".join(f"Zeile {n}: süße Grüße, {n * n} €\n" for n in range(60))


def load(**options: object) -> Dataset:
    return Text(Text.Settings(**options)).load(1)


def written(data: Dataset, tokens: np.ndarray) -> str:
    return "".join(data.labels[one] for one in tokens.ravel())


def test_samples_follow_each_other_and_the_last_ones_are_the_test_part(tmp_path):
    (tmp_path / "a.txt").write_text(TEXT, encoding="utf-8")
    found = load(file=str(tmp_path / "a.txt"), context=10, test_fraction=0.2)
    count = (len(TEXT) - 1) // 10
    assert found.train_x.dtype == found.train_y.dtype == np.int64
    assert (len(found.train_x), len(found.test_x)) == (
        count - round(count * 0.2),
        round(count * 0.2),
    )
    assert written(found, found.train_x) + written(found, found.test_x) == TEXT[: count * 10]
    assert written(found, found.train_y) + written(found, found.test_y) == TEXT[1 : count * 10 + 1]
    assert found.classes == len({*TEXT}) and found.labels == tuple(sorted({*TEXT}))


@pytest.mark.parametrize(
    ("encoding", "option"),
    [
        ("utf-8", ""),
        ("utf-8-sig", ""),
        ("utf-16", ""),
        ("cp1252", "cp1252"),
        ("utf-16-le", "utf-16-le"),
    ],
)
def test_encodings_and_ends_of_lines_do_not_change_the_text(tmp_path, encoding, option):
    file = tmp_path / "a.txt"
    file.write_text(TEXT, encoding="utf-8")
    same = load(file=str(file), context=10)
    for packed, newline in ((False, "\r\n"), (True, "\n")):
        content = TEXT.replace("\n", newline).encode(encoding)
        file.write_bytes(gzip.compress(content) if packed else content)
        if option:
            with pytest.raises(UsageError, match=r"data\.encoding"):
                load(file=str(file), context=10)
        found = load(file=str(file), context=10, encoding=option)
        assert np.array_equal(found.train_x, same.train_x) and found.labels == same.labels


def test_a_folder_has_a_text_for_each_owner(tmp_path):
    for n in (10, 9, 1):
        (tmp_path / f"role {n}.txt").write_text(str(n)[0] * 30 * n)
    (tmp_path / "short.txt").write_text("!")
    (tmp_path / "notes.md").write_text("about the texts")
    (tmp_path / ".hidden.txt").write_text("x" * 99)
    found = load(folder=str(tmp_path), context=5)
    assert found.owner_names == ("role 1", "role 9", "role 10")
    assert found.source.endswith("left out: notes.md, short.txt")
    for x, owners in ((found.train_x, found.owners), (found.test_x, found.test_owners)):
        assert written(found, x[:, 0]) == "".join("191"[owner] for owner in owners)
    assert np.bincount(found.owners).tolist() == [4, 48, 53]


def test_a_node_gets_what_a_role_of_shakespeare_says():
    found = Shakespeare(Shakespeare.Settings()).load(1)
    assert len(found.owner_names) == 100 and found.classes == len(found.labels) == 67
    node = found.owner_names.index("Hamlet: Hamlet")
    mine = Natural(NoSettings()).parts(found, 100, 1)[node]
    said = written(found, found.train_x[mine])
    assert said.startswith("A little more than kin") and "\nTo be, or not to be" in said
    # The last tenth of each role.
    assert written(found, found.test_x[found.test_owners == node]) not in said
    train, test = np.bincount(found.owners), np.bincount(found.test_owners)
    assert np.allclose(test / (train + test), 0.1, atol=0.005)


@pytest.mark.parametrize(
    "names",
    [("wiki.train.tokens", "wiki.test.tokens", "wiki.valid.tokens"), ("train/a.txt", "dev/a.txt")],
)
def test_a_test_part_of_its_own_is_taken_as_it_is(tmp_path, names):
    for name, letter in zip(names, "abc", strict=False):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(letter * 21)
    found = load(folder=str(tmp_path), context=5)
    assert written(found, found.train_x) == "a" * 20 and written(found, found.test_x) == "b" * 20


@pytest.mark.parametrize(
    ("content", "options", "reason"),
    [
        (b"x" * 99, {"context": 98}, r"data\.context = 98 .* the longest has 99 tokens"),
        (b"x" * 99, {"encoding": "rot13"}, r"data\.encoding = 'rot13'"),
        (
            b"ab\nc\xe9" * 99,
            {},
            "byte 0xe9 in position 4.*; set data.encoding to the file's encoding",
        ),
        (b"PK\x03\x04\xff" * 99, {}, "a readable, complete file"),
        (b"x" * 99, {"tokenizer": "./no/folder"}, "a file, a folder with .*, or a name"),
        (
            b"x" * 99,
            {"tokenizer": str(Path(__file__).parent)},
            "a folder with tokenizer.json",
        ),
    ],
)
def test_unusable_texts_and_options_are_named(tmp_path, content, options, reason):
    (tmp_path / "a.txt").write_bytes(content)
    with pytest.raises(UsageError, match=reason):
        load(file=str(tmp_path / "a.txt"), **options)


def test_a_tokenizer_splits_the_text_without_a_limit(tmp_path):
    pytest.importorskip("tokenizers", reason="an extra package")
    words = {"[UNK]": 0, **{f"w{n}": n for n in range(1, 40)}}
    (tmp_path / "tokenizer.json").write_text(
        json.dumps(
            {
                "version": "1.0",
                "truncation": {
                    "max_length": 8,
                    "strategy": "LongestFirst",
                    "stride": 0,
                    "direction": "Right",
                },
                "padding": None,
                "added_tokens": [],
                "normalizer": None,
                "pre_tokenizer": {"type": "WhitespaceSplit"},
                "post_processor": None,
                "decoder": None,
                "model": {"type": "WordLevel", "vocab": words, "unk_token": "[UNK]"},
            }
        )
    )
    numbers = np.random.default_rng(0).integers(1, 40, 60_001)
    lines = (" ".join(f"w{n}" for n in numbers[at : at + 9]) for at in range(0, len(numbers), 9))
    (tmp_path / "a.txt").write_text("\n".join(lines))
    for tokenizer in (tmp_path, tmp_path / "tokenizer.json"):
        data = Text(
            Text.Settings(file=str(tmp_path / "a.txt"), tokenizer=str(tokenizer), context=6)
        )
        found = data.load(1)
        assert found.classes == 40 and found.labels == ()
        tokens = np.concatenate([found.train_x, found.test_x]).ravel()
        assert np.array_equal(tokens, numbers[:60_000])
        assert data.files() == (tmp_path / "a.txt", tmp_path / "tokenizer.json")


def test_an_owner_whose_file_is_too_short_or_no_text_gets_a_note(tmp_path):
    for owner in ("Bonn", "Ulm"):
        (tmp_path / f"{owner}.txt").write_text(TEXT, encoding="utf-8")
    assert load(folder=str(tmp_path), context=5).notes == ()
    (tmp_path / "Kiel.txt").write_text("Moin!")
    (tmp_path / "Jena.rtf").write_text(TEXT, encoding="utf-8")
    assert load(folder=str(tmp_path), context=5).notes == (
        "Jena.rtf is left out, since only files like Bonn.txt are read",
        "Kiel.txt is left out, since a sample needs more than data.context = 5 tokens",
        "owners without a training sample get no node: Kiel",
    )
