"""What nodes do for the ledger during a run: sign, check, spread proofs, and drop false hubs.

This code stands between a node and the network, so the learning rule does not notice it:

    leaving     `sign`: each model gets a record, after a Byzantine behaviour has altered it
    arriving    `ignores`: messages of dropped nodes are lost, as if these had crashed
                `before`: a model without a record is rejected; some answers are checked
    afterwards  `after`: note the inputs of new averages, and pass on proofs

Records and models are published in the folder, and the only messages are those that announce a
proof. So a run in which no node is dropped has the same messages and bits as without a ledger.

A node reads only records that were written before a message that it has received was sent, or
before the current cycle. So its results do not depend on how far other ranks have got.

A server that draws its clients signs a global model when it sends it, in a later round. A new server
passes on a model that it has not computed, and clients then check the record of the one that has.

A hub signs a group's average only after recomputing it. If inputs cannot be fetched, a check rejects
the model but drops nobody. Byzantine nodes sign what they send, and neither check nor pass on proofs.

Reading the folder takes no simulated time. The clients of a fixed server that is dropped continue
alone. A rank reads only the keys of its nodes. A newcomer continues its predecessor's key and log,
and is accepted even if that node was dropped.
"""

import contextlib
import functools
import struct
import time
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, cast

import numpy as np
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from healmpi import streams
from healmpi.algorithms.heal.exchange import HUB_AVERAGE
from healmpi.algorithms.heal.hub_averaging import Used
from healmpi.algorithms.heal.recording import Averaging
from healmpi.algorithms.heal.roles import GLOBAL_MODEL, STANDBY_MODEL
from healmpi.algorithms.heal.rule import Heal
from healmpi.algorithms.heal.settings import HEAVIEST
from healmpi.algorithms.records import same
from healmpi.config.configuration import Config
from healmpi.ledger import blocks, proofs
from healmpi.ledger.blocks import Cid, Damaged
from healmpi.ledger.folder import LedgerFolder, Log
from healmpi.ledger.proofs import Proof
from healmpi.ledger.records import ANSWERED, AVERAGED, TRAINED, Input, Record
from healmpi.messages import CLIENTS, MODEL, PROOF, Message, to_each
from healmpi.node import Action, EnterGroup, Event, GroupAveraged, Node, Step
from healmpi.state import Stateful
from healmpi.transport.interface import Facts

STEP_OF: dict[int, str] = {
    MODEL: TRAINED,
    HUB_AVERAGE: AVERAGED,
    GLOBAL_MODEL: ANSWERED,
    STANDBY_MODEL: ANSWERED,
}
"""The step whose output a message carries."""

STRANGERS = 10
"""Number of random nodes to which a node without peers announces a proof."""

DIGEST = struct.Struct("<8i")
"""The SHA-256 of a proof, as the ids of a message."""


class Member(Stateful):
    """What one node remembers for the ledger. Inputs are plain tuples, as checkpoints need.

    - rng: its random stream for checks and for the receivers of proofs
    - receipts: the answers that it has received since it last signed a trained model
    - waits_for: hub -> record of the model that the hub has not answered yet
    - unanswered: hub -> number of consecutive models that it has averaged without an answer
    - dropped: node -> the incarnation that is dropped, and the proof; None: it did not answer
    - fresh: proofs that it has not passed on yet
    - told_in: the last cycle in which it has repeated its proofs
    - collected: cycle, inputs and weight of its last average of clients
    - group: epoch of the hub group that it has entered last, the tick, and the members' weights
    - agreed: as a server that draws its clients, the cycle and inputs of its global model; None: it
      has not computed that model
    """

    agreed: tuple[int, list[tuple[Any, ...]]] | None = None

    def __init__(self, seed: int, node: int, incarnation: int):
        self.incarnation = incarnation
        self.rng = streams.picker(seed, "ledger", node, incarnation)
        self.receipts: list[tuple[Any, ...]] = []
        self.waits_for: dict[int, Cid] = {}
        self.unanswered: dict[int, int] = {}
        self.dropped: dict[int, tuple[int, Cid | None]] = {}
        self.fresh: list[Cid] = []
        self.told_in = 0
        self.collected: tuple[int, list[tuple[Any, ...]], int] = (0, [], 0)
        self.group: tuple[int, int, dict[int, int]] = (-1, 0, {})


class Names:
    """The CIDs of the models that this process holds, so that it hashes each array only once."""

    def __init__(self) -> None:
        self._of_array: dict[int, tuple[Cid, weakref.ref[np.ndarray]]] = {}
        self.arrays: weakref.WeakValueDictionary[Cid, np.ndarray] = weakref.WeakValueDictionary()

    def __call__(self, vector: np.ndarray) -> Cid:
        key = id(vector)
        if key not in self._of_array:
            cid, table = blocks.name_of(vector), self._of_array
            table[key] = cid, weakref.ref(vector, lambda _: table.pop(key, None))
            self.arrays[cid] = vector
        return self._of_array[key][0]


class Members:
    """The nodes of one rank as members of the ledger. Its methods raise OSError.

    - keys: the private key of each node of this rank
    - facts: receives the counters for the results

    The host sets:

    - incarnations: returns how often each node of the run was replaced
    - is_byzantine: whether a node alters models. It then signs what it sends, and checks nothing.
    """

    def __init__(
        self,
        config: Config,
        folder: LedgerFolder,
        keys: Mapping[int, Ed25519PrivateKey],
        facts: Facts,
    ):
        self._config, self._folder, self._run = config, folder, folder.run
        self._keys, self._facts, self._name = keys, facts, Names()
        self.incarnations: Callable[[], Sequence[int]] = lambda: [0] * config.run.nodes
        self.is_byzantine: Callable[[int], bool] = lambda node: False
        self._members: dict[int, Member] = {}
        self._cycle = self._cycle_start = 0
        # node -> its incarnation, and a tick by which all earlier ones had stopped sending
        self._replaced: dict[int, tuple[int, int]] = {}
        self._seconds = 0.0
        # The average among hubs that the current event has completed, and a group's inputs.
        self._combined: Averaging | None = None
        self._of_group: list[Input] = []
        # Whether any node of this rank has dropped another.
        self.has_dropped = False
        facts.add("ledger_us", 0)

    def begin_cycle(self, cycle: int, tick: int) -> None:
        """Called before the faults of a cycle."""
        self._cycle, self._cycle_start = cycle, tick
        for node, incarnation in enumerate(self.incarnations()):
            if incarnation > self._replaced.get(node, (0, 0))[0]:
                self._replaced[node] = incarnation, tick

    def _is_current(self, record: Record, sent: int) -> bool:
        """Whether the incarnation of a record could still send in this tick.

        Otherwise a false hub could sign as the node that it has replaced, and never be dropped.
        """
        incarnation, since = self._replaced.get(record.node, (0, 0))
        return record.incarnation >= incarnation or sent < since

    def _member(self, node: int) -> Member:
        """The state of a node. A newcomer remembers nothing, but continues the log."""
        member, incarnation = self._members.get(node), self.incarnations()[node]
        if member is None or member.incarnation != incarnation:
            member = self._members[node] = Member(self._config.run.seed, node, incarnation)
        return member

    @contextlib.contextmanager
    def _timed(self) -> Iterator[None]:
        started = time.perf_counter()
        yield
        whole, self._seconds = divmod(self._seconds + time.perf_counter() - started, 1e-6)
        self._facts.add("ledger_us", int(whole))

    # Signing.

    def sign(self, node: int, tick: int, actions: Sequence[Action]) -> None:
        """Publish a record for each model that these actions send."""
        sent = [
            one
            for one in actions
            if type(one) is EnterGroup
            or (type(one) is Message and one.kind in STEP_OF and one.payload is not None)
        ]
        if not sent:
            return
        with self._timed():
            member, answers = self._member(node), set[int]()
            for one in sent:
                if type(one) is EnterGroup:
                    self._sign_entry(node, tick, one)
                    continue
                assert type(one) is Message
                if one.kind == MODEL:
                    record = self._sign_trained(node, tick, one.cycle, one.payload, _weight(one))
                    member.waits_for[one.target] = record.cid
                elif one.kind == HUB_AVERAGE:
                    self._sign_average(node, tick, one.payload, one.number)
                elif id(one.payload) not in answers:
                    answers.add(id(one.payload))
                    self._sign_answer(node, tick, one.payload)

    def _sign_trained(
        self, node: int, tick: int, cycle: int, vector: np.ndarray, weight: int
    ) -> Record:
        member = self._member(node)
        record = self._signed(node, TRAINED, cycle, vector, weight)
        if record is None:
            self._count_unanswered(node, member)
            receipts, member.receipts = member.receipts, []
            record = self._publish(node, tick, TRAINED, cycle, receipts, vector, weight)
        return record

    def _sign_average(
        self, node: int, tick: int, vector: np.ndarray, weight: int, group: int | None = None
    ) -> Record:
        cycle, inputs, _ = self._member(node).collected
        known = self._signed(node, AVERAGED, cycle, vector, weight) if group is None else None
        return known or self._publish(node, tick, AVERAGED, cycle, inputs, vector, weight, group)

    def _sign_entry(self, node: int, tick: int, entry: EnterGroup) -> None:
        member, weights = self._member(node), dict(zip(entry.members, entry.weights, strict=True))
        member.group = entry.epoch, tick, {hub: one for hub, one in weights.items() if one}
        # A correct hub does not sign a weight that the coordinator has changed.
        weight = weights[node] if self.is_byzantine(node) else member.collected[2]
        if weight:
            self._sign_average(node, tick, entry.vector, weight, entry.epoch)

    def _sign_answer(self, node: int, tick: int, vector: np.ndarray) -> None:
        draws = self._config.chosen.server_draws
        agreed = self._member(node).agreed if draws else self._agreed(node, tick)
        if agreed is not None:
            cycle, inputs = agreed
            self._publish(node, tick, ANSWERED, cycle, inputs, vector, 1)

    def _agreed(self, node: int, tick: int) -> tuple[int, list[tuple[Any, ...]]]:
        """The cycle and the inputs of the global model that the current event has completed."""
        assert self._combined is not None
        _, cycle, used, _ = self._combined
        inputs = self._of_group
        if used is not None:
            inputs = []
            for hub, its_cycle, average, weight in used:
                if hub == node:
                    _, _, own_weight = self._member(node).collected
                    source = self._sign_average(node, tick, average, own_weight)
                else:
                    source = self._source(AVERAGED, (hub, its_cycle, average, weight))
                inputs.append(source.as_input(weight))
        return cycle, [tuple(one) for one in inputs]

    def _signed(
        self, node: int, step: str, cycle: int, vector: np.ndarray, weight: int
    ) -> Record | None:
        """The record of a node of this rank for this output, if it has signed one."""
        wanted = step, cycle, self._name(vector), weight, self._member(node).incarnation
        for one in reversed(self._folder.log(node).recent):
            if (one.step, one.cycle, one.model, one.weight, one.incarnation) == wanted:
                return one
        return None

    def _source(self, step: str, used: Used) -> Record:
        """The record with which a model of another node was accepted.

        That node may have signed the model with other weights, too. With one of those records as
        its input, the hub would be proven false.
        """
        node, cycle, vector, weight = used
        wanted = step, cycle, self._name(vector)

        def fits(one: Record) -> bool:
            # Hubs limit the weights of other hubs, but not those of clients.
            used = min(one.weight, self._run.largest_weight) if step == AVERAGED else one.weight
            return (one.step, one.cycle, one.model) == wanted and used == weight

        found = self._search(node, fits)
        if found is None:
            raise OSError(f"a record of node {node} has disappeared from {self._folder.path}")
        return found

    def _publish(
        self,
        node: int,
        tick: int,
        step: str,
        cycle: int,
        inputs: Sequence[tuple[Any, ...]],
        vector: np.ndarray,
        weight: int,
        group: int | None = None,
    ) -> Record:
        log = self._folder.log(node)
        record = Record.sign(
            self._keys[node],
            run=self._run.cid,
            node=node,
            incarnation=self._member(node).incarnation,
            index=log.last.index + 1 if log.last else 0,
            previous=log.last.cid if log.last else None,
            cycle=cycle,
            tick=int(tick),
            step=step,
            inputs=tuple(Input(*one) for one in inputs),
            model=self._name(vector),
            weight=weight,
            group=group,
        )
        self._facts.add("ledger_stored_bytes", log.append(record, vector))
        return record

    # Reading the folder. The traffic is counted for each node, even if its rank has the data.

    def _search(self, node: int, wanted: Callable[[Record], bool]) -> Record | None:
        try:
            return self._folder.log(node).search(wanted)
        except Damaged:
            return None

    def _fetch(self, node: int, wanted: Callable[[Record], bool]) -> Record:
        """Fetch a signed record of a node. Raises Damaged if there is none."""
        found = self._search(node, wanted)
        if found is None:
            raise Damaged(f"a record of node {node} is missing")
        self._facts.add("ledger_fetched_bytes", len(found.data))
        return found

    def _fetch_inputs(self, record: Record) -> list[Record]:
        return [
            self._fetch(node, lambda one: one.cid == cid)  # noqa: B023 - called immediately
            for node, cid, _, _ in record.inputs
        ]

    def _model(self, reader: int, node: int, cid: Cid) -> np.ndarray:
        """Fetch a model of a node. Raises Damaged."""
        vector = self._name.arrays.get(cid)
        if vector is None:
            vector = self._name.arrays[cid] = self._folder.log(node).model(cid)
        self._facts.add("ledger_fetched_bytes", 0 if reader == node else vector.nbytes)
        return vector

    def _current(self, node: int) -> Log:
        """The log of a node, with all records that can be read."""
        log = self._folder.log(node)
        if node not in self._keys:
            with contextlib.suppress(Damaged):
                log.refresh()
        return log

    # Arriving.

    def ignores(self, message: Message) -> bool:
        """Whether the receiver of a message has dropped its sender."""
        dropped = self._member(message.target).dropped.get(message.source)
        return dropped is not None and dropped[0] == self.incarnations()[message.source]

    def before(self, node: Node, event: Event) -> Event:
        """Return the event as the node may see it."""
        rule = cast(Heal, node.rule)
        rule.averagings, self._combined = [], None
        if type(event) is GroupAveraged:
            with self._timed():
                return self._average_again(node.id, event)
        if type(event) is not Step or not any(
            one.kind in STEP_OF or one.kind == PROOF for one in event.messages
        ):
            return event
        with self._timed():
            return Step(event.tick, [one for one in event.messages if self._accepts(one)])

    def _accepts(self, message: Message) -> bool:
        if message.kind == PROOF:
            self._learn(message)
            return False
        if message.kind not in STEP_OF or message.payload is None:
            return True
        step = STEP_OF[message.kind]
        wanted = step, message.tick, self._name(message.payload), _weight(message)
        # Without common cycles an answer has the cycle of its client, not that of the hub.
        is_for_drawn = step == ANSWERED and self._config.chosen.server_draws
        any_cycle = is_for_drawn or (step == ANSWERED and not self._run.lockstep)

        def fits(one: Record) -> bool:
            return (
                (one.step, one.tick, one.model, one.weight) == wanted
                and (any_cycle or one.cycle == message.cycle)
                and self._is_current(one, message.tick)
            )

        try:
            if is_for_drawn and self._search(message.source, fits) is None:
                record = self._earlier_answer(message)
            else:
                record = self._fetch(message.source, fits)
            return step != ANSWERED or self._accepts_answer(message.target, record)
        except Damaged:
            self._facts.add("models_unproven")
            return False

    def _earlier_answer(self, message: Message) -> Record:
        """Fetch the record of a global model that a new server passes on. Raises Damaged."""
        model = self._name(message.payload)

        def fits(one: Record) -> bool:
            return (one.step, one.model) == (ANSWERED, model) and one.tick < message.tick

        for node in range(self._run.nodes):
            self._current(node)  # so that all ranks find the same one of several records
            with contextlib.suppress(Damaged):
                return self._fetch(node, fits)
        raise Damaged("no server has signed the global model")

    def _accepts_answer(self, node: int, record: Record) -> bool:
        """Keep the receipt of a global model, and check some. Raises Damaged."""
        member, rate = self._member(node), self._config.ledger.check_rate
        member.receipts.append(tuple(record.as_input(1)))
        member.waits_for.pop(record.node, None)
        member.unanswered.pop(record.node, None)
        if rate and member.rng.random() < rate and not self.is_byzantine(node):
            self._facts.add("checks")
            proof = self._check(node, record)
            if proof is None:
                (source,) = member.rng.sample(record.inputs, 1)
                average = self._fetch(source.node, lambda one: one.cid == source.record)
                proof = self._check(node, average)
            if proof is not None:
                self._folder.store_proof(proof.cid, proof.data, node)
                self._facts.add("proofs_found")
                self._facts.add("proof_bytes", len(proof.data))
                self._facts.counts.setdefault("first_proof_cycle", self._cycle)
                self._drop(node, proof.record.node, proof.record.incarnation, proof.cid)
                return False
        return True

    def _check(self, node: int, record: Record) -> Proof | None:
        """Look for a contradiction in the hub's log, then recompute. Raises Damaged."""
        other = self._current(record.node).find(
            lambda one: one.index <= record.index and proofs.contradict(one, record)
        )
        if other is not None:
            return proofs.of_equivocation(other, record)
        model = functools.partial(self._model, node)
        return proofs.check(self._run, record, self._fetch_inputs(record), model)

    def _average_again(self, node: int, event: GroupAveraged) -> GroupAveraged:
        """Compute the average of a hub group from what its members have signed.

        A collective does not show a hub the other vectors. If the hub signed its result unseen, a
        member could contribute one vector, sign another, and have correct hubs proven false.
        """
        member = self._member(node)
        (epoch, entered, agreed), cycle = member.group, member.collected[0]
        if epoch != event.epoch:
            return event

        def is_entry(one: Record) -> bool:
            # In lockstep, a group keeps its epoch from cycle to cycle.
            return (
                (one.step, one.group, one.weight) == (AVERAGED, epoch, agreed.get(one.node))
                and (one.cycle == cycle or not self._run.lockstep)
                and self._is_current(one, entered)
            )

        sources, vectors = [], []
        for hub in agreed:
            try:
                source = self._fetch(hub, is_entry)
                vectors.append(self._model(node, hub, source.model))
                sources.append(source)
            except Damaged:
                self._facts.add("models_unproven")
        weights = [one.weight for one in sources]
        result, places = self._config.chosen.average.among_hubs.sift(vectors, weights)
        self._of_group = [sources[place].as_input(weights[place]) for place in places]
        return event if same(result, event.vector) else event._replace(vector=result)

    # After an event.

    def after(self, node: Node, tick: int, last_tick: int) -> list[Action]:
        """Note what the node has averaged. Returns the messages that pass on its proofs.

        last_tick: messages must arrive before this tick
        """
        averagings = cast(Heal, node.rule).averagings or ()
        for one in averagings:
            if one.among == CLIENTS:
                with self._timed():
                    self._note_collected(node.id, tick, one)
            else:
                self._combined = one
        if self._config.chosen.server_draws:
            self._note_agreed(node, tick)
        return self._spread(node, tick) if self.has_dropped and tick + 1 < last_tick else []

    def _note_agreed(self, node: Node, tick: int) -> None:
        """Keep the inputs of a server's global model until it sends that model."""
        member = self._member(node.id)
        if not cast(Heal, node.rule).has_own_average:
            member.agreed = None
        elif self._combined is not None:
            with self._timed():
                member.agreed = self._agreed(node.id, tick)

    def _note_collected(self, node: int, tick: int, averaging: Averaging) -> None:
        inputs = []
        for client, cycle, vector, weight in averaging.used or ():
            if client == node:
                source = self._sign_trained(node, tick, cycle, vector, weight)
            else:
                source = self._source(TRAINED, (client, cycle, vector, weight))
            inputs.append(tuple(source.as_input(weight)))
        self._member(node).collected = averaging.cycle, inputs, averaging.weight

    # Dropping nodes.

    def _drop(self, node: int, other: int, incarnation: int, proof: Cid | None) -> None:
        """Let a node drop another, unless a newcomer has replaced that one since its record."""
        member = self._member(node)
        known = member.dropped.get(other, (-1, None))
        if other == node or incarnation < self.incarnations()[other]:
            return
        incarnation = self.incarnations()[other]  # a false hub may have signed a later one
        if known[0] != incarnation:
            self._facts.add("drops")
            self._facts.counts["last_drop_cycle"] = self._cycle
        elif known[1] is not None or proof is None:
            return
        member.dropped[other], self.has_dropped = (incarnation, proof), True
        member.fresh += [proof] if proof else []

    def _spread(self, node: Node, tick: int) -> list[Action]:
        """Announce new proofs to the whole view, and old ones to a random peer in each cycle.

        The repetition reaches newcomers, and nodes whose messages were lost. A client that has
        dropped its only server turns to random nodes of the run.
        """
        member, sent = self._member(node.id), list[Action]()
        if not member.fresh and member.told_in == self._cycle:
            return sent
        fresh, member.fresh, member.told_in = member.fresh, [], self._cycle
        peers = sorted(set(node.overlay.peers()) - member.dropped.keys())
        if member.dropped and not peers:
            others = sorted(set(range(self._run.nodes)) - member.dropped.keys() - {node.id})
            peers = sorted(member.rng.sample(others, min(STRANGERS, len(others))))
        for other, (incarnation, proof) in sorted(member.dropped.items()):
            if proof is not None and peers and incarnation == self.incarnations()[other]:
                targets = peers if proof in fresh else [member.rng.choice(peers)]
                digest = DIGEST.unpack(proof[-DIGEST.size :])
                sent += to_each(targets, PROOF, node.id, node.cycle, tick, digest, other)
        return sent

    def _learn(self, message: Message) -> None:
        """Fetch and verify an announced proof, unless the node has one against the accused."""
        node = message.target
        incarnation, known = self._member(node).dropped.get(message.number, (-1, None))
        if self.is_byzantine(node) or (
            known and incarnation == self.incarnations()[message.number]
        ):
            return
        with contextlib.suppress(Damaged):
            path = self._folder.proof_path(blocks.CBOR + DIGEST.pack(*message.payload))
            data = self._folder.read_proof(path)
            self._facts.add("ledger_fetched_bytes", len(data))
            proof = proofs.verified(self._run, data)
            self._drop(node, proof.record.node, proof.record.incarnation, proof.cid)

    def _count_unanswered(self, node: int, member: Member) -> None:
        """Count the hubs that have averaged the node's last model, and have not answered.

        A lost answer looks the same, so there is no proof, and each node decides for itself.
        """
        waits_for, member.waits_for = member.waits_for, {}
        limit = self._config.ledger.unanswered_limit
        for hub, cid in sorted(waits_for.items()) if limit else ():
            averaged = self._average_with(hub, cid)
            if averaged is not None:
                self._facts.add("ledger_fetched_bytes", len(averaged.data))
                member.unanswered[hub] = member.unanswered.get(hub, 0) + 1
                if member.unanswered[hub] >= limit:
                    del member.unanswered[hub]
                    self._drop(node, hub, averaged.incarnation, None)

    def _average_with(self, hub: int, trained: Cid) -> Record | None:
        """The record in which a hub has used this input before the current cycle."""
        return self._current(hub).find(
            lambda one: (
                one.tick < self._cycle_start and any(used.record == trained for used in one.inputs)
            )
        )

    # Checkpoints.

    def state(self) -> Any:
        """The state for a checkpoint. It refers to the files, which are written to the disk."""
        return {
            node: (self._folder.log(node).sync(), self._member(node).state()) for node in self._keys
        }

    def restore(self, state: Any) -> None:
        """Restore what `state` returned. It lacks the nodes of dead ranks. Raises Damaged."""
        for node in self._keys:
            self._folder.log(node).cut(state[node][0] if node in state else None)
            if node in state:
                self._member(node).restore(state[node][1])
        self.has_dropped = any(member.dropped for member in self._members.values())


def _weight(message: Message) -> int:
    """The weight that a message claims for its model."""
    if STEP_OF[message.kind] == ANSWERED:
        return 1
    return message.number if message.kind == HUB_AVERAGE else min(message.number, HEAVIEST) or 1
