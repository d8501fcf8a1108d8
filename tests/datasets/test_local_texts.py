"""Texts that the ranks read with `data.local` equal those of a process that reads all files."""

from __future__ import annotations

import numpy as np
import pytest
from support.datasets.fake_ranks import Folder

from healmpi.datasets.formats.tables import Csv
from healmpi.datasets.formats.texts import Text
from healmpi.learning.tasks.next_token import NextToken
from healmpi.settings import NoSettings

LETTERS = {"Bonn": "abcdefgh ", "Köln": "efghijklö ", "Ulm": "stuvwxyz\n"}


@pytest.mark.parametrize("validation", [0, 0.2])
@pytest.mark.parametrize("is_public", [False, True])
def test_the_ranks_agree_on_the_characters_of_their_texts(tmp_path, validation, is_public):
    rng = np.random.default_rng(0)
    (tmp_path / "all").mkdir()
    for name, letters in LETTERS.items():
        text = "".join(rng.choice([*letters], rng.integers(300, 600)))
        (tmp_path / "all" / f"{name}.txt").write_text(text, encoding="utf-8")
    (tmp_path / "public.txt").write_text("".join(rng.choice([*"abcxyz?!"], 161)))
    options = {"test_file": str(tmp_path / "public.txt")} if is_public else {}
    folder = Folder(
        Text, tmp_path / "all", NextToken(NoSettings()), validation, context=16, **options
    )
    whole = folder.assert_agrees([2, 0, 2])
    assert {*whole.labels} == {*"".join(LETTERS.values()), *"?!" * is_public}


def test_a_column_of_sentences_is_used_with_or_without_its_name(tmp_path):
    rng, words = (
        np.random.default_rng(0),
        ["the", "film", "was", "good", "bad", "long", "dull", "very", "not", "quite"],
    )
    (tmp_path / "all").mkdir()
    for name in ("Bonn", "Ulm"):
        lines = (f"{' '.join(rng.choice(words, 6))},{at % 2}\n" for at in range(30))
        (tmp_path / "all" / f"{name}.csv").write_text("review,label\n" + "".join(lines))
    assert Folder(Csv, tmp_path / "all").assert_agrees([0, 1]).input_shape == (2048,)
    assert Folder(Csv, tmp_path / "all", text=("review",)).assert_agrees([1, 0]).sizes == (54, 6)


def test_no_refusal_quotes_a_byte_of_a_text(tmp_path):
    (tmp_path / "all").mkdir()
    (tmp_path / "all" / "Bonn.txt").write_bytes(b"abc " * 99)
    (tmp_path / "all" / "Ulm.txt").write_bytes(b"ab\xe9 " * 99)
    message = Folder(Text, tmp_path / "all", NextToken(NoSettings())).refusal([0, 1])
    assert "Ulm.txt is refused" in message and "0xe9" not in message
