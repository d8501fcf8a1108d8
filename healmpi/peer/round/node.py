"""One member in the streamed round: client of all fragments, hub of some, and maybe the leader."""

import collections
from collections.abc import Callable, Collection, Mapping, Sequence

import numpy as np

from healmpi.peer.round import events, messages
from healmpi.peer.round.absence import Absence
from healmpi.peer.round.client import Client
from healmpi.peer.round.control_variates import GradientExchange, codec_for
from healmpi.peer.round.events import Event
from healmpi.peer.round.fragment import Fragment
from healmpi.peer.round.heads import NO_HEAD, Entry, Head
from healmpi.peer.round.hub import FragmentHub
from healmpi.peer.round.leadership import Leadership
from healmpi.peer.round.messages import Message
from healmpi.peer.round.outbox import Outbox, Steps
from healmpi.peer.round.outliers import OutlierFilter
from healmpi.peer.round.planning import Planner
from healmpi.peer.round.views import Codec, Profile, Speed, View


class _Queues:
    """What a node's parts send. If they referred to the node, a cycle would keep its model alive."""

    def __init__(self, own_id: int):
        self._id = own_id
        self.outgoing: list[Event] = []
        self.to_itself = collections.deque[Message]()

    def send(self, receiver: int, message: Message) -> None:
        if receiver == self._id:
            self.to_itself.append(message)
        else:
            self.outgoing.append(events.Outgoing(receiver, message))


class RoundNode:
    """It takes steps, messages and the time, and returns events (events.py). Times are ticks.

    After any input its owner calls `set_profile`, and then `seal` and `run` in turn, until `seal`
    returns nothing. A founder's profile is current from the start.
    """

    def __init__(self, profile: Profile, fragments: Sequence[Fragment], planner: Planner, now: int):
        self._id = profile.id
        self._author = profile.author
        self._planner = planner
        self._queues = _Queues(profile.id)
        self._send = self._queues.send
        self._waits = profile.waits
        self._turn = 0
        self._never_current = set() if profile.is_current else {*range(len(fragments))}
        self._behind = {*self._never_current}
        self._absence = Absence()
        self._requests: set[tuple[int, type, int]] = set()  # since the last `run`
        self.view = View()
        self._events: list[Event] = []  # of the present call

        self._fragments = fragments
        self._outboxes = [Outbox(fragment, profile.author) for fragment in fragments]
        self._outliers = OutlierFilter(profile.id, fragments, self._outboxes)
        self._leadership = Leadership(profile, planner, self._send, now)
        self._client = Client(profile, fragments, self._outboxes, self._send, planner.scale)
        calls = planner.is_sparse and not planner.is_fixed
        self._hubs = [
            FragmentHub(profile.id, fragment, self._send, calls) for fragment in fragments
        ]
        self._exchanges = [GradientExchange(fragment, self._send) for fragment in fragments]
        self._serving: dict[int, FragmentHub] = {}
        self._follow_turn(max(fragment.head.turn for fragment in fragments))
        self._follow_view(now)

    @property
    def wake(self) -> int:
        """When `run` must be called even if nothing arrives."""
        hubs = (hub.wake for hub in self._working.values())
        return min(self._leadership.wake, self._client.wake, self._absence.ends_at, *hubs)

    @property
    def profile(self) -> Profile:
        return self._leadership.profile

    @property
    def link_speed(self) -> Speed:
        """What it has measured of its links."""
        meter = self._client.meter
        return Speed(round_trip=meter.round_trip, lag=meter.lag, rate=meter.rate, link=meter.link)

    @property
    def has_strangers(self) -> bool:
        """Whether it is connected to members that the view lacks."""
        return bool(self._leadership.strangers)

    @property
    def _working(self) -> dict[int, FragmentHub]:
        return {} if self.is_absent else self._serving

    @property
    def is_absent(self) -> bool:
        """Whether it is alone, and keeps its steps for the others' return."""
        return self._absence.keeps_steps and self.is_alone

    @property
    def is_alone(self) -> bool:
        return len(self.view.members) == 1

    @property
    def is_current(self) -> bool:
        """Whether it has had the team's head of each fragment."""
        return not self._never_current

    @property
    def is_rounded(self) -> bool:
        """Whether it has only the rounded values of some head."""
        return any(fragment.is_rounded for fragment in self._fragments)

    @property
    def has_unsent_steps(self) -> bool:
        return any(box.unsent for box in self._outboxes)

    def owes(self, index: int) -> bool:
        """Whether it has steps that the fragment's head lacks."""
        return not self._outboxes[index].is_empty

    def head_of(self, index: int) -> Head:
        return self._fragments[index].head

    def vectors_of(self, index: int) -> tuple[np.ndarray, np.ndarray]:
        """The values of a head, and its outer momentum."""
        return self._fragments[index].values, self._fragments[index].momentum

    def expected_values(self, index: int) -> np.ndarray:
        """Those of a head, plus the steps that it lacks."""
        return self._outboxes[index].expected()

    def _is_up_to_date(self, index: int) -> bool:
        """Whether its head of a fragment is the team's, as far as it knows."""
        hub = self._hubs[index]
        return hub.is_settled if hub.is_serving else self._client.is_up_to_date(index)

    def _is_exact(self, index: int) -> bool:
        return self._is_up_to_date(index) and not self._fragments[index].is_rounded

    def has_delivered(self, index: int) -> bool:
        """Whether another member, if there is any, has all its changes of a fragment."""
        if self.owes(index) or not (self._is_up_to_date(index) or self._client.follows(index)):
            return False
        if self.is_alone or index not in self._serving:
            return True
        last = self._fragments[index].head.mark_of(self._author)
        return self._hubs[index].feed.copied >= last.number

    @property
    def window(self) -> int:
        """How many of its changes may be under way."""
        own = self.profile
        pace = self.view.pace
        if own.is_leaving:
            return self._planner.most_window(self._last_codec)
        if self._id in self.view.awaited or not own.speed.rate:
            return max(1, pace.window)
        if own.speed.link and (own.is_behind or self._id in self.view.slow + self.view.weak):
            return self._planner.window_when_late(own.speed, pace.codec, self._client.meter.held)
        return self._planner.window_for(own.speed, pace.codec)

    def by_turn(self) -> list[int]:
        """The fragments in the order in which the team averages them next."""
        if self._waits:
            return [*range(len(self._fragments))]
        turns = [fragment.head.turn for fragment in self._fragments]
        return sorted(range(len(turns)), key=turns.__getitem__)

    # What its owner knows.

    def set_profile(self, profile: Profile, now: int) -> None:
        self._leadership.set_profile(profile)
        self._follow_view(now)

    def set_live(self, live: Collection[int], now: int) -> None:
        """Take the failure detector's list of the members that are connected."""
        self._leadership.set_live(live, now)

    def give_up_on_others(self, now: int) -> None:
        self._leadership.give_up_on_others(now)

    def end_absence(self) -> None:
        self._absence.end()

    def note_round_trips(self, latest: Mapping[int, int]) -> None:
        self._client.meter.note_round_trips(latest)

    # The member's own steps.

    def take_steps(self, index: int, steps: Steps, now: int) -> list[Event]:
        """Make them the head, or queue them for `seal`, or drop them if nobody needs them."""
        if self._may_train_alone(index, steps):
            self._train_alone(index, steps, now)
        elif steps.is_needed or (steps.is_last and self._fragments[index].has_error):
            self._outboxes[index].add(steps)
            are_kept = self.is_absent and self._outliers.passes_alone(index, steps)
            self._events.append(events.Queued(index, are_kept))
        return self._take_events()

    def _may_train_alone(self, index: int, steps: Steps) -> bool:
        if not (self.is_alone and steps.begin_at_head) or self.is_absent:
            return False
        if self.owes(index) or self._fragments[index].has_error:
            return False
        return self._outliers.passes_alone(index, steps)

    def seal(self, share_of: Callable[[int], float], now: int) -> list[events.Sealed]:
        """Make changes of queued steps as far as the window allows. `run` sends them.

        - share_of: returns the share of a fragment's queued steps; 0 if it is not known yet
        """
        if not (self.view.number and self.has_unsent_steps):
            return []
        self._outliers.screen(now)
        if self._absence.keeps_steps:
            return []
        room = self.window - sum(box.sealed is not None for box in self._outboxes)
        sealed: list[int] = []
        for index in self._sealing_order():
            box = self._outboxes[index]
            is_ready = box.unsent and not box.sealed and self._outliers.may_seal(index)
            if len(sealed) < room and is_ready and (share := share_of(index)):
                self._seal_fragment(index, share)
                sealed.append(index)
        self._client.send_changes(sealed, now)
        return [events.Sealed(index, is_probe=self._outliers.is_in_doubt) for index in sealed]

    def _seal_fragment(self, index: int, share: float) -> None:
        box = self._outboxes[index]
        assert box.unsent is not None
        codec = self._last_codec if box.unsent.is_last else self.view.pace.codec
        seal = box.seal_probe if self._outliers.is_in_doubt else box.seal
        seal(codec, share, self._weight, self._next_turn(box.unsent))
        assert box.sealed is not None
        box.sealed = box.sealed._replace(entry=self._outliers.label(index, box.sealed.entry))

    def _sealing_order(self) -> list[int]:
        """A slow member sends its oldest steps first. In turn, it might always miss the same ones."""
        order = self.by_turn()
        if self._id not in self.view.awaited and not self.profile.is_leaving:
            times = [box.unsent.training_ms if box.unsent else 0 for box in self._outboxes]
            order.sort(key=times.__getitem__, reverse=True)
        return order

    def _train_alone(self, index: int, steps: Steps, now: int) -> None:
        fragment = self._fragments[index]
        trained = fragment.trained
        if not (steps.is_empty and np.array_equal(steps.values[trained:], steps.base[trained:])):
            turn = max(self._next_turn(steps), fragment.head.turn)
            entry = Entry(self._author, self._weight, steps.training_ms)
            fragment.advance_alone(steps.values, entry, turn)
            self._follow_head(index, now)
        self._events = [events.TrainedAlone(index)]  # the loop has that head

    def send_gradient(self, index: int, mean: np.ndarray) -> None:
        """Answer a request. It uses up the array."""
        if (hub := self.view.hub_of(index)) is not None:
            codec = codec_for(self.view)
            payload = self._fragments[index].packer.pack(codec, mean)
            step_time = self.profile.speed.step_time
            self._send(hub, messages.Gradient(index, step_time, codec, payload))

    @property
    def _weight(self) -> int:
        return max(1, self.profile.weight)

    @property
    def _last_codec(self) -> Codec:
        """No change follows the last one to carry its error, so it has at least 8 bits."""
        pace = self.view.pace
        if self._planner.codec is None and self._planner.is_fast(self.profile.speed):
            return "none"
        return pace.codec if pace.codec in ("none", "bf16") else "int8"

    def _next_turn(self, steps: Steps) -> int:
        """If the loop waits, all changes of a step have one turn, and those of no step are late."""
        if self._waits:
            return self._turn + 1 if steps.training_ms or steps.is_last else 0
        self._turn += 1
        return self._turn

    def _follow_turn(self, turn: int) -> None:
        if not self._waits:
            self._turn = max(self._turn, turn)
        elif all(box.is_empty for box in self._outboxes):
            self._turn = min(fragment.head.turn for fragment in self._fragments)

    # Events.

    def _take_events(self) -> list[Event]:
        happened = self._events
        self._events = []
        return happened

    def run(self, now: int) -> list[Event]:
        """Do what is due. Only this method returns the messages to send."""
        self._follow_view(now)
        while self._queues.to_itself:
            self._handle(self._id, self._queues.to_itself.popleft(), now)
        for index, hub in self._working.items():
            was_rounded = self._fragments[index].is_rounded
            while hub.wake <= now and (move := hub.next_move(now)):
                self._fragments[index].apply(move)
                self._outliers.note_move(index, move.entries)
                self._follow_head(index, now)
                self._exchanges[index].after_move(self.view)
            if was_rounded and not self._fragments[index].is_rounded:
                self._events.append(events.RoundingKept(index))
        self._client.review(now)
        self._never_current -= {*filter(self._is_up_to_date, self._never_current)}
        self._behind -= {*filter(self._is_exact, self._behind)}
        self._renew_profile()
        self._requests.clear()
        self._events += map(events.LeftOut, self._outliers.left_out)
        self._outliers.left_out.clear()
        self._events += map(events.Cut, self._leadership.cuts)
        self._leadership.cuts.clear()
        self._events += self._queues.outgoing
        self._queues.outgoing.clear()
        return self._take_events()

    def _renew_profile(self) -> None:
        profile = self.profile
        is_behind = bool(self._behind)
        unreached = self._client.pinger.unreached
        if (is_behind, unreached) != (profile.is_behind, profile.unreached):
            self._leadership.set_profile(profile._replace(is_behind=is_behind, unreached=unreached))

    def _follow_view(self, now: int) -> None:
        """Take the leader's view, or as the leader make one."""
        self._leadership.review(now)
        self._take_view(now)
        self._absence.review(self.profile, now)

    def _take_view(self, now: int) -> None:
        view = self._leadership.view
        if view is self.view:
            return
        # An outer optimizer would take the steps of a whole absence for those of one round.
        if not len(self._fragments[0].momentum):
            self._absence.take_view(self.profile, self.view, view, now)
        if view.is_behind(self._id) and not self.view.is_behind(self._id):
            self._behind = {*range(len(self._fragments))}
            self._client.doubt_heads(now)
            self._renew_profile()
        gone = {member for member, _ in self.view.authors.items() - view.authors.items()}
        self.view = view
        for hub in self._hubs:
            hub.take_view(view, gone, now)
        self._serving = {index: hub for index, hub in enumerate(self._hubs) if hub.is_serving}
        self._client.take_view(view, gone, now)
        self._outliers.take_view(view)

    def receive(self, sender: int, message: Message, now: int) -> list[Event]:
        """Take another member's message. One that does not fit the model counts as lost."""
        self._client.note_arrival(sender, message, now)
        self._handle(sender, message, now)
        return self._take_events()

    def serve(self, newcomer: int, message: Message) -> None:
        """Answer a peer that is not in the team (newcomer.py)."""
        match message:
            case messages.Ping(is_reply=False):
                self._client.pinger.on_ping(newcomer, message)
            case messages.Poll(serial, sent_at, view_number, positions=()):
                if view_number < self.view.number:
                    self._send(newcomer, self.view)
                self._send(newcomer, messages.PollReply(serial, sent_at, ()))
            case messages.Pull(index, head) if head == NO_HEAD and index < len(self._fragments):
                if not self._is_repeated(newcomer, message):
                    self._send(newcomer, self._fragments[index].answer_to(message))

    def _handle(self, sender: int, message: Message, now: int) -> None:
        match message:
            case messages.Change():
                self._on_change(sender, message, now)
            case messages.Heartbeat():
                self._leadership.on_heartbeat(sender, message, now)
            case messages.Handover(view):
                self._leadership.on_handover(view, now)
            case View():
                self._leadership.on_view(sender, message, now)
                self._take_view(now)
            case messages.Ping():
                self._client.pinger.on_ping(sender, message)
            case messages.Poll():
                self._on_poll(sender, message, now)
            case messages.PollReply():
                self._client.on_reply(sender, message, now)
            case _ if message.fragment >= len(self._fragments):
                pass
            case messages.Move():
                self._on_move(sender, message, now)
            case messages.Position(index):
                self._hubs[index].on_position(sender, message)
            case messages.Call(index, number):
                if self._outboxes[index].is_empty or number > self._fragments[index].head.number:
                    self._events.append(events.Called(index))
            case messages.Pull() | messages.Fetch():
                self._on_request(sender, message, now)
            case messages.Shortcut(index) if sender == self.view.hub_of(index):
                self._on_shortcut(sender, message, now)
            case messages.State():
                self._on_state(sender, message, now)
            case messages.Gradient(index):
                self._exchanges[index].on_gradient(sender, message, self.view)
            case messages.GradientRequest(index) if sender == self.view.hub_of(index):
                self._events.append(events.GradientWanted(index))
            case messages.Correction(index, codec, payload) if sender == self.view.hub_of(index):
                packer = self._fragments[index].packer
                if packer.is_sound(codec, payload):
                    self._events.append(events.Corrected(index, packer.unpacked(codec, payload)))

    def _on_request(self, sender: int, request: messages.Pull | messages.Fetch, now: int) -> None:
        if self._is_repeated(sender, request):
            return
        if isinstance(request, messages.Pull):
            self._hubs[request.fragment].on_pull(sender, request, now)
        elif moves := self._client.on_fetch(sender, request, now):
            self._hubs[request.fragment].feed.note_fetched(sender, moves)

    def _is_repeated(self, sender: int, request: messages.Pull | messages.Fetch) -> bool:
        """The answer may be a whole fragment, so a heap of equal requests gets only one."""
        subject = sender, type(request), request.fragment
        is_repeated = subject in self._requests
        self._requests.add(subject)
        return is_repeated

    def _on_change(self, sender: int, change: messages.Change, now: int) -> None:
        index = change.position.fragment
        if index >= len(self._fragments):
            return
        if sender == self._id or self._fragments[index].accepts(change.codec, change.payload):
            self._hubs[index].on_change(sender, change, now)

    def _on_poll(self, sender: int, poll: messages.Poll, now: int) -> None:
        receipts = tuple(
            self._hubs[position.fragment].on_poll(sender, poll, position, now)
            for position in poll.positions
            if position.fragment < len(self._fragments)
        )
        self._send(sender, messages.PollReply(poll.serial, poll.sent_at, receipts))

    def _on_move(self, sender: int, move: messages.Move, now: int) -> None:
        """A child of the own head is taken from anybody, such as a former hub."""
        index = move.fragment
        fragment = self._fragments[index]
        if move.parent == fragment.head.id and fragment.accepts(move.codec, move.payload):
            fragment.apply(move)
            self._outliers.note_move(index, move.entries)
            self._client.note_head(sender, move, now)
            self._follow_head(index, now)

    def _on_shortcut(self, sender: int, shortcut: messages.Shortcut, now: int) -> None:
        index = shortcut.fragment
        if self._fragments[index].accepts_shortcut(shortcut):
            self._fragments[index].take_shortcut(shortcut)
            self._outliers.note_state(index)
            self._never_current.discard(index)
            self._behind.add(index)
            self._client.note_head(sender, shortcut, now)
            self._follow_head(index, now)

    def _on_state(self, sender: int, state: messages.State, now: int) -> None:
        """Only a hub merges, so that all get the same result."""
        index = state.fragment
        fragment = self._fragments[index]
        self._hubs[index].end_fetch(sender, now)
        if state.is_rounded and (index in self._serving or not fragment.is_rounded):
            is_wanted = False
        elif index in self._serving:
            is_finer = fragment.is_rounded and state.head.contains(fragment.head)
            is_wanted = is_finer or not fragment.head.contains(state.head)
        else:
            is_wanted = sender == self.view.hub_of(index) and state.head.contains(fragment.head)
        if is_wanted and fragment.accepts_state(state):
            fragment.install(state)
            self._outliers.note_state(index)
            self._hubs[index].feed.forget_copies()
            self._client.note_head(sender, state, now)
            self._follow_head(index, now)

    def _follow_head(self, index: int, now: int) -> None:
        fragment = self._fragments[index]
        box = self._outboxes[index]
        sealed = box.sealed
        is_hub = index in self._serving and not self.is_alone
        box.follow_head(
            max(0, fragment.head.number - self._hubs[index].feed.copied) if is_hub else 0
        )
        if sealed and box.sealed and box.sealed.serial != sealed.serial:
            self._client.send_changes([index], now)
        self._follow_turn(fragment.head.turn)
        self._hubs[index].follow_head(now)
        is_average = not (self.is_alone or index in self._never_current)
        self._events.append(events.NewHead(index, is_average))
