"""The seeds and the last mean of an MpiTransport. Queues stand in for MPI, and threads for ranks."""

import math
import sys
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import numpy as np
import pytest

from healmpi.peer.protocol.environment import LARGE, SMALL
from healmpi.peer.transport import mpi
from healmpi.transport.connection_state import State


@pytest.fixture
def ranks(monkeypatch):
    boxes = []
    ended = set()

    class Mailbox:
        before_finalize = None

        def __init__(self, launched, timeout_s):
            self.rank = len(boxes)
            self.size = launched
            self.arrived = deque()
            self.ended = ended
            boxes.append(self)

        def send(self, target, data, lane):
            boxes[target].arrived.append((self.rank, lane, memoryview(bytes(data))))

        def wait(self, seconds):
            time.sleep(0.001)

        def has_left(self, rank):
            return rank in ended and not self.arrived

        def close(self, timeout_s):
            ended.add(self.rank)
            return True

    monkeypatch.setitem(
        sys.modules, "healmpi.peer.transport.mailbox", SimpleNamespace(Mailbox=Mailbox)
    )
    monkeypatch.setattr(mpi, "PIECE_VALUES", 2)
    return [mpi.MpiTransport(4, 60) for _ in range(4)]


def test_a_rank_founds_a_team_only_if_rank_0_and_its_predecessor_have_left(ranks):
    assert [rank.seeds for rank in ranks] == [[], ["0"], ["0", "1"], ["0", "2"]]
    assert [rank.has_join for rank in ranks] == [False, True, True, True]
    assert [rank.may_found for rank in ranks] == [True, False, False, False]
    ranks[0].close()
    assert [rank.may_found for rank in ranks[1:]] == [True, False, False]


def test_an_address_is_the_number_of_a_rank(ranks):
    assert ranks[2].address == "2"
    assert [*map(ranks[0].id_of, ["0", "3", "4", "-1", "x"])] == [0, 3, None, None, None]


def test_messages_arrive_and_each_change_of_a_rank_in_use_is_reported_once(ranks):
    ranks[0].send("1", b"a", SMALL)
    ranks[0].finish()
    ranks[0].send("1", b"b", LARGE)
    ranks[0].send("2", b"c", SMALL)
    ranks[0].forget("2")
    assert [*iter(ranks[1].receive, None)] == [b"a", b"b"]
    assert [*ranks[0].changes(), *ranks[0].changes()] == [("1", State.UP)]
    ranks[1].close()
    assert [*ranks[0].changes()] == [("1", State.LOST)]


def last_models(ranks, models):
    """Rank 0 leaves early. The others finish and close with these models; None: after an error."""
    ranks[0].close()
    ranks = ranks[1:]
    assert [rank.finish() for rank in ranks] == [False] * 3
    for rank, model in zip(ranks, models, strict=True):
        assert rank.receive() is None
        assert rank.finish()
        if model is not None:
            rank.result = np.frombuffer(np.float32(model).tobytes(), np.float32)
    with ThreadPoolExecutor(3) as pool:
        [*pool.map(mpi.MpiTransport.close, ranks)]
    return [rank.result.tolist() for rank in ranks if rank.result is not None]


@pytest.mark.parametrize(
    ("models", "expected"),
    [
        ([[1, 2, 3], [3, 4, 5], [8, 9, 10]], [[4, 5, 6]] * 3),
        ([[9, 9, math.nan], [1, 2, 3], [3, 4, 5]], [[2, 3, 4]] * 3),
        ([[1, 2, 3], [9, 9, math.inf], [3, 4, 5]], [[2, 3, 4]] * 3),
        ([[1, math.inf], [2, math.inf], [3, math.inf]], [[1, math.inf]] * 3),
        ([[1, 2, 3], None, [3, 4, 5]], [[2, 3, 4]] * 2),
        ([None, [1, 2, 3], [3, 4, 5]], [[1, 2, 3], [3, 4, 5]]),
        ([[1, 2, 3], [9, 9], [3, 4, 5]], [[2, 3, 4], [9, 9], [2, 3, 4]]),
    ],
)
def test_ranks_end_with_the_mean_of_the_finite_models_of_one_size(ranks, caplog, models, expected):
    assert last_models(ranks, models) == expected
    assert caplog.text == ""


def test_a_rank_that_does_not_answer_is_named_and_left_out(ranks, caplog, monkeypatch):
    monkeypatch.setattr(mpi, "CLOSE_TIMEOUT_S", 0.01)
    ranks[2].close()
    ranks[3].close()
    ranks[1].finish()
    assert ranks[0].receive() is None
    ranks[0].result = np.float32([1, 2, 3])
    ranks[0].close()
    assert ranks[0].result.tolist() == [1, 2, 3]
    assert caplog.messages == ["rank 1 does not answer, so the ranks' last models may differ"]
