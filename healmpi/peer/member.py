"""The second thread of a peer: it finds a team, stays in it, and passes the node's messages on.

A peer calls the addresses that it was given, and asks the first one that answers for the model. If
it may, and nobody answers, it founds a team. When two teams meet, the peers of the younger one join
the older one. The sides of a partition remain one team, and their nodes find each other again.
"""

from __future__ import annotations

import logging
import queue
import threading
import time
from collections.abc import Iterator

import numpy as np

from healmpi.config.configuration import Config
from healmpi.messages import Message
from healmpi.node import PEERS
from healmpi.peer import envelope, options
from healmpi.peer.contents import is_sound
from healmpi.peer.diary import Diary
from healmpi.peer.directory import CONNECTING, Contact, Directory
from healmpi.peer.envelope import ANSWER, BYE, HELLO, JOIN, NODE, REFUSAL, WELCOME, Envelope
from healmpi.peer.post import LARGE, SMALL, Post
from healmpi.peer.runner import Layout, Offer, Runner
from healmpi.settings import UsageError
from healmpi.transport.clock import TICKS_IN_S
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
"""After this time without the model, and a tick for each value, a peer asks again. The time doubles.

The first answer is lost if it takes the connection to a process that had this address before.
"""

HANDING_OVER = 600 * TICKS_IN_S
"""The longest time that a model may take to a newcomer."""

LAST_ROUNDS, LAST_ROUNDS_WITHOUT_HUBS = 2, 12
"""Rounds after all known peers have finished. They bring all to the same model, or near it."""

AT_A_TIME = 256


class Member:
    """One peer's part in a team. model: the one with which it would found a team.

    It tells the diary, if there is one, what happens.

    The user's thread may call `start`, `trained` and `stop`, set `has_finished`, and read:

    - offers: the models for its loop. None: it should look at `failure` and `is_over`
    - failure: why this thread has ended
    - is_over: whether all known peers have finished and have the same model
    - members: the addresses of this peer and the live ones
    - runner: None until it is in a team
    """

    def __init__(
        self,
        config: Config,
        layout: Layout,
        description: options.Description,
        post: Post,
        model: np.ndarray,
        diary: Diary | None = None,
    ):
        self._config, self._layout, self._description = config, layout, description
        self._post, self._first_model, self._mark = post, model, options.mark_of(description)
        self._kinds, self.directory = config.chosen.kinds, Directory(post)
        self._diary = diary
        self.offers = queue.SimpleQueue[Offer | None]()
        self._trained = queue.SimpleQueue[tuple[int, np.ndarray, int]]()
        self.runner: Runner | None = None
        self.failure: Exception | None = None
        self.members: tuple[str, ...] = (post.address,)
        self.has_finished = self.is_over = self._must_stop = False
        self._origin = time.monotonic_ns()
        self._now = self._team = self._founded = self._next_review = 0
        self._reviews = self._lonely = self._last_rounds = 0
        self._asked: tuple[Contact, int] | None = None  # who was asked for the model; a deadline
        self._asking = ASKING + layout.size
        self._warned: set[int] = set()
        self._lock = threading.Lock()  # nobody wakes a post that is closed
        self._thread = threading.Thread(target=self._run, name="healmpi.Peer", daemon=True)

    # For the user's thread.

    def start(self) -> None:
        self._thread.start()

    def trained(self, team: int, model: np.ndarray, steps: int) -> None:
        """Hand over the result of a training that began with an offer of this team."""
        self._trained.put((team, model, steps))
        self._wake()

    def stop(self) -> None:
        """Leave the team. The thread waits for nothing but `Post.close`, which has a deadline."""
        self._wake(stops=True)
        self._thread.join()

    def _wake(self, stops: bool = False) -> None:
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
            for contact in self.directory.live():
                self._say(contact, BYE)
        except Exception as error:  # the user's thread raises it
            self.failure = error
        finally:
            self._wake(stops=True)
            self.offers.put(None)
            self._post.close()

    def _tick(self) -> int:
        return (time.monotonic_ns() - self._origin) // 1000

    def _turn(self) -> int:
        """Do all that is due. Returns when to do so again."""
        self._now = now = self._tick()
        messages = [*self._arrived()]
        if self.runner is None and self._should_found():
            self._enter(time.time_ns() // 1000, 0, (self._first_model, 0, 0))
        if (runner := self.runner) is not None:
            if runner.node is None and (live := self.directory.live()):
                self._lonely = 0
                runner.meet([one.id for one in live], now)
            runner.run(now, messages)
            while not self._trained.empty():
                team, model, steps = self._trained.get()
                if team == self._team:
                    if self._diary:
                        self._diary.trained(model, steps)
                    runner.trained(model, steps, now)
        if now >= self._next_review:
            self._next_review = now + REVIEW
            self._review()
        return self._next_review if runner is None else min(self._next_review, runner.wake)

    def _review(self) -> None:
        directory, runner, now = self.directory, self.runner, self._now
        directory.review(now)
        live, self._reviews = directory.live(), self._reviews + 1
        if self._asked and (self._asked[0].opened is None or now > self._asked[1]):
            self._asked = None
        if runner is None:
            for contact in directory.seeds:
                self._say(contact, HELLO, stamp=now)
            return
        self._lonely = 0 if live else self._lonely + 1
        works = [runner.work(now), *(one.work for one in live if not one.has_finished)]
        runner.adapt([one.round_trip for one in live], works)
        if runner.node is not None and self._lonely >= LONELY_REVIEWS:
            runner.part(now)
        view, size = [], self._config.chosen.topology.view_size
        if runner.node is not None:
            view = directory.renewed(runner.node.view, size, now)
            runner.node.overlay.set_view(view)
        if self._reviews % 2:
            called = [*filter(None, map(directory.get, view)), *directory.to_call(len(view) < size)]
            for contact in {one.id: one for one in called}.values():
                self._say(contact, HELLO, stamp=now, addresses=directory.addresses(view))
        self._count_members()

    def _count_members(self) -> None:
        live = self.directory.live()
        self.members = tuple(sorted((self._post.address, *(one.address for one in live))))
        if self._diary:
            self._diary.saw(self.members)
        if self.has_finished and self._post.finish() and not live:
            self.is_over = True
            self.offers.put(None)

    # Teams.

    def _should_found(self) -> bool:
        has_waited = self._now >= FOUNDING or not self.directory.seeds
        return self._post.may_found and has_waited and self._asked is None

    def _enter(
        self, team: int, age: int, start: tuple[np.ndarray, int, int], through: str | None = None
    ) -> None:
        if self._diary:
            self._diary.entered(team, age / TICKS_IN_S, start[2], through)
        self._team, self._founded, self._asked = team, self._now - age, None
        for contact in self.directory.live():
            contact.is_live = False
        parts = self._config, self._layout, self.directory.id, self._send, self._offer
        self.runner = Runner(*parts, start, self._now)

    def _yields_to(self, letter: Envelope) -> bool:
        """Whether the sender's team is one that this peer should join."""
        if letter.team in (0, self._team) or not self._team:
            return bool(letter.team) and not self._team
        older_by = letter.age - (self._now - self._founded)
        return older_by > 0 if abs(older_by) > CLEARLY_OLDER else letter.team < self._team

    def _offer(self, model: np.ndarray) -> None:
        are_done = self.has_finished and self._post.finish()
        are_done &= all(one.has_finished for one in self.directory.live())
        self._last_rounds = self._last_rounds + 1 if are_done else 0
        self.offers.put(Offer(self._team, model))
        if self._diary and (runner := self.runner):
            self._diary.offered(model, runner.round, runner.node)
        has_hubs = self._config.chosen.rule.needs != PEERS
        if self._last_rounds > (LAST_ROUNDS if has_hubs else LAST_ROUNDS_WITHOUT_HUBS):
            self.is_over = True
            self.offers.put(None)

    # Receiving.

    def _arrived(self) -> Iterator[Message]:
        """Handle the envelopes that have arrived, and yield their messages for the node."""
        for _ in range(AT_A_TIME):
            if (data := self._post.receive()) is None:
                return
            if self._diary:
                self._diary.bytes_received += memoryview(data).nbytes
            try:
                letter = envelope.decode(data)
            except WireError:  # such as the empty message that opens a lane
                continue
            sender = self.directory.add(letter.sender, self._now)
            if sender is not None and (message := self._open(letter, sender)) is not None:
                yield message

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
            view = self.directory.addresses(runner.node.view if runner.node else ())
            model = Message(0, 0, 0, 0, 0, runner.held)
            self._say(sender, WELCOME, addresses=view, message=model)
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
        sender.is_live, sender.seen = True, now
        sender.work, sender.has_finished = letter.work, letter.has_finished
        if letter.says == ANSWER and was_live:  # the first one has waited for the connection
            sender.round_trip = max(0, min(CONNECTING, now - letter.stamp))
        elif letter.says == BYE:
            self.directory.drop(sender)
        for address in letter.addresses:
            self.directory.add(address, now)
        if sender.is_live != was_live:
            self._count_members()

    def _join(self, letter: Envelope, sender: Contact) -> None:
        model = letter.message.payload if letter.says == WELCOME and letter.message else None
        if type(model) is np.ndarray and len(model) == self._layout.size:
            self._enter(letter.team, letter.age, (model, letter.cycle, letter.round), letter.sender)
            for contact in filter(
                None, (self.directory.add(a, self._now) for a in letter.addresses)
            ):
                self._say(contact, HELLO, stamp=self._now)
        elif self._asked is None and letter.says != BYE:
            self._asked = sender, self._now + self._asking
            self._asking = min(2 * self._asking, HANDING_OVER)
            self._say(sender, JOIN)

    def _meet_stranger(self, letter: Envelope, sender: Contact) -> None:
        """Handle a peer with another model or other options. The newcomer gives way."""
        sender.is_live = False
        if letter.says == HELLO and self.runner is not None:
            self._say(sender, REFUSAL, description=self._description)
        elif letter.says == REFUSAL:
            differences = options.differences(self._description, dict(letter.description))
            text = f"the peer at {sender.address} has another model or options: {differences}"
            if self._yields_to(letter) and not self.directory.live():
                raise UsageError(text)
            if sender.id not in self._warned:
                self._warned.add(sender.id)
                LOG.warning("%s; it is left out", text)

    def _for_node(self, message: Message | None, sender: Contact) -> Message | None:
        """The message in this peer's terms; None if it is not one of the run."""
        if message is None or message.kind >= len(self._kinds):
            return None
        kind = self._kinds[message.kind]
        if not is_sound(kind, message.payload, message.number):
            return None
        return message._replace(kind=kind, source=sender.id, tick=self._now)

    # Sending.

    def _send(self, message: Message) -> None:
        """Send a message of the node, with the addresses of the ids in it."""
        if (contact := self.directory.get(message.target)) is not None:
            ids = message.payload if type(message.payload) is tuple else ()
            message = message._replace(kind=self._kinds.index(message.kind))
            self._say(contact, NODE, addresses=self.directory.addresses(ids), message=message)

    def _say(self, to: Contact, says: int, **fields: object) -> None:
        now, runner = self._now, self.runner
        letter = Envelope(says, self._post.address, self._mark, self._team, now - self._founded)
        letter = letter._replace(has_finished=self.has_finished, **fields)  # type: ignore[arg-type]
        needed_for = CONNECTING + (says in (JOIN, WELCOME)) * min(
            HANDING_OVER, 30 * self._layout.size
        )
        if runner is not None:
            letter = letter._replace(round=runner.round, cycle=runner.cycle, work=runner.work(now))
            needed_for += 4 * runner.pace.work * (says == NODE)
        is_large = letter.message is not None and type(letter.message.payload) is np.ndarray
        data = envelope.encode(letter.within_limits())
        if self._diary:
            self._diary.bytes_sent += len(data)
        self.directory.send(to, data, LARGE if is_large else SMALL, now, needed_for)
