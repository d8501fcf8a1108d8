"""The deadlines and sentences of a member's end: agreement, flush, last save and warnings."""

from types import SimpleNamespace

import pytest
from support.peer.protocol.scripted_peers import S, contact

from healmpi.peer.protocol.membership.alerts import Alerts
from healmpi.peer.protocol.membership.final_agreement import FinalAgreement
from healmpi.peer.protocol.membership.flush import Flush
from healmpi.peer.protocol.membership.peer_table import PeerTable
from healmpi.peer.protocol.membership.progress_table import HAS_NO_DATA, AgedRow, Row
from healmpi.peer.protocol.membership.replica_versions import ReplicaVersions
from healmpi.peer.simulation.network import SimulatedLink, SimulatedNetwork
from healmpi.transport.connection_state import State

BEGUN = 100 * S


def runner(**fields):
    usual = {
        "has_company": True,
        "has_delivered": True,
        "is_rounded": False,
        "heard_at": 0,
        "patience": 3 * S,
    }
    usual |= {"hubs": (), "versions": [5, 5], "round": 0, "conclude": lambda now: "same"}
    return SimpleNamespace(**usual | {"is_catching_up": False, "clients": ()} | fields)


def finished(number, digest="same", listens=True, **digests):
    return contact(number, listens, has_finished=True, final_digests={"": digest, **digests})


def ending(
    live, linger_s=10, lost=None, all_ranks_finished=True, unseen=(), proof=None, **of_runner
):
    """The second in which a peer may leave, what its model lacks, and the digests of its goodbye."""
    agreement = FinalAgreement(BEGUN, linger_s * S, {"count": "7"})
    agreement.proof = proof or {}
    for second in range(1000):
        now = BEGUN + second * S
        missing = agreement.missing(
            now, runner(**of_runner), live, lost or {}, all_ranks_finished, unseen
        )
        if missing is not None:
            return second, missing, agreement.agreed_digests
    pytest.fail("it never leaves")


@pytest.mark.parametrize(("of_client", "shown"), [("", None), ("older", None), ("same", "same")])
def test_a_hub_shows_a_digest_only_once_its_finished_clients_do(of_client, shown):
    """A peer that does not see the client would otherwise leave without its last steps."""
    agreement = FinalAgreement(BEGUN, 10 * S, {})
    other_hub = finished(2, "")
    agreement.missing(BEGUN, runner(clients=[1]), [finished(1, of_client), other_hub], {}, True, ())
    assert agreement.digests.get("") == shown


def test_peers_with_the_same_digest_or_a_proof_of_it_leave_at_once():
    assert ending([finished(1), finished(2, listens=False)], hubs=[1]) == (
        0,
        "",
        {"": "same", "count": "7"},
    )
    assert ending([contact(1)], proof={"": "same"}) == (0, "", {"": "same"})
    assert ending([], unseen=["3~"]) == (0, "", {})


@pytest.mark.parametrize(
    ("live", "case", "seconds", "told"),
    [
        ([contact(1)], {}, 10, "further steps of 1, which had not finished within linger = 10 s"),
        ([*map(contact, range(7))], {}, 10, "of 0, 1, 2, 3, 4, 2 more, which"),
        ([*map(contact, range(5))], {}, 10, "of 0, 1, 2, 3, 4, which"),
        ([finished(1)], {"unseen": ["3~"]}, 10, "further steps of 3~"),
        ([finished(1)], {"all_ranks_finished": False}, 10, "further steps of other ranks"),
        ([contact(1)], {"proof": {"": "other"}}, 10, "further steps of 1"),
        (
            [contact(1)],
            {"has_delivered": False},
            46,
            "to wait; the last steps of this peer may not",
        ),
        ([finished(1)], {"hubs": [1, 2]}, 46, "have not confirmed in time"),
        ([finished(1), finished(2, "other", False)], {}, 46, "have not confirmed in time"),
        ([finished(1, "other")], {"linger_s": 0}, 0, "have not confirmed in time"),
        ([finished(1, "other")], {"heard_at": BEGUN + 40 * S}, 76, "have not confirmed in time"),
        ([finished(1, "other")], {"heard_at": 10**4 * S}, 370, "have not confirmed in time"),
    ],
)
def test_without_agreement_a_peer_leaves_at_its_deadline_and_says_why(live, case, seconds, told):
    second, missing, proof = ending(live, **case)
    assert (second, proof) == (seconds, {})
    assert told in missing


@pytest.mark.parametrize(("linger_s", "seconds"), [(10, 4), (2, 2)])
def test_a_sole_survivor_waits_a_moment_for_the_lost_and_lacks_nothing(linger_s, seconds):
    lost = {"1": BEGUN - S, "2": BEGUN - 30 * S}
    assert ending([], lost=lost, linger_s=linger_s) == (seconds, "", {})


def test_a_deadline_stays_when_the_links_seem_faster_again():
    agreement = FinalAgreement(0, 10 * S, {})

    def waits(second, patience_s):
        own = runner(patience=patience_s * S)
        return agreement.missing(second * S, own, [finished(1, "other")], {}, True, ()) is None

    assert [waits(0, 50), waits(139, 1), waits(140, 1)] == [True, True, False]


def test_a_tensor_that_differs_is_named_unless_all_take_one_proposal():
    assert "the peers differ in count" in ending([finished(1, count="8")])[1]
    assert ending([finished(1, count="8", **{"the value of count": "8"})])[1] == ""


def test_versions_are_safe_once_one_member_and_each_without_a_loop_has_them():
    asked = []
    others = ReplicaVersions(lambda contacts, now: asked.append([other.id for other in contacts]))
    live = [*map(contact, range(9)), finished(20)]
    for now in (0, S // 10 - 1, S // 10):
        others.ask(live, now)
    assert asked == [[20, *range(7)]] * 2
    assert not others.have([5, 5], live[:1])
    assert not others.have_nothing_beyond([9, 9], live[:1])
    others.hear(live[0], "5 6")
    for text in ("9 4", "9 9 9", "damaged"):
        others.hear(live[-1], text)
        assert others.have([5, 5], live[:1]) and not others.have([5, 5], live)
    others.hear(live[-1], "9 9")
    assert others.have([5, 5], live)
    assert others.have_nothing_beyond([9, 4], live[-1:]) and not others.have_nothing_beyond(
        [9, 3], live[-1:]
    )


@pytest.mark.parametrize(
    ("answer", "of_runner", "disk_s", "saved_s", "ended_s"),
    [
        ("5 5", {}, 0, 0, 0.5),
        ("5 5", {}, 2, 2, 2.5),
        ("5 4", {}, 0, 0, 3),
        ("5 5", {"has_delivered": False}, 0, 1, 3),
        ("5 5", {"has_delivered": False, "heard_at": BEGUN + 2 * S}, 0, 1, 5),
        ("5 5", {"has_delivered": False, "heard_at": BEGUN + 9 * S}, 0, 1, 10),
        (None, {"has_delivered": False, "has_company": False}, 0, 0, 0.5),
    ],
)
def test_a_flush_saves_once_and_waits_within_its_deadlines(
    answer, of_runner, disk_s, saved_s, ended_s
):
    saves = []
    checkpoints = SimpleNamespace(begin=lambda now, is_last: saves.append((now, is_last)))
    others = ReplicaVersions(lambda asked, now: others.hear(asked[0], answer))
    flush = Flush(None, checkpoints, others, BEGUN)
    for now in range(BEGUN, BEGUN + 20 * S, S // 2):
        checkpoints.is_busy = now < BEGUN + disk_s * S
        if flush.advance(runner(**of_runner), [contact(1)] if answer else [], now):
            break
    assert saves == [(BEGUN + saved_s * S, True)]
    assert now == BEGUN + ended_s * S
    assert flush.is_confirmed == (answer == "5 5" and not of_runner)


def alerts_of(seeds, listens=True):
    transport = SimulatedLink(SimulatedNetwork(), 0, seeds, listens)
    table = PeerTable(transport)
    return Alerts(transport, table), table


@pytest.mark.parametrize(("listens", "obstacle"), [(True, ", or cannot reach"), (False, ")")])
def test_a_member_that_begins_alone_says_once_what_became_of_its_seeds(caplog, listens, obstacle):
    alerts, table = alerts_of([1, 2, 3], listens)
    table.get(2).state = State.LOST
    table.get(3).state = State.UP
    alerts.warn_if_lonely()
    [warning] = caplog.messages
    alerts.warn_if_lonely()
    assert caplog.messages == [warning]
    assert (
        f"(1: no answer; 2: the connection has ended; 3: it has not sent the model{obstacle}"
        in warning
    )


def test_the_full_disk_of_another_member_is_told_whenever_it_returns(caplog):
    alerts, _ = alerts_of([])
    own = AgedRow(Row("0", 1, flags=HAS_NO_DATA, error="full"), 0)
    alerts.review([own, AgedRow(Row("2", 3), 0)])
    assert not alerts.has_seen_hub
    for error in ("full", "full", "", "full"):
        alerts.review([own, AgedRow(Row("1", 2, flags=HAS_NO_DATA, error=error), 0)])
    alerts.review([])
    assert alerts.has_seen_hub
    assert caplog.messages == ["the member at 1 cannot save its checkpoint (full)"] * 2


def test_steps_count_as_shared_once_they_are_delivered_or_a_whole_round_old(caplog):
    alerts, table = alerts_of([1])
    alerts.note_delivery(runner(), step=3)
    alerts.warn_of_unshared(3)
    table.get(1).is_live = True
    alerts.note_delivery(runner(), step=10)
    alerts.warn_of_unshared(10)
    for number, step in ((1, 20), (1, 25), (2, 30)):
        alerts.note_delivery(runner(has_delivered=False, round=number), step)
    alerts.warn_of_unshared(32)
    alerts.warn_of_unshared(32)
    alerts.note_confirmation(40)
    alerts.warn_of_unshared(40)
    assert [text.partition(" of ")[0] for text in caplog.messages] == [
        "up to 3 steps",
        "up to 12 steps",
    ]
