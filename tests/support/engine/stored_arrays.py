"""The arrays in a run's checkpoint, and those that its nodes and optimizers hold once it is loaded.

Both are given by their place, such as "nodes/3/rule/model" or "optimizers/3/exp_avg".
"""

from collections import defaultdict
from types import SimpleNamespace
from unittest import mock

import numpy as np
import pytest
from support.runs.simulate import until

from healmpi.engine.checkpoints import checkpoint
from healmpi.results.folder import PartsFolder
from healmpi.runs import run_one

GROUPING = {"own", "parts", "_as_client", "_as_hub", "_variant"}
"""Keys that are left out of a place, since formats differ in them."""

RENAMED = {"_came": "_received"}


def _float_arrays(value, place):
    if isinstance(value, np.ndarray) and value.dtype.kind == "f":
        yield place, value.copy()
    elif isinstance(value, list | tuple):
        for item in value:
            yield from _float_arrays(item, place)
    elif isinstance(value, dict):
        for key in sorted(value, key=str):
            is_name = isinstance(key, str) and key not in GROUPING
            inner = f"{place}/{RENAMED.get(key, key)}" if is_name else place
            yield from _float_arrays(value[key], inner)


def _arrays_of(host):
    owners = {
        "nodes": host["population"]["nodes"],
        "codecs": host["population"].get("codec") or {},
        "optimizers": host["learner"]["nodes"],
    }
    arrays = defaultdict(list)
    for owner, by_node in owners.items():
        for node, state in by_node.items():
            for place, array in _float_arrays(state, f"{owner}/{node}"):
                arrays[place].append(array)
    return dict(arrays)


def stored_arrays(out):
    """Those in the files of all ranks, without any migration."""
    parts = PartsFolder(out)
    index = checkpoint.find(parts)
    stored = {}
    for rank in range(index.ranks):
        of_rank = _arrays_of(checkpoint.read_state(parts, index, rank)["host"])
        content = parts.state(index.step, rank).read_bytes()
        assert all(array.tobytes() in content for arrays in of_rank.values() for array in arrays)
        stored |= of_rank
    return stored


def loaded_arrays(overrides, out):
    """Resume a run in one process, and end it before its first event."""
    loaded = {}
    restore = run_one._restore

    def restore_and_end(ranks, transport, host, saved, folder):
        def resume(cycle, state):
            host.resume(cycle, state)
            loaded.update(_arrays_of(host.state()))
            raise RuntimeError("it is loaded")

        restore(ranks, transport, SimpleNamespace(resume=resume), saved, folder)

    with (
        mock.patch.object(run_one, "_restore", restore_and_end),
        pytest.raises(run_one.NotResumed, match="it is loaded"),
    ):
        until(overrides, out, None)
    return loaded
