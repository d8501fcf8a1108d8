"""The dictionary and the table of a team's status, and how `healmpi status` asks for them."""

import contextlib

import pytest
from support.peer.peers import DEADLINE_S, Team, free_address

from healmpi.peer.protocol.membership.progress_table import (
    HAS_FINISHED,
    HAS_FOLDER,
    HAS_NO_DATA,
    IS_HUB,
    LEADS,
    AgedRow,
    Row,
)
from healmpi.peer.status import Inquiry, status_of

CLIENT = Row(
    "n1~1a2520b3",
    incarnation=1,
    lived_ms=9000,
    flags=HAS_FOLDER,
    steps=1950,
    speed=4900,
    progress=2000,
    averaged_ms=8000,
    bytes_sent=8_000_000,
    bytes_received=1_234_500_000,
    saved_progress=1800,
    since_save_ms=10_600,
    interval=250,
    age=0,
    step_factor=173,
    codec="int2",
    limit="link",
)


def test_the_times_of_a_member_include_the_age_of_its_row():
    status = status_of("a:7460", 2001, 7, [AgedRow(CLIENT, age_ms=400)])
    assert str(status).startswith("a:7460 knows 1 member: ")
    (member,) = status.pop("members")
    assert status.pop("access_log") == []
    assert status == {
        "address": "a:7460",
        "stage": 0,
        "has_ended": False,
        "global_step": 0,
        "progress": 2001,
        "round": 7,
        "steps_per_s": 4.9,
        "loss": None,
    }
    assert member == {
        "address": "n1~1a2520b3",
        "loss": None,
        "name": None,
        "role": "train",
        "key_issued_us": None,
        "key_expires_us": None,
        "is_hub": False,
        "is_leader": False,
        "is_reachable": False,
        "has_data": True,
        "has_finished": False,
        "steps": 1950,
        "steps_per_s": 4.9,
        "progress": 2000,
        "since_average_s": 1.4,
        "interval_steps": 2.5,
        "age_steps": 0,
        "precision": "int2",
        "limit": "link",
        "step_factor": 1.73,
        "lacks_kernel": False,
        "has_checkpoint": True,
        "saved_progress": 1800,
        "since_save_s": 11,
        "error": None,
        "bytes_sent": 8_000_000,
        "bytes_received": 1_234_500_000,
        "downloads": 0,
        "refusals": 0,
        "age_s": 0.4,
    }


def test_the_table_has_roles_figures_and_saves():
    flags = IS_HUB | LEADS | HAS_NO_DATA | HAS_FINISHED | HAS_FOLDER
    hub = Row("a:7460", 2, flags=flags, error="no room")
    finished = Row("b:7460", 3, flags=IS_HUB | HAS_FINISHED, steps=51, speed=100, global_step=1950)
    rows = [AgedRow(row, age_ms=400) for row in (hub, finished, CLIENT)]
    assert str(status_of("a:7460", 2001, 7, rows)).splitlines() == [
        "a:7460 knows 3 members: 2,001 steps, 5.0 steps/s, round 7, global step 1,950",
        "member       role                  steps  steps/s   averaged  MB out    MB in"
        "  interval  age  precision  limit  factor",
        "a:7460       leader, hub, no data      -        -      never     0.0      0.0"
        "         -    -          -      -       -",
        "b:7460       hub, finished            51      0.1      never     0.0      0.0"
        "         -    -          -      -    1.00",
        "n1~1a2520b3  client, dials out     1,950      4.9  1.4 s ago     8.0  1,234.5"
        "       2.5  0.0       int2   link    1.73",
        "a:7460 has not saved yet, and cannot save: no room",
        "n1~1a2520b3 saved 1,800 steps 11 s ago",
    ]
    assert str(status_of("a:7460", 0, 0, [])) == "a:7460 is not in a team yet"


def test_an_inquiry_fails_until_a_member_listens(tmp_path):
    address = free_address()
    with Team(tmp_path) as team, contextlib.closing(Inquiry(address, team.key)) as inquiry:
        with pytest.raises(ConnectionError, match=r"within 0\.01 s: check the address"):
            inquiry.ask(0.01)
        team.add(0, listen=address, progress=12)
        status = inquiry.ask(DEADLINE_S)
    assert (status["address"], status["progress"], status["round"]) == (address, 12, 0)
