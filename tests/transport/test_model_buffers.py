"""The buffer of a large model is used again, but only when nobody holds its vector."""

import numpy as np
import pytest
import torch
from support.launch import SUPPORT, mpirun, run_command

from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.averaging import MOST_AT_ONCE, is_finite
from healmpi.machine import allocator, model_buffers

FLOATS = MOST_AT_ONCE + 3


@pytest.fixture(autouse=True)
def _pool():
    model_buffers.reuse(FLOATS)
    yield
    model_buffers.reuse(0)


def filled(value: float) -> np.ndarray:
    vector = model_buffers.empty(FLOATS)
    vector[:] = value
    return vector


def test_a_buffer_begins_with_a_page_and_is_used_again_also_for_a_slice():
    address = filled(7).ctypes.data
    half = model_buffers.empty(FLOATS // 2)
    assert address % 4096 == 0 and half.ctypes.data == address
    assert half.shape == (FLOATS // 2,) and (half == 7).all()


@pytest.mark.parametrize(
    "hold",
    [
        lambda vector: vector,
        lambda vector: vector[1:][::2].reshape(1, -1),
        lambda vector: np.frombuffer(vector.data, np.float32),
        memoryview,
        torch.from_numpy,
    ],
    ids=["itself", "view", "other_array", "memoryview", "tensor"],
)
def test_a_vector_keeps_its_values_while_anything_refers_to_them(hold):
    held = hold(filled(1))
    other = filled(2)
    assert (np.asarray(held) == 1).all()
    del held
    assert model_buffers.empty(FLOATS)[0] == 1 and other[0] == 2


def test_what_was_known_of_a_vector_does_not_pass_to_the_next_one_in_its_buffer():
    ones = np.ones(FLOATS, np.float32)
    address = Mean()([ones, ones]).ctypes.data
    broken = filled(np.nan)
    assert broken.ctypes.data == address and not is_finite(broken)


@pytest.mark.parametrize("floats", [0, FLOATS // 5, FLOATS + 1])
def test_a_vector_of_another_size_has_memory_of_its_own(floats):
    vector = model_buffers.empty(floats)
    assert vector.flags.owndata and vector.shape == (floats,)


def test_a_lent_vector_owns_its_memory_but_a_view_of_it_does_not():
    vector = filled(1)
    assert model_buffers.owns_memory(vector) and not model_buffers.owns_memory(vector[:])


def test_buffers_are_reused_from_the_start_of_a_large_run_until_its_end():
    floats = 2**23
    allocator.keep_large_blocks(4 * floats)
    try:
        assert not model_buffers.empty(floats).flags.owndata
    finally:
        allocator.return_freed_memory()
    assert model_buffers.empty(floats).flags.owndata


@pytest.mark.mpi
@pytest.mark.parametrize(("flavour", "ranks"), [("openmpi", 2), ("mpich", 3)])
def test_ranks_that_reuse_their_buffers_compute_the_bits_of_one_process(flavour, ranks, tmp_path):
    script = SUPPORT / "transport/reused_buffers.py"
    done = run_command([*mpirun(flavour, ranks), "-m", "mpi4py", script], tmp_path)
    assert done.code == 0 and "the same bits" in done.out, done.err
