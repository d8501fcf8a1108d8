"""What ranks exchange over TCP comes back as it was, and other bytes build nothing unforeseen."""

import contextlib
import json
import pickle
import subprocess
import sys
from collections import Counter, namedtuple
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given, strategies

from healmpi import state
from healmpi.clocks.realtime.incidents import Observations
from healmpi.clocks.timeouts import Needs
from healmpi.config.configuration import Config
from healmpi.datasets.tables.questions import asking
from healmpi.engine.checkpoints.checkpoint import Index
from healmpi.runs.output_path.plan import Plan
from healmpi.settings import Misuse, UsageError
from healmpi.transport.interface import WireFault
from healmpi.transport.plain import LENGTH, pack, unpack

VALUES = [
    (None, True, 2**70, float("inf"), "\ud800", b"\x00", {1: {2}}, frozenset({3})),
    [Counter("aab"), range(1, 9, 2), Path("a/b"), np.dtype("<f4"), np.float32(1.5), np.str_("a")],
    np.arange(6, dtype=np.float32).reshape(2, 3).T,
    np.arange(12)[::5],
    np.array([["a", "bc"]]),
    Needs(1, 2, 3, 4),
    Observations({1: 2}, {}, {1: (3, 4)}, [(5, frozenset({1}))]),
    Plan(Index(1, 1, 1, Config.load(None).to_json(), "id", "1.0", 1, states=("a" * 64,))),
    UsageError("-o", "x", "expected y"),
    asking("what", "ways", "effect", drop=(1,)),
]


@pytest.mark.parametrize("value", VALUES, ids=lambda value: type(value).__name__)
def test_a_value_comes_back_with_its_types(value):
    assert repr(unpack(pack(value))) == repr(value)


def test_an_error_about_a_value_that_cannot_be_sent_keeps_its_message():
    error = UsageError("name", object(), "expected more")
    assert str(unpack(pack(error))) == str(error)


@pytest.mark.parametrize("value", [print, np.array([None]), namedtuple("Needs", "work")(1)])
def test_other_objects_are_not_sent(value):
    with pytest.raises(Misuse, match="ranks exchange only numbers"):
        pack([value])


def framed(tree, rest=b""):
    text = json.dumps(tree).encode()
    return LENGTH.pack(len(text)) + text + rest


@pytest.mark.parametrize(
    "data",
    [
        pickle.dumps([1]),
        framed(["other", "builtins.dict"]),
        framed(["other", "healmpi.job.ranks.Ranks"]),
        framed(["other", "dtype", "|O8"]),
        framed(["array", "|O8", [1], "C", True], bytes(8)),
        framed(["array", "<f8", [2**40], "C", True]),
        framed(1, b"more"),
        LENGTH.pack(10**6) + b"[" * 10**6,
    ],
    ids=range(8),
)
def test_pickles_other_classes_and_false_sizes_are_refused(data):
    with pytest.raises(WireFault):
        unpack(data)


NAMES = [*state.RECORDS, "other", "array", "list", "dict", "tuple", "same", "ndarray", "<f4", "C"]

TREES = strategies.recursive(
    strategies.sampled_from(NAMES) | strategies.integers() | strategies.none(),
    strategies.lists,
)


@given(strategies.sampled_from(VALUES), TREES, strategies.data())
def test_damaged_and_invented_bytes_are_read_or_refused(value, tree, drawn):
    data = bytearray(pack(value))
    for _ in range(drawn.draw(strategies.integers(1, 3))):
        at = drawn.draw(strategies.integers(0, len(data) - 1))
        data[at] = drawn.draw(strategies.integers(0, 255))
    for one in data, framed(tree), framed(["other", tree]), framed(["other", *NAMES[:1], tree]):
        with contextlib.suppress(WireFault):
            found = unpack(one)
            pack(found)  # raises Misuse for all but plain data and records


def test_a_rank_without_files_knows_all_records_that_the_others_send():
    """A record is known once its module is imported."""
    program = """
import sys, healmpi.runs.run_one
from healmpi import state
from healmpi.datasets.local_loading import loaded
from healmpi.datasets.ranks import Peers

def first_exchange(word):
    print(len(state.RECORDS))
    sys.exit()

loaded(Peers(first_exchange), load=None, has_files=False)
"""
    known = subprocess.run([sys.executable, "-c", program], capture_output=True, check=True).stdout
    source = Path(state.__file__).parent.rglob("*.py")
    assert int(known) == sum(path.read_text().count("\n@record\n") for path in source)
