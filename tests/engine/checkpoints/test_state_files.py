"""State files restore all data exactly, reveal any damage, and never execute code."""

import dataclasses
import hashlib
import json
import math
import os
import pickle
import random
import struct
from collections import Counter, OrderedDict, defaultdict, deque
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from healmpi.config.identity import Identity
from healmpi.engine.checkpoints import checkpoint, state_file
from healmpi.engine.checkpoints.checkpoint import Index, Unusable
from healmpi.engine.checkpoints.state_file import Damaged
from healmpi.files import stored_options
from healmpi.messages import MODEL, Message
from healmpi.results.folder import PartsFolder
from healmpi.results.schema import COMMITTED
from healmpi.settings import Misuse
from healmpi.state import NotPlain, Stateful
from healmpi.streams import Picker

# Writing and reading.

ANY_TEXT = st.text(st.characters(exclude_categories=()), max_size=5)
NUMBERS = st.sampled_from(
    [
        np.float32(-0.0),
        np.float64("nan"),
        np.int8(-3),
        np.uint64(2**64 - 1),
        np.bool_(True),
        np.bytes_(b"a\0b"),
    ]
)
TYPES = st.sampled_from(["<f4", ">f8", "<f2", "<c8", "|b1", "|u1", "<i8", ">i2", "|S3"])


@st.composite
def arrays(draw):
    """Arrays of all types, shapes and memory layouts, some of them read-only."""
    kind, shape = np.dtype(draw(TYPES)), tuple(draw(st.lists(st.integers(0, 3), max_size=3)))
    size = math.prod(shape) * kind.itemsize
    plain = np.frombuffer(draw(st.binary(min_size=size, max_size=size)), "|u1").copy()
    array = (
        (plain % 2 if kind.kind == "b" else plain).view(kind).reshape(shape)
        if size
        else np.zeros(shape, kind)
    )
    array = draw(
        st.sampled_from(
            [
                lambda one: one,
                np.asfortranarray,
                lambda one: one.T,
                lambda one: one[::2] if one.ndim else one,
            ]
        )
    )(array)
    array.flags.writeable = draw(st.booleans())
    return array


GENERATORS = st.builds(random.Random, st.integers(0, 9)) | st.builds(Picker, st.integers(0, 9))
HASHABLE = (
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False)
    | ANY_TEXT
    | st.binary(max_size=4)
)
LEAVES = HASHABLE | st.integers(-(2**200), 2**200) | st.floats() | arrays() | NUMBERS | GENERATORS
PLAIN = st.recursive(
    LEAVES,
    lambda inner: st.one_of(
        st.lists(inner, max_size=4), st.lists(inner, max_size=4).map(tuple), st.dictionaries(HASHABLE, inner, max_size=4),
        st.sets(HASHABLE, max_size=4), st.frozensets(HASHABLE, max_size=4),
    ),
    max_leaves=12,
)  # fmt: skip


def assert_equal(one, other) -> None:
    """Check for equal types, bits, order of keys and memory layout."""
    assert type(one) is type(other)
    if isinstance(one, np.ndarray):
        assert (one.dtype.str, one.shape, one.tobytes()) == (
            other.dtype.str,
            other.shape,
            other.tobytes(),
        )
        assert other.flags.writeable == one.flags.writeable
        assert not one.flags.c_contiguous or other.flags.c_contiguous
        assert not one.flags.f_contiguous or other.flags.f_contiguous
    elif isinstance(one, random.Random):
        assert one.getstate() == other.getstate()
    elif isinstance(one, float | np.generic):
        bits = (np.asarray(value).tobytes() for value in (one, other))
        assert next(bits) == next(bits)
    elif isinstance(one, list | tuple):
        assert len(one) == len(other)
        for mine, theirs in zip(one, other, strict=True):
            assert_equal(mine, theirs)
    elif isinstance(one, dict):
        assert_equal(list(one), list(other))
        assert_equal(list(one.values()), list(other.values()))
    else:
        assert one == other


@pytest.fixture(scope="module")
def path(tmp_path_factory) -> Path:
    return tmp_path_factory.mktemp("states") / "state"


@settings(max_examples=200)
@given(PLAIN)
def test_plain_data_are_restored_exactly(path, value):
    assert_equal(value, state_file.read(path, state_file.write(path, value)))


def test_large_numbers_and_strings_are_restored(path):
    value = [
        10**5000,
        "x" * 10**6,
        list(range(10**5)),
        {number: -number for number in range(10**4)},
    ]
    assert_equal(value, state_file.read(path, state_file.write(path, value)))


@pytest.mark.parametrize("bits", ["PCG64", "PCG64DXSM", "MT19937", "Philox", "SFC64"])
def test_random_generators_continue_where_they_stopped(bits, path):
    value = [random.Random(3), np.random.Generator(getattr(np.random, bits)(5))]
    for one in value:
        one.random()
    value[0].gauss(0, 1)  # computes two numbers and keeps one of them
    value[1].integers(2**31, dtype=np.uint32)
    found = state_file.read(path, state_file.write(path, value))
    assert [found[0].gauss(0, 1), *found[1].random(9)] == [
        value[0].gauss(0, 1),
        *value[1].random(9),
    ]


def test_shared_objects_are_written_once_and_restored_as_shared(path):
    model, rng, views = np.zeros(100_000, np.float32), random.Random(1), [1, 2]
    views.append(views)
    nodes = {
        node: {
            "model": model,
            "rng": rng,
            "views": views,
            "sent": Message(MODEL, 1, 2, 3, 4, model),
        }
        for node in range(50)
    }
    found = state_file.read(path, state_file.write(path, nodes))
    assert path.stat().st_size < model.nbytes + 20_000
    for name in ("model", "rng", "views"):
        assert len({id(node[name]) for node in found.values()}) == 1
    assert found[7]["sent"].payload is found[0]["model"] and found[7]["sent"].kind is MODEL
    assert found[0]["views"][2] is found[0]["views"]


def copied(path: Path, value: Any, mapped: bool = False) -> Any:
    return state_file.read(path, state_file.write(path, value), mapped)


def test_the_usual_containers_keep_their_type_limit_order_and_identity(path):
    last, ordered = deque([[1], [2]], maxlen=2), OrderedDict(a=1, b=2)
    ordered.move_to_end("a")
    value = [last, defaultdict(list, a=last[0]), ordered, Counter("aab"), range(1, 9, 2), 2j, last]
    found = copied(path, value)
    assert found == value and [*map(type, found)] == [*map(type, value)]
    assert found[0] is found[-1] and found[0].maxlen == 2
    assert found[1]["a"] is found[0][0] and found[1]["new"] == []


def test_tensors_keep_their_type_and_share_memory_with_their_views_and_arrays(path):
    import torch

    whole = torch.arange(6.0)
    halves = torch.tensor([1.5, -3], dtype=torch.bfloat16)
    found = copied(path, [whole, whole.view(2, 3)[:, 1], whole.numpy(), halves, torch.tensor(7)])
    found[1] *= -1
    assert found[0].tolist() == found[2].tolist() == [0, -1, 2, 3, -4, 5]
    assert found[3].dtype == torch.bfloat16 and found[3].tolist() == [1.5, -3]
    assert found[4].dtype == torch.int64 and found[4].shape == ()
    for other in whole.clone().requires_grad_(), whole.to_sparse(), torch.nn.Parameter(whole):
        with pytest.raises(NotPlain, match="is of type torch"):
            state_file.write(path, [other])


def test_the_generators_of_torch_and_old_numpy_continue_where_they_stopped(path):
    import torch

    def draw(of_torch, of_numpy):
        return torch.randn(3, generator=of_torch).tolist(), of_numpy.normal(size=3).tolist()

    value = torch.Generator().manual_seed(3), np.random.RandomState(4)
    draw(*value)
    found = copied(path, value)
    assert draw(*found) == draw(*value)


VIEWS = {
    "whole": lambda base: base,
    "head": lambda base: base[:5],
    "tail": lambda base: base[7:],
    "backwards": lambda base: base[::-2],
    "column": lambda base: base.reshape(3, 4)[:, 1],
    "transposed": lambda base: base.reshape(2, 3, 2).transpose(1, 0, 2),
    "odd bytes": lambda base: base.view(np.uint8)[3:18],
    "repeated": lambda base: np.broadcast_to(base[2:4], (3, 2)),
    "empty": lambda base: base[3:3],
}


@settings(max_examples=200)
@given(st.lists(st.tuples(st.integers(0, 1), st.sampled_from(list(VIEWS)))), st.booleans())
def test_a_change_of_a_restored_view_reaches_what_it_reached_before(path, drawn, mapped):
    bases = np.arange(12), np.arange(12, 24)
    views = [VIEWS[name](bases[base]) for base, name in drawn]
    found, _ = copied(path, copied(path, [views, random.Random(1)], mapped))
    assert all(view.flags.aligned for view in found)
    for number, pair in enumerate(zip(views, found, strict=True)):
        assert_equal(*pair)
        for view in pair if pair[0].flags.writeable else ():
            view += number % 100 + 1
        assert [view.tolist() for view in found] == [view.tolist() for view in views]


@pytest.mark.parametrize(
    ("offset", "shape", "strides"),
    [(4, [2], [4]), (-4, [1], [4]), (0, [2], [-4]), (0, [5], [2**62]), (0, [0], [4])],
)
def test_a_view_outside_its_block_is_refused(path, offset, shape, strides):
    forged(path, ["view", 0, 8, 0, "<f4", [2], [4], True], bytes(8))
    assert state_file.read(path).tolist() == [0, 0]
    forged(path, ["view", 0, 8, offset, "<f4", shape, strides, True], bytes(8))
    with pytest.raises(Damaged, match="a saved view"):
        state_file.read(path)


def test_equal_states_give_equal_bytes_even_with_sets(path):
    digests = {
        state_file.write(path, {"live": set(order)})
        for order in ([800, 1, 16, 8], [8, 16, 800, 1], [1, 8, 16, 800])
    }
    assert len(digests) == 1


# Data that cannot be written.


class Odd:
    pass


@pytest.mark.parametrize(
    ("value", "words"),
    [
        (lambda: 1, "deep.0 is of type function"),
        (Odd(), "deep.0 is of type test_state_files.Odd"),
        (np.array([None]), "deep.0 is an array of object"),
        (np.array(["text"]), "deep.0 is an array of <U4"),
        (deque([Odd()]), "deep.0.0 is of type test_state_files.Odd"),
        (defaultdict(lambda: 1), "deep.0 is of type collections.defaultdict"),
        (random.SystemRandom(), "deep.0 is of type random.SystemRandom"),
        ({"x": [1, ("y", Odd)]}, "deep.0.x.1.1 is of type type"),
        (type("Pair", (tuple,), {})(), "is of type test_state_files.Pair"),
        (iter([]), "is of type list_iterator"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_data_that_cannot_be_written_are_named_with_their_path(value, words, path):
    with pytest.raises(NotPlain) as refusal:
        state_file.write(path, {"deep": [value]})
    assert words in str(refusal.value)


# Damage.


def small(path: Path) -> str:
    """Write a state of less than 1 kB and return its digest."""
    value = {
        "cycle": 3,
        "nodes": {0: {"model": np.arange(5, dtype=np.float32)}},
        "live": {1, 2},
        "rng": np.random.default_rng(1),
    }
    return state_file.write(path, value)


@pytest.mark.parametrize("known", [True, False], ids=["digest known", "digest unknown"])
def test_a_change_of_any_byte_is_noticed(known, path):
    digest, content = small(path), path.read_bytes()
    assert len(content) < 1000
    for place in range(len(content)):
        for bit in (1, 128):
            path.write_bytes(content[:place] + bytes([content[place] ^ bit]) + content[place + 1 :])
            with pytest.raises(Damaged):
                state_file.read(path, digest if known else None)


def test_truncated_extended_and_reordered_files_are_rejected(path):
    digest, content = small(path), path.read_bytes()
    wrong = [content[:length] for length in range(len(content))]
    wrong += [
        content + b"\0",
        content + content,
        content[:100] + b"\0" + content[100:],
        content[64:] + content[:64],
        bytes(len(content)),
    ]
    for one in wrong:
        path.write_bytes(one)
        with pytest.raises(Damaged):
            state_file.read(path, digest)


def forged(path: Path, tree: object, data: bytes = b"") -> None:
    """Write any content with a valid digest."""
    text = tree if isinstance(tree, bytes) else json.dumps(tree).encode()
    content = state_file.HEAD.pack(state_file.MAGIC, len(text), len(data)) + text + data
    path.write_bytes(content + hashlib.sha256(content).digest())


@pytest.mark.parametrize(
    "tree",
    [
        ["array", "<f4", [2**40], "C", True], ["array", "<f4", [2**62, 4], "C", True], ["array", "|S999999999", [], "C", True],
        ["array", "<f4", [-1], "C", True], ["array", "|O", [1], "C", True], ["array", "<f4", [True], "C", True],
        ["array", "<f4", [0, 2**62], "C", True], ["array", "<f4", [0] * 100, "C", True], ["array", "<f4", "1", "C", True],
        ["same", 0], ["same", -1], ["same", "x"], ["os.system", "true"], [], [[]], ["dict", 1], ["dict", ["list"], 1],
        ["set", ["list"]], ["number", "<f4", "00"], ["number", "O", "00"], ["int", "x"], ["float", "00"], ["bytes", "0"],
        ["kind", "no_such_kind"], ["message", "model"], ["random", 3, None], ["random", 9, None], ["generator", "PCG64", 3],
        ["generator", "Generator", ["dict"]], {"a": 1}, b"{", b"\xff", b"[" * 100_000, b"1" * 5000,
    ],
    ids=str,
)  # fmt: skip
def test_a_forged_state_allocates_no_memory_and_creates_no_objects(tree, path):
    forged(path, tree)
    with pytest.raises(Damaged):
        state_file.read(path)


# Checkpoints.


def held(rank: int, cycle: int, **more: Any) -> dict[str, Any]:
    """Return what a rank saves."""
    return {
        "cycle": cycle,
        "host": {"rank": rank},
        "rows": dict.fromkeys(COMMITTED, cycle),
        "wall_s": 1.5,
        "saving_s": 0.0,
    } | more


CONFIG = '{"run":{"cycles":9}}'


def saved(out: Path, step: int, ranks: int = 2) -> Index:
    """Save a checkpoint of this many ranks after this many cycles."""
    PartsFolder(out).path.mkdir(exist_ok=True)
    states = [
        checkpoint.write_state(PartsFolder(out), step, rank, held(rank, step))
        for rank in range(ranks)
    ]
    index = Index(
        step,
        step,
        ranks,
        CONFIG,
        "f" * 16,
        "0.1",
        1,
        sources={"rule_sha256": "é"},
        states=tuple(states),
    )
    checkpoint.commit(PartsFolder(out), index)
    return index


def test_a_checkpoint_is_found_and_replaces_the_previous_one(tmp_path):
    out = tmp_path / "x.h5"
    assert checkpoint.find(PartsFolder(out)) is None
    saved(out, 3)
    index = saved(out, 5)
    assert checkpoint.find(PartsFolder(out)) == index and checkpoint.read_state(
        PartsFolder(out), index, 1
    ) == held(1, 5)
    assert [state[:2] for state in PartsFolder(out).states()] == [(5, 0), (5, 1)]


def test_a_change_of_any_byte_of_an_index_is_noticed(tmp_path):
    saved(tmp_path / "x.h5", 4)
    path = PartsFolder(tmp_path / "x.h5").index
    content = path.read_bytes()
    wrong = [
        content[:place] + bytes([content[place] ^ bit]) + content[place + 1 :]
        for place in range(len(content))
        for bit in (1, 4, 128)
    ]
    for one in [
        *wrong,
        *(content[:length] for length in range(len(content))),
        content + b" ",
        b" " + content,
    ]:
        path.write_bytes(one)
        with pytest.raises(
            Unusable,
            match=r"cannot resume from .*checkpoint.json: it is .*; --force starts again",
        ):
            checkpoint.find(PartsFolder(tmp_path / "x.h5"))


@pytest.mark.parametrize(
    "change",
    [
        {"step": 0}, {"cycle": 9}, {"ranks": 0}, {"ranks": 3}, {"step": 4.0}, {"step": True}, {"run_id": None}, {"sources": []},
        {"sources": {"a": 1}}, {"states": ["x", "y"]}, {"states": "xy"}, {"more": 1}, {"step": "4"}, {"version": 10},
        {"config": "[]"}, {"config": "{"}, {"computation": "1"},
    ],
    ids=str,
)  # fmt: skip
def test_an_impossible_index_with_a_valid_digest_is_rejected(change, tmp_path):
    index = saved(tmp_path / "x.h5", 4)
    path = PartsFolder(tmp_path / "x.h5").index
    table = {name: getattr(index, name) for name in Index.__dataclass_fields__} | change
    digest = hashlib.sha256(json.dumps(table).encode()).hexdigest()
    path.write_text(json.dumps(table | {"sha256": digest}, indent=1))
    with pytest.raises(Unusable):
        checkpoint.find(PartsFolder(tmp_path / "x.h5"))


@pytest.mark.parametrize(
    ("here", "why"),
    [
        ({}, None),
        (
            {
                "config": {
                    "run": {"cycles": 12},
                    "limits": {"step_timeout_s": 5.0},
                    "results": {"views_every": 0},
                }
            },
            None,
        ),
        ({"config": {"run": {"cycles": 4}}}, "run.cycles is 4, but 4 cycles are already complete"),
        ({"config": {"run": {"cycles": 9, "seed": 7}}}, "run.seed was 1 but is now 7"),
        (
            {"sources": {"rule_sha256": "other", "rule_file": "/a/rule.py"}},
            "the file of your rule, /a/rule.py, has changed since the run started (if it still "
            "computes the same, say so with --edited /a/rule.py)",
        ),
        ({"sources": {"samples_sha256": "not known there"}}, None),
    ],
    ids=str,
)
def test_the_difference_between_a_run_and_its_checkpoint_is_named(here, why, tmp_path):
    out = tmp_path / "x.h5"
    index = saved(out, 4)
    mine = Identity(
        stored_options.read(here.get("config", json.loads(CONFIG))), here.get("sources", {})
    )
    if why is None:
        checkpoint.check(index, PartsFolder(out), mine)
        return
    with pytest.raises(Unusable) as refusal:
        checkpoint.check(index, PartsFolder(out), mine)
    assert (
        str(refusal.value)
        == f"cannot resume from {PartsFolder(out).path}: {why}; --force starts again"
    )


def test_a_checkpoint_of_an_earlier_version_is_rejected_as_such(tmp_path):
    folder = PartsFolder(tmp_path / "x.h5")
    folder.path.mkdir()
    folder.index.write_text(
        '{"step": 1, "cycle": 1, "ranks": 1, "config_hash": "c", "run_id": "r", "healmpi": "0.1", "version": 2}'
    )
    with pytest.raises(
        Unusable,
        match=r"of an earlier version of healmpi: its format is 2, and this version reads 3 to 9; --force starts again",
    ):
        checkpoint.find(PartsFolder(tmp_path / "x.h5"))


def test_states_of_other_ranks_other_cycles_and_other_runs_are_not_mixed(tmp_path):
    out, other = tmp_path / "x.h5", tmp_path / "y.h5"
    saved(other, 5)
    folder, foreign = PartsFolder(out), PartsFolder(other)
    saved(out, 4)
    earlier = folder.state(4, 0).read_bytes()
    index = saved(out, 5)
    checkpoint.write_state(PartsFolder(other), 5, 0, held(0, 5, wall_s=2.0))
    mine = folder.state(5, 0).read_bytes()
    for content in (folder.state(5, 1).read_bytes(), earlier, foreign.state(5, 0).read_bytes()):
        folder.state(5, 0).write_bytes(content)
        with pytest.raises(
            Unusable,
            match=r"cannot resume from .*state-5-rank-00000: .*does not match its digest in checkpoint.json",
        ):
            checkpoint.read_state(PartsFolder(out), index, 0)
    folder.state(5, 0).unlink()
    with pytest.raises(
        Unusable, match=r"state-5-rank-00000: it cannot be read \(No such file or directory"
    ):
        checkpoint.read_state(PartsFolder(out), index, 0)
    folder.state(5, 0).write_bytes(mine)
    assert checkpoint.read_state(PartsFolder(out), index, 0)["cycle"] == 5


@pytest.mark.parametrize(
    "change",
    [
        {"cycle": 3}, {"cycle": "4"}, {"host": []}, {"rows": {}}, {"rows": dict.fromkeys(COMMITTED, -1)}, {"rows": "x"},
        {"wall_s": math.inf}, {"wall_s": "x"}, {"saving_s": -1.0}, {"more": 1},
    ],
    ids=str,
)  # fmt: skip
def test_an_impossible_state_with_a_valid_digest_is_rejected(change, tmp_path):
    out = tmp_path / "x.h5"
    index = saved(out, 4, 1)
    for one in (held(0, 4) | change, [], "x"):
        digest = checkpoint.write_state(PartsFolder(out), 4, 0, one)
        with pytest.raises(
            Unusable, match=r"cannot resume from .*state-4-rank-00000: it is damaged \("
        ):
            checkpoint.read_state(PartsFolder(out), dataclasses.replace(index, states=(digest,)), 0)


@pytest.mark.parametrize("kind", ["fifo", "folder", "link"])
@pytest.mark.parametrize("name", ["checkpoint.json", "state-4-rank-00000"])
def test_pipes_and_folders_in_place_of_a_file_are_rejected_immediately(name, kind, tmp_path):
    out = tmp_path / "x.h5"
    index, path = saved(out, 4, 1), PartsFolder(out).path / name
    aside = path.rename(tmp_path / "aside")
    {"fifo": lambda: os.mkfifo(path), "folder": path.mkdir, "link": lambda: path.symlink_to(aside)}[
        kind
    ]()
    with pytest.raises(
        Unusable, match=rf"cannot resume from .*{name}: it (is damaged|cannot be read) \("
    ):
        checkpoint.find(PartsFolder(out)) if name == "checkpoint.json" else checkpoint.read_state(
            PartsFolder(out), index, 0
        )


def test_links_in_place_of_temporary_files_are_not_followed(tmp_path):
    out, precious = tmp_path / "x.h5", tmp_path / "precious"
    precious.write_text("dear")
    folder = PartsFolder(out)
    folder.path.mkdir()
    for name in ("checkpoint.json.new", "state-4-rank-00000.new"):
        (folder.path / name).symlink_to(precious)
    index = saved(out, 4, 1)
    assert (
        precious.read_text() == "dear"
        and checkpoint.find(PartsFolder(out)) == index
        and checkpoint.read_state(PartsFolder(out), index, 0) == held(0, 4)
    )


class Runs:
    """Its pickle executes code when it is read."""

    def __init__(self, trace: Path):
        self._trace = trace

    def __reduce__(self):
        return Path.touch, (self._trace,)


def test_a_pickle_in_place_of_a_state_is_not_executed(tmp_path):
    out, trace = tmp_path / "x.h5", tmp_path / "trace"
    index = saved(out, 4)
    content = pickle.dumps(Runs(trace))
    for one in (
        content,
        state_file.MAGIC + content,
        struct.pack("<16sQQ", state_file.MAGIC, len(content), 0) + content,
    ):
        for tail in (b"", hashlib.sha256(one).digest()):
            PartsFolder(out).state(4, 0).write_bytes(one + tail)
            for digest in (index.states[0], hashlib.sha256(one).hexdigest()):
                with pytest.raises(Damaged):
                    state_file.read(PartsFolder(out).state(4, 0), digest)
    assert not trace.exists()
    pickle.loads(content)
    assert trace.exists(), "unpickling would execute the code"


# Classes with a state.


class Inner(Stateful):
    def __init__(self):
        self.count = 0


class Base(Stateful):
    __slots__ = ("__dict__", "__hidden", "rng")
    unsaved = frozenset(("open",))

    def __init__(self):
        self.__hidden, self.rng, self.inner, self.state_of_mind, self.open, self.gone = (
            1,
            random.Random(1),
            Inner(),
            "calm",
            {},
            1,
        )

    def work(self):
        self.__hidden, self.state, self.later, self.open, self.inner.count = (
            2,
            "busy",
            (1, 2),
            lambda: 1,
            7,
        )
        del self.gone
        return self.rng.random()

    def seen(self):
        return (
            self.__hidden,
            self.state,
            self.later,
            self.inner.count,
            self.rng.random(),
            hasattr(self, "gone"),
        )


class Derived(Base):
    unsaved = frozenset(("late",))


def test_all_attributes_are_saved_except_those_declared_as_fleeting(path):
    one, other = Derived(), Derived()
    one.work()
    one.late = Odd()
    Stateful.restore(other, state_file.read(path, state_file.write(path, Stateful.state(one))))
    assert other.seen() == one.seen() and other.open == {} and not hasattr(other, "late")


def test_a_state_must_match_the_class_and_its_initial_attributes():
    with pytest.raises(Misuse, match="cannot restore a state saved by Inner into a Base"):
        Stateful.restore(Base(), Inner().state())
    one = Inner()
    one.more = Inner()
    with pytest.raises(
        Misuse,
        match=r"Inner\.more has a saved state, but a newly created Inner has no such attribute; create it in __init__",
    ):
        Inner().restore(one.state())


def test_an_attribute_that_cannot_be_saved_is_named_with_its_class(tmp_path):
    one = Inner()
    one.count = [lambda: 1]
    (tmp_path / "x.h5.parts").mkdir()
    with pytest.raises(
        Misuse,
        match=r"the state of nodes cannot be saved: Inner\.count\.0 is of type function; .*define state\(\) and restore\(\)",
    ):
        checkpoint.write_state(PartsFolder(tmp_path / "x.h5"), 1, 0, {"nodes": {3: one.state()}})
    deep: list = []
    for _ in range(100_000):
        deep = [deep]
    with pytest.raises(Misuse, match="nested too deeply"):
        checkpoint.write_state(PartsFolder(tmp_path / "x.h5"), 1, 0, {"nodes": deep})
