"""A partition assigns each sample to exactly one node, and is as skewed as configured."""

from __future__ import annotations

import math
import tomllib

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.launch import ROOT

from healmpi.config.configuration import Config
from healmpi.datasets.data import Dataset, dataset
from healmpi.datasets.partition import (
    LEAST_ALPHA,
    PARTITIONS,
    Dirichlet,
    Iid,
    LabelGroups,
    Natural,
    Partition,
    Shards,
    label_counts,
)
from healmpi.runs.preparation import without_clock
from healmpi.settings import UsageError, field_names

KINDS = ("iid", "dirichlet", "shards", "groups")


def made(kind: str, **options: float) -> Partition:
    """Create a partition with those options that its kind has."""
    settings = PARTITIONS[kind].Settings
    return PARTITIONS[kind](
        settings(
            **{name: value for name, value in options.items() if name in field_names(settings)}
        )
    )


def test_the_kinds_of_partitions_are_found_by_name():
    assert {
        "iid": Iid,
        "dirichlet": Dirichlet,
        "shards": Shards,
        "groups": LabelGroups,
        "natural": Natural,
    } == PARTITIONS


def labelled(labels: np.ndarray) -> Dataset:
    """Training samples with these labels."""
    x = np.zeros((len(labels), 1), np.float32)
    return dataset("drawn", x, labels, x, labels, int(labels.max()) + 1)


def balanced_labels(samples: int, classes: int = 10) -> np.ndarray:
    return np.random.default_rng(0).permutation(np.arange(samples, dtype=np.int64) % classes)


@st.composite
def cases(draw):
    nodes, shards_per_node = draw(st.integers(1, 30)), draw(st.integers(1, 4))
    samples = draw(st.integers(nodes * shards_per_node, 400))
    labels = np.array(
        draw(st.lists(st.integers(0, 6), min_size=samples, max_size=samples)), np.int64
    )
    alpha = draw(st.sampled_from((1e-300, 1e-3, 0.1, 1.0, 1e6)))
    way = made(
        draw(st.sampled_from(KINDS)),
        alpha=alpha,
        shards_per_node=shards_per_node,
        label_groups=draw(st.integers(1, nodes)),
    )
    return labels, way, nodes, draw(st.integers(0, 2**63 - 1))


@settings(max_examples=50, deadline=None)
@given(cases())
def test_every_sample_belongs_to_one_node_and_every_node_has_samples(case):
    labels, way, nodes, seed = case
    parts = way.parts(labelled(labels), nodes, seed)
    assert len(parts) == nodes
    assert all(part.dtype == np.int64 and len(part) >= 1 for part in parts)
    assert np.array_equal(np.sort(np.concatenate(parts)), np.arange(len(labels)))
    if way.name == "iid":
        sizes = [len(part) for part in parts]
        assert max(sizes) - min(sizes) <= 1


@settings(max_examples=30, deadline=None)
@given(cases())
def test_the_same_arguments_give_the_same_partition(case):
    labels, way, nodes, seed = case
    before = labels.copy()
    for one, other in zip(
        way.parts(labelled(labels), nodes, seed),
        way.parts(labelled(labels), nodes, seed),
        strict=True,
    ):
        assert np.array_equal(one, other)
    assert np.array_equal(labels, before)


@pytest.mark.parametrize("kind", KINDS)
def test_another_seed_gives_another_partition(kind):
    labels = balanced_labels(500)
    one, other = (made(kind).parts(labelled(labels), 10, seed) for seed in (1, 2))
    assert any(not np.array_equal(a, b) for a, b in zip(one, other, strict=True))


@pytest.mark.parametrize("kind", KINDS)
def test_with_as_many_nodes_as_samples_each_node_has_one(kind):
    parts = made(kind, alpha=0.01, shards_per_node=1).parts(labelled(balanced_labels(40)), 40, 3)
    assert [len(part) for part in parts] == [1] * 40


def test_the_smallest_alpha_treats_all_nodes_equally_and_smaller_ones_are_rejected():
    # With 4000 labels, each label is assigned independently.
    labels = np.arange(4000, dtype=np.int64)
    sizes = [
        len(part) for part in made("dirichlet", alpha=LEAST_ALPHA).parts(labelled(labels), 10, 1)
    ]
    assert max(abs(size - 400) for size in sizes) < 5 * math.sqrt(400), sizes
    for alpha in (5e-324, 2e-307, 0.0, 1e7):
        with pytest.raises(
            UsageError, match=r"data\.alpha = .*at least 1e-300 and at most 1000000"
        ):
            made("dirichlet", alpha=alpha)


def test_a_small_alpha_gives_a_skewed_and_a_large_one_an_even_partition():
    labels = balanced_labels(20_000)

    def largest_share(alpha: float) -> float:
        parts = made("dirichlet", alpha=alpha).parts(labelled(labels), 20, 1)
        counts = label_counts(labels, parts, 10)
        return float(np.mean(counts.max(axis=1) / counts.sum(axis=1)))

    skewed, middle, even = largest_share(0.05), largest_share(1.0), largest_share(1e5)
    assert skewed > 0.6 > middle > 0.2 > even, (skewed, middle, even)
    assert even == pytest.approx(0.1, abs=0.01)


def test_two_shards_of_balanced_labels_have_at_most_two_labels_as_published():
    labels = balanced_labels(6000)
    counts = label_counts(labels, made("shards").parts(labelled(labels), 100, 1), 10)
    assert np.all((counts > 0).sum(axis=1) <= 2)
    assert np.all(counts.sum(axis=1) == 60)
    assert len({tuple(row > 0) for row in counts}) > 20, "shards are assigned at random"


def test_groups_of_nodes_have_different_classes():
    labels = balanced_labels(6000)
    counts = label_counts(labels, made("groups").parts(labelled(labels), 20, 1), 10)
    assert np.array_equal(counts > 0, np.kron(np.eye(2), np.ones((10, 5))) > 0)
    assert np.all(counts.sum(axis=1) == 300) and counts[:10, :5].min() > 30, (
        "samples are divided evenly within a group"
    )
    with pytest.raises(UsageError, match=r"data\.label_groups = 5 .*at most run\.nodes \(4\)"):
        made("groups", label_groups=5).parts(labelled(labels), 4, 1)


def test_label_counts_of_a_small_example():
    labels = np.array([0, 1, 1, 2], np.int64)
    counts = label_counts(labels, (np.array([0, 1]), np.array([2, 3]), np.array([], np.int64)), 4)
    assert counts.dtype == np.int64
    assert counts.tolist() == [[1, 1, 0, 0], [0, 1, 1, 0], [0, 0, 0, 0]]


@pytest.mark.parametrize("kind", KINDS)
def test_fewer_samples_than_nodes_names_the_field(kind):
    with pytest.raises(UsageError, match=r"run\.nodes = 11 .*10"):
        made(kind).parts(labelled(balanced_labels(10)), 11, 1)


def test_fewer_samples_than_shards_names_the_field_and_the_limit():
    with pytest.raises(UsageError, match=r"data\.shards_per_node = 4 .*at most 3"):
        made("shards", shards_per_node=4).parts(labelled(balanced_labels(30)), 10, 1)


@pytest.mark.parametrize("kind", ["dirichlet", "shards", "groups"])
@pytest.mark.parametrize(
    ("targets", "classes"),
    [
        (np.linspace(0, 1, 20, dtype=np.float32)[:, None], 0),
        (np.arange(60, dtype=np.int64).reshape(20, 3) % 4, 4),
    ],
)
def test_partitions_by_class_reject_samples_without_one(kind, targets, classes):
    x = np.zeros((20, 1), np.float32)
    data = dataset("drawn", x, targets, x, targets, classes)
    with pytest.raises(
        UsageError,
        match=f"data.partition = '{kind}' is not allowed: this partition needs one class per sample, "
        "which the data set 'drawn' does not have; use 'iid'$",
    ):
        made(kind).parts(data, 4, 1)
    assert sorted(np.concatenate(made("iid").parts(data, 4, 1))) == [*range(20)]


BY_FEATURE = f"partition.factory={ROOT / 'docs' / 'examples' / 'by_feature.py'}:ByFeature"

OWN = """
import numpy as np
from healmpi.datasets.partition import Partition

class Own(Partition):
    def assign(self, data, nodes, rng):
        return {}
"""


@pytest.mark.parametrize(
    ("returned", "reason"),
    [
        ("None", "return a list of arrays, not NoneType"),
        ("[[1]] * (nodes - 1)", "return an array for each of 8 nodes, not 7"),
        ("[[1]] * (nodes - 1) + [[]]", "return at least one index for each node, .* node 7 has"),
        ("[[-1]] * nodes", "return indices from 0 to 89; node 0 has -1 to -1"),
        ("data.nothing", "failed .*nothing"),
        ("[[7, 8]] * nodes", ""),
    ],
)
def test_mistakes_of_a_custom_partition_are_named(tmp_path, returned, reason):
    (tmp_path / "own.py").write_text(OWN.format(returned))
    table = {
        "run": {"nodes": 8},
        "data": {"dataset": "synthetic", "samples": 100},
        "partition": {"factory": f"{tmp_path / 'own.py'}:Own"},
    }
    config = Config.from_table(table).resolve()
    if not reason:
        assert [part.tolist() for part in without_clock(config).parts] == [[7, 8]] * 8
        return
    with pytest.raises(UsageError, match=rf"partition\.factory = .*own\.py:Own' .*{reason}"):
        without_clock(config)


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (["data.partition=even"], r"one of 'iid', .* 'custom'"),
        (["data.partition=custom"], "partition.factory = '' .* when data.partition is 'custom'"),
        (["partition.options.a=1"], "for a custom class; remove them, or set partition.factory"),
        (
            ["partition.factory=healmpi.config.configuration:Config"],
            "derived from healmpi.datasets.partition",
        ),
        ([BY_FEATURE, "data.partition=shards"], "'iid' or 'custom' if partition.factory is set"),
        (
            [BY_FEATURE, "partition.options.feature=0"],
            "partition.options.feature = 0 .* at least 1",
        ),
    ],
)
def test_unknown_partitions_are_rejected(options, reason):
    with pytest.raises(UsageError, match=reason):
        Config.load(None, options).resolve()


def test_a_resolved_configuration_with_a_custom_partition_resolves_to_itself():
    config = Config.load(None, [BY_FEATURE, "partition.options.feature=3"]).resolve()
    assert config.data.partition == "custom" and config.chosen.partition.settings.feature == 3
    assert Config.from_table(tomllib.loads(config.to_toml())).resolve() == config


def test_a_custom_partition_that_needs_owners_gets_a_node_for_each(tmp_path):
    (tmp_path / "own.py").write_text(
        "from healmpi.datasets.partition import Natural\nclass Own(Natural): pass\n"
    )
    options = [f"partition.factory={tmp_path / 'own.py'}:Own", "data.dataset=shakespeare"]
    assert Config.load(None, options).resolve().run.nodes == 100
