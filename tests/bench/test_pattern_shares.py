"""A rank that replays a pattern parses only its share of the rows."""

from __future__ import annotations

from collections import Counter

import pytest

from healmpi.bench import pattern
from healmpi.bench.pattern import AVERAGED, Player, Row
from healmpi.settings import UsageError


def ring(nodes: int) -> bytes:
    """Three ticks in which each node sends to the next one, and then a group of three."""
    rows = [
        Row(1, tick, "model", node, (node + 1) % nodes, 40)
        for tick in range(3)
        for node in range(nodes)
    ]
    return b"".join(pattern.lines(nodes, [*rows, Row(2, 5, AVERAGED, -1, -1, 12, 0, (0, 2, 3))]))


@pytest.mark.parametrize("ranks", [8, 64])
def test_a_rank_parses_its_own_rows_and_the_first_of_each_tick(ranks, tmp_path):
    path = tmp_path / "a.csv"
    path.write_bytes(ring(ranks))
    counts, moved = Counter(), Counter()
    for rank in range(ranks):
        rows = [*pattern.read_share(path, rank, ranks)[1]]
        assert len(rows) == 3 * ranks + 1 and sum(row is not None for row in rows) <= 3 * 3 + 1
        player = Player(ranks, rows, rank, ranks)
        assert player.cycles == {0: 1, 1: 1, 2: 1, 5: 2}
        counts, moved = counts + player.counts, moved + player.moved
    assert counts == {"model": 3 * ranks, AVERAGED: 1}
    assert moved == {"model": 3 * ranks * 40, AVERAGED: 2 * 2 * 12}


def test_each_rank_that_finds_a_bad_line_names_the_first_one(tmp_path):
    path = tmp_path / "a.csv"
    text = ring(8).replace(b"1,0,model,5,6,40", b"1,0,model,5,6,41")
    path.write_bytes(text.replace(b"1,2,model,1,2,40", b"1,2,model,1,2,x"))
    for rank in (1, 2, 5, 6):
        with pytest.raises(UsageError, match="line 8: bytes"):
            list(pattern.read_share(path, rank, 8)[1])
