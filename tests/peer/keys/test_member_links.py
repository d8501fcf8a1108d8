"""Only ends that have proved a member's key are sent to or heard."""

import contextlib
import itertools
from types import SimpleNamespace

import pytest
import zmq
from support.peer.peers import DEADLINE_S, free_address
from support.transport.bare_ends import BareEnd, Driven, drive, framed

from healmpi import UsageError
from healmpi.peer.keys import keyring, links, owner
from healmpi.peer.keys.certificates import new_private_key
from healmpi.peer.keys.handshake import Note, first_note
from healmpi.peer.keys.key_file import read_member_key
from healmpi.transport.connection_state import State
from healmpi.transport.identity import Access, Role
from healmpi.transport.tcp import gate, incoming
from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.lane import Callee

LAPTOP = "laptop~0123abcd"
MODEL = b"a secret model"


class Team(contextlib.ExitStack):
    """Makes keys, members, and bare ends that have the team's secret."""

    def __init__(self, folder):
        super().__init__()
        self._paths = (folder / f"{number}.key" for number in itertools.count())
        self._owner = next(self._paths)
        owner.create_team(self._owner)
        self._secret = bytes.fromhex(read_member_key(self._owner, "key").team.secret)

    def key(self, name, role=Role.TRAIN, days=None):
        path = next(self._paths)
        owner.invite(self._owner, name, path, role, days)
        return keyring.Keyring(read_member_key(path, "key"))

    def member(self, name, place=None, **invitation):
        place = place or Address.parse(free_address())
        listen = None if place == LAPTOP else place
        key = self.key(name, **invitation)
        opened = links.MemberLinks(listen, f"{name}@{place}", key, DEADLINE_S, 10**6)
        member = Driven(opened, place)
        member.address = f"{name}@{place}"
        member.target = Callee(place, name) if listen else member.address
        member.life = self.enter_context(contextlib.ExitStack())
        member.life.callback(opened.close)
        return member

    def revoke(self, name, at):
        """A member that is invited afterwards brings the news."""
        owner.revoke(self._owner, name)
        deliver(self.member("messenger", LAPTOP), at)

    def caller(self, member, **options):
        public, private = zmq.curve_keypair()
        options |= {"curve_publickey": public, "curve_secretkey": private}
        end = self.enter_context(BareEnd(zmq.DEALER, self._secret, **options))
        end.channel_key = public.decode()
        return end.call(member.place)

    def introduced(self, member, key, address=None, **options):
        """A bare caller that has sent its first note, and has got an `answer`."""
        end = self.caller(member, **options)
        address = address or f"{key.key.certificate.name}@{LAPTOP}"
        end.socket.send_multipart(first_note(key, "caller", end.channel_key, address, 0).frames)
        drive(member, until=end.has_message)
        end.answer = Note.parse(end.socket.recv())
        return end

    def listener(self):
        end = self.enter_context(BareEnd(zmq.ROUTER, self._secret))
        end.place = Address.parse(free_address())
        return end.listen(end.place)


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path) as team:
        yield team


def deliver(sender, receiver, lane=0):
    count = len(receiver.messages)
    sender.links.send(receiver.target, b"hello", lane)
    drive(sender, receiver, until=lambda: receiver.messages[count:] == [b"hello"])


def answer(listener, key):
    """Let a bare listener introduce itself to its next caller. Returns the route."""
    route, frame = listener.socket.recv_multipart()
    channel_key = Note.parse(frame).proof.split()[1]
    address = f"{key.key.certificate.name}@{listener.place}"
    note = first_note(key, "listener", channel_key, address, 0)
    listener.socket.send_multipart([route, *note.frames])
    return route


def of_another_owner(key):
    team = key.key.team
    statement, _ = key.key.certificate.line.rsplit(" ", 1)
    line = team.signed(statement, new_private_key())
    return keyring.Keyring(key.key._replace(certificate=key.key.certificate._replace(line=line)))


def assert_refuses_listener(member, listener):
    drive(member, until=listener.is_disconnected)
    assert member.changes == [(Callee(listener.place, "hub"), State.REFUSED)]
    assert member.messages == []
    assert MODEL not in b"".join(listener.drain())


# Members.


@pytest.mark.parametrize(
    ("place", "role"), [(None, Role.TRAIN), *((LAPTOP, role) for role in Role)]
)
def test_both_directions_name_the_sender(team, place, role):
    hub = team.member("hub")
    ann = team.member("ann", place, role=role)
    for lane in 0, 1:
        deliver(ann, hub, lane)
        deliver(hub, ann, lane)
    assert hub.senders == [(f"ann@{ann.place}", role)] * 2
    assert ann.senders == [(f"hub@{hub.place}", "train")] * 2
    assert hub.events + ann.events == []


def test_a_listener_may_start_late_and_restart(team):
    ann = team.member("ann")
    callee = Callee(Address.parse(free_address()), "hub")
    ann.links.send(callee, b"one")
    first_call = ann.links._outgoing[callee][0]
    drive(ann, until=lambda: first_call.must_redial)
    hub = team.member("hub", callee.place)
    ann.links.send(callee, b"two")
    drive(ann, hub, until=lambda: hub.messages == [b"one", b"two"])
    hub.life.close()
    drive(ann, until=lambda: len(ann.changes) == 2)
    deliver(ann, team.member("hub", callee.place))
    assert [state for _, state in ann.changes] == [State.UP, State.LOST, State.UP]


def test_the_last_message_of_a_member_that_has_left_keeps_its_name(team):
    hub = team.member("hub")
    ann = team.member("ann", LAPTOP)
    deliver(ann, hub)
    deliver(hub, ann)
    hub.reads = False
    ann.links.send(hub.target, b"goodbye")
    ann.links.forget(hub.target, DEADLINE_S)
    drive(hub, until=lambda: (ann.address, State.LOST) in hub.changes)
    hub.reads = True
    drive(hub, until=lambda: not hub.links._proved)
    assert (hub.messages[-1], hub.senders[-1].address) == (b"goodbye", ann.address)


def test_another_name_at_a_place_gets_nothing_and_is_recorded_once(team):
    ann = team.member("ann")
    bob = team.member("bob")
    for _ in range(3):
        ann.changes.clear()
        ann.links.send(Callee(bob.place, "hub"), MODEL)
        drive(ann, bob, until=lambda: ann.changes)
        assert ann.changes == [(Callee(bob.place, "hub"), State.REFUSED)]
    deliver(ann, bob)
    assert bob.messages == [b"hello"]
    assert ann.texts == [f"bob answers at {bob.place}, and is not sent what is meant for hub"]


# Listeners that fail to prove themselves.


def test_a_listener_without_a_proof_is_neither_sent_to_nor_heard(team):
    ann = team.member("ann", LAPTOP)
    listener = team.listener()
    ann.links.send(Callee(listener.place, "hub"), MODEL)
    route, _ = listener.socket.recv_multipart()
    listener.socket.send_multipart([route, framed(b"poison")])
    assert_refuses_listener(ann, listener)
    assert ann.texts == [f"{listener.place} is refused: it has not shown a member's key"]


@pytest.mark.parametrize("role", Role)
def test_a_listener_needs_the_role_train_from_this_owner(team, role):
    ann = team.member("ann", LAPTOP)
    listener = team.listener()
    ann.links.send(Callee(listener.place, "hub"), MODEL)
    key = team.key("hub", role)
    route = answer(listener, of_another_owner(key) if role is Role.TRAIN else key)
    listener.socket.send_multipart([route, framed(b"poison")])
    assert_refuses_listener(ann, listener)
    assert ("a signature is wrong" if role is Role.TRAIN else "may only dial out") in ann.texts[0]


def test_an_end_in_the_middle_can_pass_on_neither_proof(team):
    ann = team.member("ann", LAPTOP)
    hub = team.member("hub")
    middle = team.listener()
    ann.links.send(Callee(middle.place, "hub"), MODEL)
    route, proof_of_ann = middle.socket.recv_multipart()
    team.caller(hub).socket.send(proof_of_ann)
    drive(hub, until=lambda: hub.events)
    assert hub.texts == ["a caller is refused: it shows what ann has signed for another connection"]
    proof_of_hub = team.introduced(hub, team.key("eve", Role.STATUS)).answer
    middle.socket.send_multipart([route, *proof_of_hub.frames])
    assert_refuses_listener(ann, middle)
    assert "what hub has signed for another connection" in ann.texts[0]


def test_a_member_is_lost_if_only_one_of_its_lanes_gets_a_proof(team, monkeypatch):
    ann = team.member("ann")
    listener = team.listener()
    for lane in 0, 1:
        ann.links.send(Callee(listener.place, "hub"), MODEL, lane)
    answer(listener, team.key("hub"))
    drive(ann, until=lambda: ann.changes)
    monkeypatch.setattr(links, "INTRODUCTION_S", 0)
    ann.tick()
    assert [state for _, state in ann.changes] == [State.UP, State.LOST]


def test_messages_that_wait_for_a_proof_have_a_limit(team):
    ann = team.member("ann")
    ann.links.limit_queues(50_000)
    callee = Callee(team.listener().place, "hub")
    for _ in range(6):
        ann.links.send(callee, bytes(10_000))
    ann.tick()
    assert ann.changes == [(callee, State.LOST)]
    assert [event.who for event in ann.events] == [f"hub@{callee.place}"]


# Callers that fail to.


def test_a_caller_without_a_proof_is_not_heard_even_on_the_route_of_a_member(team):
    hub = team.member("hub")
    team.introduced(hub, team.key("ann"), routing_id=b"route")
    caller = team.caller(hub, routing_id=b"route")
    for _ in range(3):
        caller.socket.send(framed(b"poison"))
    drive(hub, until=lambda: hub.messages or caller.is_disconnected())
    assert hub.messages == []
    assert hub.texts == ["a caller is refused: it has not shown a member's key"]


@pytest.mark.parametrize(
    ("address", "is_forged", "why"),
    [
        (f"bob@{LAPTOP}", False, "it has the key of eve, and claims another name"),
        ("eve@127.0.0.1:7460", False, "eve has the role watch, which may only dial out"),
        (f"eve@{LAPTOP}", True, "a signature is wrong"),
    ],
)
def test_a_caller_with_a_false_claim_is_only_told_why(team, address, is_forged, why):
    hub = team.member("hub")
    key = team.key("eve", Role.WATCH)
    caller = team.introduced(hub, of_another_owner(key) if is_forged else key, address)
    assert caller.answer == ("", "", why, [])
    caller.socket.send(framed(b"poison"))
    hub.links.send(address, MODEL)
    drive(hub, until=caller.is_disconnected)
    assert hub.messages + caller.drain() == []


def test_a_silent_caller_has_a_deadline(team, monkeypatch):
    hub = team.member("hub")
    ann = team.member("ann")
    deliver(ann, hub)
    silent = team.caller(hub)
    drive(hub, until=lambda: len(hub.links._incoming._open) == 2)
    later = incoming.time.monotonic() + 91
    monkeypatch.setattr(incoming, "time", SimpleNamespace(monotonic=lambda: later))
    drive(hub, until=silent.is_disconnected)
    deliver(ann, hub)
    assert ann.changes == [(hub.target, State.UP)]


def test_a_caller_may_send_little_before_its_proof(team):
    hub = team.member("hub")
    hub.reads = False
    caller = team.caller(hub)
    caller.socket.send(bytes(100_000))
    drive(hub, until=caller.is_disconnected)
    assert hub.texts == ["a caller is disconnected: more than 65,536 bytes from it wait to be read"]


def test_a_crowd_with_only_the_secret_is_closed_but_no_member(team, monkeypatch):
    monkeypatch.setattr(gate, "MOST_STRANGERS", 8)
    monkeypatch.setattr(incoming, "INTRODUCTION_S", 10 * DEADLINE_S)
    hub = team.member("hub")
    ann = team.member("ann")
    deliver(ann, hub)
    crowd = [team.caller(hub) for _ in range(50)]
    drive(hub, until=lambda: sum(caller.is_disconnected() for caller in crowd) > 30)
    deliver(ann, hub)
    assert ann.changes == [(hub.target, State.UP)]


# Roles other than `train`.


def test_a_watcher_has_few_connections(team, monkeypatch):
    monkeypatch.setattr(links, "MOST_CONNECTIONS", 2)
    hub = team.member("hub")
    key = team.key("eve", Role.WATCH)
    refusals = [team.introduced(hub, key).answer.refusal for _ in range(3)]
    assert refusals == ["", "", "its key has more than 2 connections here"]


def test_a_watcher_that_never_reads_has_a_small_limit(team):
    hub = team.member("hub")
    watcher = team.introduced(hub, team.key("eve", Role.WATCH), rcvhwm=1, rcvbuf=4096)
    watcher.socket.send(framed(b"question"))
    drive(hub, until=lambda: hub.messages)
    for piece in [bytes(10**6)] * 50:
        hub.links.send(f"eve@{LAPTOP}", piece)
    hub.tick()
    assert hub.changes == [(f"eve@{LAPTOP}", State.LOST)]
    assert hub.texts[0].startswith(f"eve@{LAPTOP} is disconnected: more than 33,554,432 bytes")


@pytest.mark.parametrize(("role", "events"), [(Role.TRAIN, 1), (Role.WATCH, 0)])
def test_only_the_refusal_of_a_trainer_is_recorded(team, role, events):
    hub = team.member("hub")
    caller = team.introduced(hub, team.key("eve", role))
    caller.socket.send_multipart(Note(refusal="any text").frames)
    drive(hub, until=caller.is_disconnected)
    assert hub.texts == [f"eve@{LAPTOP} refuses this member: any text"] * events


# Keys that no longer hold.


@pytest.mark.parametrize("how", ["revoked", "expired"])
def test_a_void_key_loses_its_connections_even_if_its_member_ignores_that(team, monkeypatch, how):
    hub = team.member("hub")
    key = team.key("eve", days=1)
    caller = team.introduced(hub, key)
    listener = team.listener()
    hub.links.send(Callee(listener.place, "eve"), b"")
    answer(listener, key)
    drive(hub, until=lambda: hub.changes)
    if how == "revoked":
        team.revoke("eve", at=hub)
    else:
        monkeypatch.setattr(keyring, "now_us", lambda: key.key.certificate.expires_us)
        hub.tick()
    caller.socket.send(framed(b"poison"))
    drive(hub, until=lambda: caller.is_disconnected() and listener.is_disconnected())
    assert b"poison" not in hub.messages
    assert how.encode() in caller.drain()[-1]
    assert how in team.introduced(hub, key).answer.refusal


def test_a_revocation_also_travels_against_the_messages_and_its_member_is_told(team):
    hub, ann, eve = map(team.member, ["hub", "ann", "eve"])
    deliver(ann, hub)
    deliver(eve, ann)
    team.revoke("eve", at=hub)
    with pytest.raises(UsageError, match="revoked the key of eve"):
        drive(ann, eve, until=lambda: False)
    assert [event[:2] for event in ann.events] == [(Access.REVOKED, "eve")]
