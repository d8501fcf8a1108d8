"""A column of texts is found and learnt from, with or without a pretrained model."""

from __future__ import annotations

import csv
import json
import zlib
from pathlib import Path

import numpy as np
import pytest
from support.runs import simulate

from healmpi.config.configuration import Config
from healmpi.datasets.data import Dataset
from healmpi.runs.preparation import load, preview
from healmpi.settings import UsageError

MOODS = (["dull", "flat", "slow", "weak"], ["fine", "warm", "fresh", "great"])


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def reviews(count: int) -> list[str]:
    """Texts whose mood alternates."""
    rng = np.random.default_rng(0)
    return [" ".join(rng.choice([*MOODS[at % 2], "film"], 7)) for at in range(count)]


def write(name: str = "set.csv", **columns: list) -> None:
    with open(name, "w", newline="") as file:
        csv.writer(file).writerows([columns, *zip(*columns.values(), strict=True)])


def read(*options: str, source: str = "data.file=set.csv") -> Dataset:
    return load(Config.load(None, [source, *options]).resolve().chosen, 1)


def numbers(text: str) -> set[int]:
    return {1 + zlib.crc32(word.encode()) % 2047 for word in text.split()}


def bags(x: np.ndarray) -> list[list[int]]:
    return sorted(np.flatnonzero(row).tolist() for row in x)


@pytest.mark.parametrize("count", [40, 300])
def test_the_only_feature_is_tokenized_even_in_the_last_column(count):
    write(id=[*range(count)], kind=["bad", "good"] * (count // 2), opinion=reviews(count))
    found = read()
    assert found.labels == ("bad", "good") and "tokenized into hashed words" in found.summary()
    for mood in (0, 1):
        x = found.train_x[found.train_y == mood], found.test_x[found.test_y == mood]
        expected = sorted(sorted(numbers(one)) for one in reviews(count)[mood::2])
        assert bags(np.concatenate(x)) == expected


def test_the_default_model_learns_from_texts():
    write(text=reviews(200), label=[0, 1] * 100)
    run = simulate.simulate("data.file=set.csv", "run.algorithm=central", "run.cycles=4")
    assert run.accuracy()[-1] >= 0.95


def test_numbers_beside_sentences_need_a_decision():
    write(length=[90, 95, 120] * 20, opinion=reviews(60), label=[0, 1] * 30)
    with pytest.raises(UsageError, match=r"\(opinion\) has sentences; .*data\.drop.*data\.text"):
        read()
    named = read("data.text=opinion")
    assert named.input_shape == (2048,)
    assert any("left out: column 1 (length)" in one for one in named.notes)


def test_a_long_column_called_text_is_preferred_to_other_columns():
    write(length=[90, 95, 120] * 50, text=reviews(150), label=[0, 1] * 75)
    assert read().input_shape == (2048,)


def test_many_sentences_in_the_last_column_are_not_taken_for_labels():
    write(length=[90.5, 95, 120] * 50, mood=["sad", "glad"] * 75, review=reviews(150))
    found = read("data.context=3")
    assert found.labels == ("glad", "sad") and found.train_x.sum(axis=1).max() > 3
    assert "data.context has no effect, since this model gets all words" in found.notes


def test_sentences_beside_nothing_but_addresses_have_no_labels():
    write(text=reviews(60), url=[f"page/{at}x" for at in range(60)])
    with pytest.raises(UsageError, match=r"no column could be the label; set data\.label"):
        read()


def test_a_few_sentences_that_repeat_are_categories():
    write(answer=reviews(3) * 20, label=[0, 1] * 30)
    assert read().input_shape == (3,)


def test_two_columns_of_sentences_need_a_decision_and_can_be_a_pair():
    write(premise=reviews(60), claim=reviews(60)[::-1], label=[0, 1] * 30)
    with pytest.raises(UsageError, match=r'data\.text=\["premise", "claim"\]'):
        read()
    x = read('data.text=["premise", "claim"]').train_x
    assert x.shape[1] == 4096 and x[:, :2048].any(axis=1).all() and x[:, 2048:].any(axis=1).all()


def test_owners_parts_and_empty_texts_keep_their_lines():
    texts = [f"word{at}" for at in range(40)]
    texts[3], texts[5] = " ", "null"
    parts, shops = ["train"] * 30 + ["test"] * 10, ["a", "b"] * 20
    write(shop=shops, text=texts, split=parts, price=[at + 0.5 for at in range(40)])
    found = read("data.owner=shop", "data.text=text", "task.name=regression")
    rows = found.train_y[:, 0].astype(int)
    assert rows.tolist() == [at for at in range(30) if at != 3] and len(found.test_y) == 10
    assert [{*np.flatnonzero(one)} for one in found.train_x] == [numbers(texts[at]) for at in rows]
    assert np.array_equal(found.owners, rows % 2) and "1 sample without a text" in found.summary()


def test_several_labels_are_predicted_from_texts():
    write(text=reviews(40), glad=[0, 1] * 20, sad=[1, 0] * 20)
    found = read("task.name=multi-label", 'data.label=["glad", "sad"]')
    assert found.labels == ("glad", "sad") and found.train_y.shape == (36, 2)


def test_a_model_for_tokens_gets_the_numbers_of_words_with_a_mask():
    Path("text_bag.py").write_text("def bag(): pass")
    write(text=["a b c d e", "f g"] * 10, label=[0, 1] * 10)
    found = read(
        "data.text=1", "model.factory=text_bag.py:bag", "data.scaling=none", "data.context=3"
    )
    assert found.notes[-1] == "10 of 20 texts are truncated to data.context = 3 tokens"
    assert np.array_equal(found.train_extras["attention_mask"].sum(axis=1), 3 - found.train_y)
    assert {*found.train_x[found.train_y == 0].ravel()} == numbers("a b c")


@pytest.mark.parametrize("kind", ["csv", "jsonl"])
def test_documents_are_cut_into_samples_and_each_lies_in_one_part(kind):
    documents = [f"{at}: {one}" for at, one in enumerate(reviews(20))]
    write(text=documents, source=["web"] * 20)
    Path("set.jsonl").write_text(
        "\n".join(json.dumps({"text": one, "tags": ["web"]}) for one in documents)
    )
    if kind == "jsonl":
        pytest.importorskip("pyarrow")
    options = "task.name=next-token", "data.context=16", *["data.text=text"] * (kind == "csv")
    found, texts = read(*options, source=f"data.file=set.{kind}"), []
    for x, y in ((found.train_x, found.train_y), (found.test_x, found.test_y)):
        inputs, targets = ("".join(found.labels[at] for at in one[y >= 0]) for one in (x, y))
        own = sorted(
            (one for one in documents if one[:-1] in inputs), key=lambda one: inputs.rfind(one[:-1])
        )
        assert targets == "".join(one[1:] for one in own)
        texts.append(own)
    assert sorted(texts[0] + texts[1]) == sorted(documents) and len(texts[1]) == 2


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (["data.text=nothing"], "data.text.*expected a column name"),
        (["data.text=[1, 2, 3]"], "data.text.*one column, or two"),
        (["data.text=text", "data.label=text"], "data.text.*cannot also be"),
        (['data.drop=["text"]', "data.context=9"], "data.context.*no column of texts"),
        (
            ['data.drop=["text"]', "model.pretrained=a/b", "model.name=huggingface"],
            "data.text.*no column of sentences",
        ),
    ],
)
def test_options_that_do_not_fit_are_refused(options, reason):
    write(length=[90, 95, 120] * 20, text=reviews(60), label=[0, 1] * 30)
    with pytest.raises(UsageError, match=reason):
        read(*options)


def test_a_pretrained_model_is_chosen_and_a_table_without_texts_is_refused():
    def resolved(*options: str) -> Config:
        return Config.load(None, ["data.file=set.csv", "model.pretrained=a/b", *options]).resolve()

    write(length=[90, 95, 120] * 20, text=reviews(60), label=[0, 1] * 30)
    assert resolved("data.text=text").model.name == "huggingface"
    assert resolved('data.drop=["length"]').model.name == "huggingface"
    with pytest.raises(UsageError, match=r"model\.pretrained needs texts"):
        preview(resolved('data.drop=["text"]'))
