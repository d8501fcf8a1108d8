"""Schemas, layouts, origins and histories: the plain data by which members compare their models."""

import json

import numpy as np
import pytest
from support.peer.protocol.scripted_peers import S

from healmpi.peer.protocol.layout import Layout
from healmpi.peer.protocol.messages import Header
from healmpi.peer.protocol.model_info import frozen_differences
from healmpi.peer.protocol.origin import are_alike, origin_of
from healmpi.peer.protocol.schema import Schema
from healmpi.peer.protocol.training_history import (
    NEW,
    SAVED,
    SAVED_WITH_OTHER_KEY,
    Training,
    are_unrelated,
    history_in,
)

SCHEMA = Schema(
    {"the shape of w": "[2, 3]", "a": "b"}, {}, {"w": [2, 3], "m": [4]}, {"v": "w"}, 4, 8, 2
)


def test_a_schema_places_its_tensors_one_after_another():
    layout = Schema.from_json(SCHEMA.as_json()).layout()
    assert layout.parameters == {"w": (0, 6, (2, 3)), "m": (6, 10, (4,))}
    assert layout.fragments == ((0, 5), (5, 10))
    assert [layout.trained_in(0), layout.trained_in(1)] == [5, 1]
    assert SCHEMA.of_model == {"the shape of w": "[2, 3]"}
    assert SCHEMA.longest_carried == 8 + 2**28


@pytest.mark.parametrize(
    ("field", "allowed", "refused"),
    [
        ("buffers", 10, 11),
        ("buffers", 0, -1),
        ("fragments", 10, 11),
        ("fragments", 1, 0),
        ("most_carried", 2**48, 2**48 + 1),
        ("tied", {"x": "m"}, {"x": "y"}),
        ("shapes", {"w": [9] + [1] * 63}, {"w": [9] + [1] * 64}),
        ("shapes", {"w": [2**48]}, {"w": [2**48, 2]}),
        ("options", {"rule": {}}, {"rule": 1}),
        ("description", {}, {"a": 1}),
    ],
)
def test_a_schema_is_read_only_within_its_limits(field, allowed, refused):
    assert (
        getattr(Schema.from_json(SCHEMA._replace(**{field: allowed}).as_json()), field) == allowed
    )
    with pytest.raises(ValueError, match="not allowed"):
        Schema.from_json(SCHEMA._replace(**{field: refused}).as_json())


@pytest.mark.parametrize(
    ("size", "count", "window"),
    [
        (2**15 - 1, 1, 1),
        (2**15, 2, 2),
        (2**19, 32, 32),
        (2**23, 32, 16),
        (2**27, 32, 6),
        (2**27 + 1, 33, 7),
    ],
)
def test_a_larger_model_has_more_fragments_and_fewer_of_them_under_way(size, count, window):
    layout = Layout.of(size, 0, {})
    assert (len(layout.fragments), layout.window) == (count, window)


def test_a_saved_vector_is_cut_for_the_present_layout():
    parts = Layout.of(7, 0, {}, 3).cut_anew([np.arange(3), np.arange(3, 7)])
    assert [part.tolist() for part in parts] == [[0, 1], [2, 3], [4, 5, 6]]


def test_an_origin_has_the_root_mean_square_and_leeway_of_each_large_tensor():
    places = {"small": (0, 31, ()), "signs": (31, 131, ()), "constant": (230, 262, ())}
    vector = np.array([9] * 31 + [2, -2] * 50 + [0] * 99 + [3] * 32, np.float32)
    # 2 * (7 / sqrt(100) + 0.01), and 3 * 0.01
    assert origin_of(Layout.of(262, 0, places, 2), np.split(vector, 2)) == "2 1.42 3 0.03"


@pytest.mark.parametrize(
    ("other", "alike"), [("7 3 1 0", True), ("7.1 3 1 0", False), ("5 1 0.9 0", False), ("", True)]
)
def test_origins_are_alike_within_their_mean_leeway(other, alike):
    assert are_alike("5 1 1 0", other) == alike


def test_frozen_values_differ_only_where_both_have_a_digest():
    assert frozen_differences({"a": "1", "b": "2"}, {"a": "1", "c": "3"}) == ""
    assert frozen_differences({"a": "1"}, {"a": "2"}).startswith("a is 1 here and 2 there; frozen")


def test_a_state_contains_those_that_it_has_grown_from():
    first = Training(1).advanced(7, 10)
    later = first.advanced(8, 20).advanced(7, 30)
    assert later.history == ((8, 20), (7, 30))
    assert later.advanced(9, 30) == later
    assert later.contains(first) and later.contains(later)
    assert not first.contains(later)
    assert not later.contains(first.advanced(9, 11))


def test_a_history_keeps_its_last_64_branches():
    training = Training()
    for branch in range(1, 70):
        training = training.advanced(branch, branch)
    pairs = json.loads(json.dumps(training.history))
    assert history_in(pairs) == tuple((branch, branch) for branch in range(6, 70))
    for wrong in ([*pairs, [1, 1]], [[1]], [[1, -1]], [[1, 0.5]], [[1, 2**60]], {}):
        with pytest.raises(ValueError, match="not allowed"):
            history_in(wrong)


@pytest.mark.parametrize(
    ("fields", "unrelated"),
    [
        ({}, True),
        ({"training": 1}, False),
        ({"training": 0}, False),
        ({"team": 1}, False),
        ({"progress": 0}, False),
        ({"source": NEW, "age": 600 * S - 1}, False),
        ({"source": NEW, "age": 600 * S}, True),
        ({"source": SAVED_WITH_OTHER_KEY}, True),
    ],
)
def test_a_saved_training_is_kept_apart_from_any_other_but_a_young_one(fields, unrelated):
    ours = Header("a", "hash", team=1, progress=5, training=1, source=SAVED)
    theirs = ours._replace(team=2, training=2)._replace(**fields)
    assert are_unrelated(theirs, ours) == are_unrelated(ours, theirs) == unrelated
