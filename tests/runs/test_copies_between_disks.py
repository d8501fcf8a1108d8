"""A file of a rank with a folder of its own reaches rank 0 whole, in any number of pieces."""

import contextlib
import random
from types import SimpleNamespace

import pytest
from support.datasets.fake_ranks import on_ranks

from healmpi.runs.output_path import disks


@pytest.mark.parametrize("size", [0, 15, 16, 17, 32, 40])
def test_the_copy_on_the_first_rank_has_all_bytes(size, tmp_path, monkeypatch):
    monkeypatch.setattr(disks, "PIECE_BYTES", 16)
    content = random.Random(1).randbytes(size)
    paths = [tmp_path / "copy", tmp_path / "original"]
    paths[1].write_bytes(content)

    def copy(rank, others):
        ranks = SimpleNamespace(
            rank=rank, of_all=others._exchange, fail_together=contextlib.nullcontext
        )
        disks.Disks(keepers=((1, 1),)).send_to_first(ranks, lambda sender: paths[rank])

    on_ranks(2, copy)
    assert paths[0].read_bytes() == content
    assert sorted(tmp_path.iterdir()) == paths
