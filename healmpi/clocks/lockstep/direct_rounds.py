"""Direct rounds: a fast path that passes models from rule to rule, without nodes and transport.

If one process hosts all nodes and nothing can lose or alter a message, the transport and the fault
boundary only pass messages on. If the model is small, this takes a quarter of a cycle's time. Here
the rules get the same calls in the same order and ticks as from `LockstepDriver._run_tick`, so
models, traffic and the number of ticks are the same. `LockstepDriver._has_direct_rounds` decides
when this applies.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence

from healmpi.faults.boundary import Traffic
from healmpi.learning.learners.learner import TrainResult
from healmpi.messages import Message
from healmpi.node import NEVER, Action, Rule, Train, Trained
from healmpi.transport.interface import source_of

Trainer = Callable[[Sequence[tuple[int, Train]]], Sequence[TrainResult]]
"""Trains the models of these nodes."""


def run_rounds(
    rules: Mapping[int, Rule], tick: int, cycle: int, train: Trainer, traffic: Traffic
) -> int:
    """Run a learning round of all live nodes, beginning in this tick.

    rules: the rule of each live node, by ascending id. See `Rule.direct` for what they may do.

    Returns the number of ticks in which something happened.
    """
    sent: list[Message] = []
    wanted: list[tuple[int, Train]] = []

    def collect(node: int, actions: Sequence[Action]) -> None:
        for action in actions:
            if type(action) is Message:
                sent.append(action)
            else:
                assert type(action) is Train
                wanted.append((node, action))

    for node, rule in rules.items():
        collect(node, rule.begin(tick, cycle))
    ticks = 1
    while True:
        if wanted:
            results, wanted = train(wanted), []
            for node, model, loss, _, _, steps in results:
                collect(node, rules[node].end_training(Trained(tick, model, steps, loss)))
        inbox: defaultdict[int, list[Message]] = defaultdict(list)
        if sent:
            traffic.passed(sent, rules)
            for message in sorted(sent, key=source_of):
                inbox[message.target].append(message)
        tick = tick + 1 if sent else min((rule.wake for rule in rules.values()), default=NEVER)
        if tick == NEVER:
            return ticks
        ticks, sent = ticks + 1, []
        for node, rule in rules.items():
            if node in inbox:
                collect(node, rule.receive(tick, inbox[node]))
            if rule.wake <= tick:
                collect(node, rule.alarm(tick))
