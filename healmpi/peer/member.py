"""The second thread of a peer: it finds a team, stays in it, and passes the node's messages on.

A peer calls the addresses that it was given, and asks the first one that answers for the model. If
it may, and nobody answers, it founds a team. When two teams meet, the peers of the younger one join
the older one. The sides of a partition remain one team, and their nodes find each other again.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

import numpy as np

from healmpi.algorithms.heal_fast.notes import NOTE
from healmpi.messages import Message
from healmpi.peer import download, envelope, options
from healmpi.peer.attendance import Attendance
from healmpi.peer.by_rule import RuleRunner
from healmpi.peer.contents import is_sound
from healmpi.peer.desk import Desk
from healmpi.peer.diary import Diary
from healmpi.peer.directory import CONNECTING, Contact, Directory
from healmpi.peer.download import Download
from healmpi.peer.ending import Ending
from healmpi.peer.envelope import ANSWER, BYE, HELLO, JOIN, NODE, REFUSAL, WELCOME, Envelope
from healmpi.peer.exact import ExactRunner
from healmpi.peer.layout import Layout
from healmpi.peer.post import LARGE, SMALL, Post
from healmpi.peer.runner import Arrival, Runner, Standing, Surroundings
from healmpi.settings import UsageError
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.tcp.links import State
from healmpi.transport.wire import WireError

LOG = logging.getLogger("healmpi.peer")

REVIEW = TICKS_IN_S // 2
"""Time between two reviews of the contacts. Every second one calls the view."""

FOUNDING = 2 * TICKS_IN_S
"""How long a peer that may found a team waits for an answer."""

CLEARLY_OLDER = 5 * TICKS_IN_S
"""Between teams whose ages differ by less, the clocks of the founders decide."""

LONELY_REVIEWS = 10
"""After this many reviews without a live peer, a peer is alone."""

ASKING = 2 * TICKS_IN_S
"""After this time without a piece of the model, a peer asks again. The time then doubles.

The first answer is lost if it takes the connection to a process that had this address before.
"""

HANDING_OVER = 600 * TICKS_IN_S
"""The longest that it waits."""

TICKS_FOR_VALUE = 100
"""A connection is kept until the pieces under way would have arrived at 0.3 Mbit/s."""

READYING = 5 * TICKS_IN_S
"""The longest that a newcomer with the model waits for its hubs, before its loop begins.

Steps that peers make apart at the start of a training are worth little.
"""

BYTES_IN_TICK = 300
"""How much the post copies and encrypts in a tick. Its thread has no clock of its own."""

AT_A_TIME = 256


class Belongings(NamedTuple):
    """What the thread may ask of the user's model. See BorrowedModel for the last four.

    - description: what all peers of a team must have in common, the options included
    - values: the fragments with which the peer would found a team. The member empties the list
    """

    layout: Layout
    description: options.Description
    values: list[np.ndarray]
    most_carried: int = 0
    frozen_digests: Callable[[], Mapping[str, str]] = dict
    carried: Callable[[], bytes] = bytes
    carried_digests: Callable[[], Mapping[str, str]] = dict


class Member:
    """One peer's part in a team. It tells the diary, if there is one, what happens.

    The user's thread may call `start`, `wake` and `stop`, use `desk`, and read:

    - members: the addresses of this peer and the live ones
    - runner: None until it is in a team
    """

    def __init__(self, plan: options.Plan, own: Belongings, post: Post, diary: Diary | None = None):
        self._plan = plan
        self._own = own
        self._post = post
        self._diary = diary
        self._mark = options.mark_of(own.description)
        self.directory = Directory(post)
        self.desk = Desk()
        self.runner: Runner | None = None
        self.members: tuple[str, ...] = (post.address,)
        self._ending: Ending | None = None
        self._attendance = Attendance()
        self._must_stop = False
        self._origin = time.monotonic_ns()
        self._now = self._team = self._founded = self._entered = self._next_review = 0
        self._reviews = self._lonely = self._bytes = 0
        self._asked: tuple[Contact, int] | None = None  # who was asked for the model; a deadline
        self._asking = ASKING
        self._download: Download | None = None
        self._warned: set[int] = set()
        self._lock = threading.Lock()  # nobody wakes a post that is closed
        self._thread = threading.Thread(target=self._run, name="healmpi.Peer", daemon=True)

    # For the user's thread.

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Leave the team. The thread waits for nothing but `Post.close`, which has a deadline."""
        self.wake(stops=True)
        self._thread.join()

    def wake(self, stops: bool = False) -> None:
        """Make the thread look at the desk."""
        with self._lock:
            if not self._must_stop:
                self._must_stop = stops
                self._post.wake()

    # The thread.

    def _run(self) -> None:
        try:
            with np.errstate(over="ignore", invalid="ignore"):  # averages reject such models
                while not self._must_stop:
                    self._post.wait((self._turn() - self._tick()) / TICKS_IN_S)
            self._say_goodbye()
        except Exception as error:  # the user's thread raises it
            self.desk.failure = error
        finally:
            self.wake(stops=True)
            self.desk.has_joined.set()
            self.desk.has_ended.set()
            self._post.close()

    def _tick(self) -> int:
        return (time.monotonic_ns() - self._origin) // 1000

    def _effort(self) -> int:
        return time.thread_time_ns() // 1000 + self._bytes // BYTES_IN_TICK

    def _turn(self) -> int:
        """Do all that is due. Returns when to do so again."""
        self._now = now = self._tick()
        if self.desk.missing is not None:  # the model must stay the one that it has shown
            while self._post.receive() is not None:
                pass
            return now + REVIEW
        arrivals = [*self._arrived()]
        if self.runner is None and self._should_found():
            self._enter(Standing(time.time_ns() // 1000, self._own.values, 0, 0), age=0)
        if (runner := self.runner) is not None:
            self._take_handovers(runner)
            if not runner.has_company and (live := self.directory.live()):
                self._lonely = 0
                runner.meet([contact.id for contact in live], now)
            runner.run(now, arrivals)
            if runner.is_ready or now >= self._entered + READYING:
                self.desk.has_joined.set()
            if self._ending is not None:
                self._review_end(self._ending, runner)
        if now >= self._next_review:
            self._next_review = now + REVIEW
            self._review()
        return self._next_review if runner is None else min(self._next_review, runner.wake)

    def _take_handovers(self, runner: Runner) -> None:
        while not self.desk.handovers.empty():
            handover = self.desk.handovers.get()
            if handover.team == self._team:
                runner.trained(handover, self._now)
            if handover.linger is not None:
                runner.has_finished = True
                self._ending = Ending(self._now, handover.linger, self._own.carried_digests())
                self._greet(self.directory.live())

    def _review(self) -> None:
        directory, runner, now = self.directory, self.runner, self._now
        for contact in directory.review(now):
            self._attendance.note_departure(now, contact, has_left=False)
        live = directory.live()
        self._reviews += 1
        if self._asked and (self._asked[0].opened is None or now > self._asked[1]):
            self._asked = None
        if runner is None:
            self._greet(directory.seeds)
            return
        self._lonely = 0 if live else self._lonely + 1
        runner.adapt(now, live)
        runner.warn_of_silence(now, len(live))
        if runner.has_company and self._lonely >= LONELY_REVIEWS:
            runner.part(now)
        view: list[int] = []
        size = self._plan.config.chosen.topology.view_size
        if runner.has_company:
            view = directory.renewed(runner.view, size, now)
            runner.set_view(view)
        called = live if self._ending else []
        if self._reviews % 2:
            viewed = filter(None, map(directory.get, view))
            called = [*called, *viewed, *directory.to_call(len(view) < size)]
        self._greet(called, addresses=directory.addresses(view))
        self._count_members()

    def _greet(self, contacts: list[Contact], **fields: object) -> None:
        shown = self._ending.shown if self._ending else {}
        for contact in {contact.id: contact for contact in contacts}.values():
            self._say(contact, HELLO, stamp=self._now, description=shown, **fields)

    def _count_members(self) -> None:
        addresses = [contact.address for contact in self.directory.live()]
        self.members = tuple(sorted((self._post.address, *addresses)))
        self._attendance.note_arrivals(addresses)
        if self._diary:
            self._diary.saw(self.members)

    # The end.

    def _review_end(self, ending: Ending, runner: Runner) -> None:
        live = self.directory.live()
        shown = ending.shown
        lost = self._attendance.lost
        missing = ending.missing(self._now, runner, live, lost, self._post.finish())
        if missing is None:
            if ending.shown != shown:
                self._greet(live)
            return
        if runner.has_company and not live and not ending.is_agreed:
            runner.part(self._now)
        runner.offer_last()
        self.desk.missing = missing
        self.desk.has_ended.set()

    def _say_goodbye(self) -> None:
        ending = self._ending
        proof = (ending.shown or ending.proof) if ending and ending.is_agreed else {}
        for contact in self.directory.acquainted():
            self._say(contact, BYE, description=proof)

    # Teams.

    def _should_found(self) -> bool:
        has_waited = self._now >= FOUNDING or not self.directory.seeds
        return self._post.may_found and has_waited and not self._is_fetching()

    def _is_fetching(self) -> bool:
        """On a slow link, pieces come after their deadlines."""
        begun = self._download
        has_begun = begun is not None and begun.arrived > 0
        is_connected = any(seed.state is State.UP for seed in self.directory.seeds)
        return self._asked is not None or (has_begun and is_connected)

    def _enter(self, standing: Standing, age: int, through: str | None = None) -> None:
        self._announce(standing, through)
        if self._diary:
            self._diary.entered(standing.team, age / TICKS_IN_S, standing.round, through)
        self._team = standing.team
        self._founded = self._now - age
        self._asked = self._download = None
        for contact in self.directory.live():
            contact.is_live = False
        around = Surroundings(
            plan=self._plan,
            layout=self._own.layout,
            node=self.directory.id,
            desk=self.desk,
            send=self._send,
            effort=self._effort,
            diary=self._diary,
        )
        runner = (ExactRunner if self._plan.exact else RuleRunner)(around, standing, self._now)
        runner.has_finished = self._ending is not None
        self.runner = runner
        self._own.values.clear()
        self._entered = self._now

    def _announce(self, standing: Standing, through: str | None) -> None:
        address = self._post.address
        if through is None:
            LOG.info("the peer at %s has founded a team", address)
            return
        LOG.info(
            "the peer at %s has joined a team through %s, and taken its model of round %d",
            *(address, through, standing.round),
        )
        if self.runner is not None and (self.desk.steps or self.runner.round):
            LOG.warning(
                "your trained model was replaced, after %d steps here, by that of the older team "
                "of %s; start all peers but the first with `join`, so that there is only one team",
                *(self.desk.steps, through),
            )

    def _yields_to(self, letter: Envelope) -> bool:
        """Whether the sender's team is one that this peer should join."""
        if letter.team in (0, self._team) or not self._team:
            return bool(letter.team) and not self._team
        older_by = letter.age - (self._now - self._founded)
        return older_by > 0 if abs(older_by) > CLEARLY_OLDER else letter.team < self._team

    # Receiving.

    def _arrived(self) -> Iterator[Arrival]:
        """Handle the envelopes that have arrived, and yield their messages for the node."""
        for _ in range(AT_A_TIME):
            if (data := self._post.receive()) is None:
                return
            self._bytes += memoryview(data).nbytes
            if self._diary:
                self._diary.bytes_received += memoryview(data).nbytes
            try:
                letter = envelope.decode(data)
            except WireError:  # such as the empty message that opens a lane
                continue
            sender = self.directory.add(letter.sender, self._now)
            if sender is not None and (message := self._open(letter, sender)) is not None:
                yield letter.part, message

    def _open(self, letter: Envelope, sender: Contact) -> Message | None:
        if letter.mark != self._mark:
            self._meet_stranger(letter, sender)
            return None
        if self._yields_to(letter):
            self._join(letter, sender)
        if (runner := self.runner) is None:
            return None
        if letter.says == HELLO:
            self._say(sender, ANSWER, stamp=letter.stamp)
        elif letter.says == JOIN:
            self._welcome(sender, runner, letter.part)
        if letter.team != self._team:
            sender.is_live = False
            return None
        self._note(letter, sender)
        runner.heard_round = max(runner.heard_round, letter.round)
        runner.heard_cycle = max(runner.heard_cycle, letter.cycle)
        return self._for_node(letter.message, sender) if letter.says == NODE else None

    def _note(self, letter: Envelope, sender: Contact) -> None:
        """Note what a peer of the team tells of itself and of others."""
        was_live, now = sender.is_live, self._now
        sender.is_live = True
        sender.carried = None
        sender.seen = now
        sender.work = letter.work
        if letter.says in (HELLO, ANSWER, BYE):  # models can be overtaken by these
            sender.has_finished = letter.has_finished
        if letter.says == NODE:
            sender.lag = letter.stamp
        elif letter.says == HELLO:
            sender.shown = letter.description
        elif letter.says == ANSWER and was_live:  # the first one has waited for the connection
            sender.round_trip = max(0, min(CONNECTING, now - letter.stamp))
        elif letter.says == BYE:
            self.directory.drop(sender)
            self._attendance.note_departure(now, sender, has_left=True)
            if self._ending is not None and letter.description:
                self._ending.proof = letter.description
        for address in letter.addresses:
            self.directory.add(address, now)
        if sender.is_live != was_live:
            self._count_members()

    def _welcome(self, newcomer: Contact, runner: Runner, number: int) -> None:
        newcomer.is_welcomed = True
        if newcomer.carried is None:
            newcomer.carried = self._own.carried()
        piece = download.piece_of(runner.common, newcomer.carried, number)
        if piece is not None:
            self._say(
                newcomer,
                WELCOME,
                addresses=self.directory.addresses(runner.view),
                description={} if number else dict(self._own.frozen_digests()),
                part=number,
                message=Message(0, 0, 0, 0, 0, piece, len(newcomer.carried)),
            )

    def _join(self, letter: Envelope, sender: Contact) -> None:
        begun = self._download
        if (
            begun
            and letter.says == WELCOME
            and (begun.team, begun.sender) == (letter.team, sender.id)
        ):
            self._take_piece(begun, letter, sender)
        elif self._asked is None and letter.says != BYE:
            if begun is None or begun.team != letter.team:
                begun = Download(letter.team, self._own.layout, self._own.most_carried)
                self._download = begun
            self._asking = (
                min(2 * self._asking, HANDING_OVER) if begun.sender is not None else ASKING
            )
            self._asked = sender, self._now + self._asking
            self._say(sender, JOIN, part=begun.ask(sender.id))

    def _take_piece(self, begun: Download, letter: Envelope, sender: Contact) -> None:
        assert letter.message is not None
        if not letter.part and self._has_other_base(letter, sender):
            return
        self._asked = sender, self._now + self._asking
        for number in begun.take(letter.part, letter.message):
            self._say(sender, JOIN, part=number)
        self.desk.pieces = max(self.desk.pieces, begun.arrived)
        if begun.is_complete:
            fragments, self.desk.carried = begun.result()
            standing = Standing(letter.team, fragments, letter.cycle, letter.round)
            self._enter(standing, letter.age, letter.sender)
            named = (self.directory.add(address, self._now) for address in letter.addresses)
            self._greet([sender, *filter(None, named)])

    def _has_other_base(self, welcome: Envelope, sender: Contact) -> bool:
        """Whether frozen values differ. Those that a loop changes are not compared."""
        own = self._own.frozen_digests()
        names = [name for name in own if name in welcome.description]
        here = {name: own[name] for name in names}
        there = {name: welcome.description[name] for name in names}
        if here != there:
            cure = "frozen values that are meant to differ belong in model.local"
            self._give_way(welcome, sender, f"{options.differences(here, there)}; {cure}")
        return here != there

    def _meet_stranger(self, letter: Envelope, sender: Contact) -> None:
        """Handle a peer with another model or other options."""
        sender.is_live = False
        if letter.says == HELLO and self.runner is not None:
            self._say(sender, REFUSAL, description=self._own.description)
        elif letter.says == REFUSAL:
            differences = options.differences(self._own.description, dict(letter.description))
            self._give_way(letter, sender, differences)

    def _give_way(self, letter: Envelope, sender: Contact, differences: str) -> None:
        """Of two peers that differ, the newcomer gives way."""
        text = f"the peer at {sender.address} has another model or options: {differences}"
        if self._yields_to(letter) and not self.directory.live():
            raise UsageError(text)
        if sender.id not in self._warned:
            self._warned.add(sender.id)
            LOG.warning("%s; it is left out", text)

    def _for_node(self, message: Message | None, sender: Contact) -> Message | None:
        """The message in this peer's terms; None if it is not one of the run."""
        if message is None or message.kind >= len(self._plan.kinds):
            return None
        kind = self._plan.kinds[message.kind]
        if not is_sound(kind, message.payload, message.number):
            return None
        return message._replace(kind=kind, source=sender.id, tick=self._now)

    # Sending.

    def _send(self, message: Message, part: int) -> None:
        """Send a message of the node, with the addresses of the ids in it."""
        if (contact := self.directory.get(message.target)) is not None:
            names_peers = type(message.payload) is tuple and message.kind != NOTE
            ids = message.payload if names_peers else ()
            message = message._replace(kind=self._plan.kinds.index(message.kind))
            lag = self.runner.lag if self.runner else 0
            addresses = self.directory.addresses(ids)
            self._say(contact, NODE, stamp=lag, addresses=addresses, part=part, message=message)

    def _say(self, to: Contact, says: int, **fields: object) -> None:
        now, runner = self._now, self.runner
        letter = Envelope(says, self._post.address, self._mark, self._team, now - self._founded)
        letter = letter._replace(has_finished=self._ending is not None, **fields)  # type: ignore[arg-type]
        needed_for = CONNECTING
        if says in (JOIN, WELCOME):
            needed_for += TICKS_FOR_VALUE * min(self._own.layout.size, download.UNDER_WAY)
        if runner is not None:
            letter = letter._replace(round=runner.round, cycle=runner.cycle, work=runner.work(now))
            needed_for += runner.patience if says == NODE else 0
        is_large = letter.message is not None and type(letter.message.payload) is np.ndarray
        data = envelope.buffers_of(letter.within_limits())
        length = sum(memoryview(buffer).nbytes for buffer in data)
        self._bytes += length
        if self._diary:
            self._diary.bytes_sent += length
        self.directory.send(to, data, LARGE if is_large else SMALL, now, needed_for)
