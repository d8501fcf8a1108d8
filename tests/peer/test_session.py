"""A peer that is alone: its arguments, its files, and what it leaves behind."""

import math
import signal
import threading

import pytest
from support.peer.peers import Team

from healmpi import UsageError


@pytest.fixture
def team(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with Team(tmp_path) as team:
        yield team


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        ({"timeout": -0.5}, "timeout.*expected seconds"),
        ({"linger": 10**6 + 1}, "linger.*from 0 to 1000000$"),
        ({"linger": True}, "linger.*expected seconds"),
        ({"wait": 1}, "wait.*expected True, False or None"),
        ({"wait": True, "options": {"run.algorithm": "gossip"}}, "wait=True` one with a streamed"),
        ({"spent": "file"}, "it needs privacy.unit"),
        ({"log": "same", "checkpoint": "same"}, "another file than `checkpoint`"),
        ({"listen": None}, "unless `healmpi launch`, mpirun or srun"),
        (
            {"listen": None, "through": [1], "options": {"run.algorithm": "gossip"}},
            "streamed round",
        ),
        ({"through": [1], "timeout": 0}, "none has sent its model within 0 s"),
    ],
)
def test_a_refused_peer_says_why_and_frees_its_port_and_its_folder(team, arguments, why):
    with pytest.raises(UsageError, match=why):
        team.add(0, **{"checkpoint": "state"} | arguments)
    assert team.add(0, checkpoint="state").members == (team.addresses[0],)


def test_a_peer_closes_without_a_trace_and_resumes_under_another_address(team, caplog):
    threads = {*threading.enumerate()}
    handler = signal.getsignal(signal.SIGTERM)
    with team.add(0, checkpoint="state[1]/{peer}", log="log.h5", progress=4, linger=0) as peer:
        assert signal.getsignal(signal.SIGTERM) != handler
        team.models[0].counts.data += 3
        peer.step()
        assert (peer.progress, peer.epsilon, peer.has_budget) == (5, math.inf, True)
    assert peer.global_model().counts.unique().tolist() == [3]
    assert {*threading.enumerate()} <= threads
    assert signal.getsignal(signal.SIGTERM) == handler
    assert team.add(1, checkpoint="state[1]/{peer}", log="log.h5").progress == 5
    assert team.models[1].counts.unique().tolist() == [3]
    (warning,) = caplog.messages
    assert "the folder of another address" in warning
