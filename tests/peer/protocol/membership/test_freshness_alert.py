"""When a peer is told that it can gain little, and what it is told to change."""

import pytest
from support.peer.protocol.peer_network import Network
from support.peer.protocol.scripted_peers import S

from healmpi.peer.options import plan_of
from healmpi.peer.protocol.membership.freshness_alert import FreshnessAlert
from healmpi.peer.shared_state import Freshness, SharedState
from healmpi.peer.status import status_of

FRESH = Freshness(16, 4, "int2", "link")
RARE = Freshness(16.5, 1, "int2", "link")
LATE = Freshness(5, 4.5, "int2", "")


def follow(each_second, options=None, round_s=1, steps_in_s=20, has_learnt=True):
    shared = SharedState()
    alert = FreshnessAlert(plan_of(options or {}, None), shared)
    for second, freshness in enumerate(each_second):
        shared.freshness = freshness
        shared.steps += steps_in_s
        alert.review(second * S, second // round_s, has_learnt)


@pytest.mark.parametrize(
    ("each_second", "circumstances", "warnings"),
    [
        ([FRESH] * 99, {}, 0),
        ([RARE] * 30, {}, 0),
        ([RARE] * 31, {}, 1),
        ([LATE] * 31, {}, 1),
        (([RARE] * 30 + [FRESH]) * 3, {}, 0),
        (([RARE] * 99 + [FRESH]) * 3, {}, 1),
        ([RARE] * 60, {"round_s": 20}, 0),
        ([RARE] * 61, {"round_s": 20}, 1),
        ([RARE] * 99, {"steps_in_s": 0}, 0),
        ([RARE] * 99, {"has_learnt": False}, 0),
        ([Freshness(50, 9, "int2", "options")] * 99, {}, 0),
    ],
)
def test_one_warning_follows_30_seconds_and_3_rounds(caplog, each_second, circumstances, warnings):
    follow(each_second, **circumstances)
    assert caplog.text.count("can gain little") == warnings


def test_a_private_peer_gets_no_warning(caplog):
    pytest.importorskip("opacus")
    follow([RARE] * 99, {"privacy": {"unit": "node", "noise": 1.0}})
    assert "can gain little" not in caplog.text


@pytest.mark.parametrize(
    ("freshness", "rule", "expected"),
    [
        (RARE, {}, ["faster link"]),
        (RARE, {"codec": "int8"}, ["rule.codec", "faster link"]),
        (RARE._replace(limit="processor"), {"codec": "int8"}, ["core free"]),
        (LATE, {}, ["wait=True"]),
    ],
)
def test_the_advice_fits_the_limit(caplog, freshness, rule, expected):
    follow([freshness] * 31, {"rule": rule})
    cures = "rule.codec", "faster link", "core free", "wait=True"
    assert [cure for cure in cures if cure in caplog.text] == expected


def test_a_member_warns_of_its_figures_and_shows_them_to_others(caplog):
    team = Network({"run": {"algorithm": "gossip"}})  # its round leaves the figures alone
    team.add(0)
    team.add(1, [0])
    team.run(3)
    team.members[1].shared.freshness = RARE
    team.run(35)
    assert caplog.text.count("every 16.5 steps, and are 1.0 steps old") == 1
    members = status_of("0", 0, 0, team.members[0].progress.present)["members"]
    keys = "interval_steps", "age_steps", "precision", "limit"
    figures = [[member[key] for key in keys] for member in members]
    assert figures == [[None] * 4, [16.5, 1, "int2", "link"]]
