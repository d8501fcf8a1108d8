"""The access log counts every event, and writes few lines."""

import pytest
from support.peer.protocol.scripted_peers import S

from healmpi.peer.member_thread import real_environment
from healmpi.peer.protocol.membership import access_log
from healmpi.peer.simulation.network import SimulatedLink, SimulatedNetwork
from healmpi.transport.identity import Access, AccessEvent


@pytest.fixture
def log():
    return access_log.AccessLog(real_environment(SimulatedLink(SimulatedNetwork(), 0)))


def refusal(who):
    return AccessEvent(Access.REFUSED, who, f"{who} is refused")


def test_a_flood_gets_a_line_a_minute_and_hides_no_other_member(log, caplog):
    for second in range(100):
        log.record(refusal(f"ben@{second}"), second * S)
        if second == 30:
            log.record(refusal("cleo@0"), second * S)
    log.review(119 * S)
    assert caplog.messages == [
        "ben@0 is refused",
        "cleo@0 is refused",
        "60 times: ben@60 is refused",
    ]
    log.review(120 * S)
    assert caplog.messages[3:] == ["39 times: ben@99 is refused"]
    assert access_log.parse(log.as_json()) == [
        ("refused", "cleo", "cleo@0 is refused", 1, 90_000),
        ("refused", "ben", "ben@99 is refused", 100, 21_000),
    ]


def test_what_was_held_back_is_written_at_the_end(log, caplog):
    for _ in range(3):
        log.record(refusal("ben@0"), 0)
    log.review(0, is_last=True)
    assert caplog.messages == ["ben@0 is refused", "2 times: ben@0 is refused"]


def test_many_members_and_long_texts_with_control_characters_still_give_a_status(log):
    for number in range(2000):
        log.record(AccessEvent(Access.DOWNLOAD, str(number), "\x1b[2J\n" * 1000), 0)
    shown = access_log.parse(log.as_json())
    assert (len(shown), shown[-1].who, log.totals[Access.DOWNLOAD]) == (100, "1999", 2000)
    assert shown[0].text == "?[2J?" * 120
