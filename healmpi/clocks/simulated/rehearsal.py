"""Finds out how much a custom rule sends, by letting all nodes play some rounds before the run.

Deadlines allow for `Rule.vector_size`, by default a whole model. A rule that sends less, and does
not say so, would wait as long as one that sends everything. The default period allows for the
traffic of an average round.

Nothing is trained here: a training adds noise. The result is all that a node sends or receives in a
round, not its largest message. So the pieces of a model count together, and whatever has to share a
link still arrives in time. results/custom_rule.py tells if the run sends more than its rehearsal.
"""

import contextlib
import io
import math
import warnings
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

import numpy as np

from healmpi import streams
from healmpi.algorithms.averaging import Counts
from healmpi.algorithms.codecs.codec import carries_model, exact_floats, floats_sent
from healmpi.clocks.load import Rehearsed, load_of
from healmpi.clocks.period import lockstep_cycle
from healmpi.config.configuration import Config
from healmpi.config.sections import REALTIME, SIMULATED
from healmpi.learning.learners.learner import Learner
from healmpi.learning.rates import LearningRate
from healmpi.messages import HEADER_BYTES, Message, counts_as_model, values_in
from healmpi.node import HUBS, Action, CycleStarted, EnterGroup, Node, Setup, Step, Train, Trained
from healmpi.node.pace import Pace
from healmpi.overlay.topology import Start

MOST_ROUNDS = 128
"""Enough to meet a rule that sends a whole model in every hundredth round."""

FEWEST_ROUNDS = 8

WORK_FLOATS = 2**27
"""Limit of rounds times nodes times floats in a model. It keeps a rehearsal to a few seconds."""

NODE_FLOATS = 10_000
"""The round of a node takes about as long as computing with this many further floats."""

CHANGES = (1.0, 1e-2, 1e-4)
"""Scales of the noise, in turn. A rule that sends the changes above a threshold shows its most."""

LOSS = 1.0
"""The loss that each training reports."""

PACE = Pace(asynchronous=True)


def is_needed(config: Config) -> bool:
    """Whether the timing of the run depends on what a custom rule sends."""
    chosen = config.chosen
    has_profile = config.clock.kind == SIMULATED and config.network.profile != "none"
    has_links = has_profile or config.clock.kind == REALTIME
    is_custom = config.learns and chosen.choices["rule"].own
    # Hubs average whole vectors without messages.
    among_peers = chosen.rule.needs != HUBS
    return has_links and is_custom and among_peers


def declares_size(config: Config) -> bool:
    """Whether the rule overrides `vector_size`."""
    return sum("vector_size" in vars(base) for base in config.chosen.rule.__mro__) > 1


def floats_in_round(config: Config, learner: Learner, samples: Sequence[int]) -> Rehearsed:
    """The floats that a node sends or receives in a round, packed and with headers.

    samples: the number of samples of each node
    """
    affordable = WORK_FLOATS // (config.run.nodes * (learner.size + NODE_FLOATS))
    if affordable < FEWEST_ROUNDS:
        return Rehearsed()
    model_floats = load_of(config, learner.size, learner.buffers, samples).largest
    try:
        with silenced():
            rehearsal = Rehearsal(config, learner, samples)
            found = rehearsal.floats(min(affordable, MOST_ROUNDS), model_floats)
    except Exception:
        # A rule need not cope with noise. If it is faulty, the run itself says so.
        return Rehearsed()
    has_own_deadlines = config.clock.kind == SIMULATED and not declares_size(config)
    return found if has_own_deadlines else found._replace(most=0)


@contextlib.contextmanager
def silenced() -> Iterator[None]:
    """What a rule prints about noise would only confuse."""
    with (
        contextlib.redirect_stdout(io.StringIO()),
        contextlib.redirect_stderr(io.StringIO()),
        warnings.catch_warnings(action="ignore"),
    ):
        yield


class Rehearsal:
    """All nodes of a run without faults. A message takes one tick, and a training none."""

    def __init__(self, config: Config, learner: Learner, samples: Sequence[int]):
        self._config = config
        self._learner = learner
        self._samples = samples
        float_bytes = 1e6 * config.network.model_mb / learner.whole_size or 4
        self._header_floats = math.ceil(HEADER_BYTES / float_bytes)
        self._rng = streams.generator(config.run.seed, "rehearsal")
        self._noise = self._rng.standard_normal(learner.size, np.float32)
        self._noise.flags.writeable = False
        self._nodes = [self._node(node) for node in range(config.run.nodes)]
        self._under_way: list[Message] = []

    def _node(self, node: int) -> Node:
        run = self._config.run
        chosen = self._config.chosen
        start = Start(node, range(run.nodes), 1, streams.picker(run.seed, "overlay", node, 0))
        overlay = chosen.topology.overlay(start)
        rate = LearningRate(chosen.learner.settings, run.cycles, self._steps(node))
        setup = Setup(
            node=node,
            nodes=run.nodes,
            settings=chosen.rule_settings,
            overlay=overlay,
            model=self._noise,
            rng=streams.picker(run.seed, "learning", node, 0),
            average=chosen.average.at(node, Counts()),
            samples=self._samples[node],
            rate=chosen.learner.plain_rate(chosen.task) or 0.0,
            pace=PACE,
            shared=True,
            buffers=self._learner.buffers,
            seed=run.seed,
            learning_rate=None if chosen.task.has_optimizer else rate,
            parameters=self._learner.places,
            steps=self._steps(node),
        )
        return Node(node, overlay, chosen.rule(setup), PACE)

    def _steps(self, node: int) -> int:
        return self._config.chosen.learner.steps_of_job(self._samples[node])

    def floats(self, rounds: int, model_floats: int) -> Rehearsed:
        """See `floats_in_round`. It ends early if a node sends whole models in its usual rounds."""
        most = traffic = 0
        all_sent: Counter[int] = Counter()
        all_received: Counter[int] = Counter()
        has_model = False
        for cycle in range(1, rounds + 1):
            sent: Counter[int] = Counter()
            received: Counter[int] = Counter()
            for action in self._cycle(cycle):
                if type(action) is EnterGroup:
                    return Rehearsed()
                if type(action) is Message and action.kind in self._config.chosen.rule.kinds:
                    floats = self._header_floats + self._packed_floats(action)
                    sent[action.source] += floats
                    received[action.target] += floats
                    most = max(most, sent[action.source], received[action.target])
                    has_model = has_model or counts_as_model(action)
            all_sent += sent
            all_received += received
            traffic = max((all_sent | all_received).values(), default=0) // cycle
            if cycle >= 2 * FEWEST_ROUNDS and traffic >= model_floats:
                break
        return Rehearsed(most if has_model and most < model_floats else 0, max(1, traffic))

    def _packed_floats(self, message: Message) -> int:
        length = 0 if message.payload is None else len(message.payload)
        if not carries_model(message):
            return length
        values = len(values_in(message))
        exact = exact_floats(values, self._learner.size, self._learner.buffers)
        common_model = self._config.chosen.rule.common_model
        _, largest = floats_sent(self._config.rule, values, exact, common_model=common_model)
        return largest + length - values

    def _cycle(self, cycle: int) -> Iterator[Action]:
        """Play a cycle, and yield the actions of all nodes."""
        ticks = lockstep_cycle(self._config.chosen, learns=True)
        first = cycle * ticks
        for tick in range(first, first + ticks):
            inboxes = defaultdict(list)
            for message in self._under_way:
                inboxes[message.target].append(message)
            self._under_way = []
            for node in self._nodes:
                if node.id in inboxes or node.wake <= tick:
                    yield from self._handle(node, Step(tick, inboxes[node.id]))
                if tick == first:
                    yield from self._handle(node, CycleStarted(tick, cycle))

    def _handle(self, node: Node, event: CycleStarted | Step | Trained) -> Iterator[Action]:
        for action in node.handle(event):
            yield action
            if type(action) is Message:
                self._under_way.append(action)
            elif type(action) is Train:
                noise = np.roll(self._noise, self._rng.integers(len(self._noise)))
                model = action.model + CHANGES[node.cycle % len(CHANGES)] * noise
                trained = Trained(event.tick, model, self._steps(node.id), LOSS)
                yield from self._handle(node, trained)
