"""When a node calls its overlay and its rule, as custom ones see it (docs/extending.md)."""

import numpy as np
import pytest

from healmpi.messages import MODEL, PROOF, Message
from healmpi.node import NEVER, CycleStarted, Node, Overlay, Rule, Setup, Step, Train, Trained
from healmpi.node.lineage import Lineage
from healmpi.node.pace import Pace
from healmpi.settings import Misuse

START = np.float32([1, 2])
TIMED = Pace(hop=10, asynchronous=True)
FOR_OVERLAY = Message(PROOF, 1, 0, 2, 90)
FOR_RULE = Message(MODEL, 2, 0, 1, 95, START)


class EchoOverlay(Overlay):
    """Returns each call as its action. It has all that it needs after any message."""

    offsets = (1, 3, 4)
    ticks = 6
    kinds = frozenset([PROOF])
    is_answered = False

    def advance(self, offset, tick, cycle):
        return [("advance", offset, tick, cycle)]

    def receive(self, tick, messages):
        self.is_answered = True
        return []

    def has_all(self):
        return self.is_answered


class EchoRule(Rule):
    """Returns each call as its action. A round lasts 500 ticks, or until a message arrives."""

    message_vectors = ("model", "momentum")

    def begin(self, tick, cycle):
        self.wake = tick + 500
        return [("begin", tick, cycle)]

    def receive(self, tick, messages):
        self.wake = tick
        return [("receive", tick, [message.source for message in messages])]

    def alarm(self, tick):
        self.wake = NEVER
        return [("alarm", tick)]


def new_node(pace=TIMED, lineage=None):
    overlay = EchoOverlay()
    rule = EchoRule(Setup(0, 3, None, overlay, START, None, None, pace=pace, lineage=lineage))
    return Node(0, overlay, rule, pace)


def in_round():
    node = new_node()
    assert node.handle(CycleStarted(100, 3, stepped=True)) == [("begin", 100, 3)]
    return node


@pytest.mark.parametrize("learns", [True, False])
@pytest.mark.parametrize("pace", [Pace(), TIMED])
def test_the_overlay_steps_at_its_offsets_and_then_the_round_begins(pace, learns):
    node = new_node(pace)
    assert node.is_idle and not node.is_stepping and node.cycle == 0
    calls = node.handle(CycleStarted(100, 3, learns))
    for _ in range(5 if learns else 3):
        calls += node.handle(Step(node.wake, ()))
    expected = [("advance", offset, 100 + offset * pace.hop, 3) for offset in (1, 3, 4)]
    if learns:
        expected += [("begin", 100 + 6 * pace.hop, 3), ("alarm", 600 + 6 * pace.hop)]
    assert calls == expected
    assert node.is_idle


@pytest.mark.parametrize(("hop", "offsets", "wake"), [(1, [], 103), (2, [3, 4], 106)])
def test_an_overlay_with_all_answers_goes_on_at_once_except_in_lockstep(hop, offsets, wake):
    node = new_node()
    node.set_pace(Pace(hop=hop))
    node.handle(CycleStarted(100, 3))
    node.handle(Step(100 + hop, ()))
    assert node.receive(102, [FOR_OVERLAY]) == [("advance", offset, 102, 3) for offset in offsets]
    assert (node.wake, node.rule.pace.hop) == (wake, hop)


@pytest.mark.parametrize("messages", [[FOR_RULE], [FOR_OVERLAY, FOR_RULE]])
def test_a_deadline_that_a_message_brings_forward_is_handled_in_its_tick(messages):
    assert in_round().receive(120, messages) == [("receive", 120, [2]), ("alarm", 120)]


@pytest.mark.parametrize(
    ("tick", "is_training", "attributes", "calls"),
    [
        (599, False, {}, []),
        (600, False, {}, [("alarm", 600), ("begin", 600, 4)]),
        (600, True, {}, [("alarm", 600)]),
        (600, True, {"trains_as_hub": True}, [("alarm", 600)]),
        (599, False, {"waits_in_vain": lambda: True}, [("alarm", 599), ("begin", 599, 4)]),
        (599, True, {"follows_rounds": True}, [("begin", 599, 4)]),
    ],
)
def test_a_round_is_skipped_while_the_last_one_continues(tick, is_training, attributes, calls):
    node = in_round()
    node.training = is_training
    vars(node.rule).update(attributes)
    assert node.handle(CycleStarted(tick, 4, stepped=True)) == calls
    assert node.rule.busy is is_training


def test_no_round_begins_if_the_last_one_ends_with_a_training():
    node = in_round()
    training = Train(START)

    def train(tick):
        node.rule.wake = NEVER
        return [training]

    node.rule.alarm = train
    assert node.handle(CycleStarted(600, 4, stepped=True)) == [training]


def test_a_restart_ends_the_round():
    node = in_round()
    node.restart()
    assert node.is_idle
    assert node.handle(Step(600, ())) == []


def test_the_ages_of_used_models_are_reported_once():
    node = new_node()
    node.rule.record_update(100, 3, [FOR_RULE])
    node.rule.record_update(110, 4, [FOR_RULE])
    assert node.take_ages() == [(5, 2), (15, 3)]
    assert node.take_ages() == []


def test_a_rule_hands_over_its_last_average_and_not_what_it_has_trained_since():
    node = new_node(lineage=Lineage())
    node.rule.record_update(100, 3, [FOR_RULE])
    node.handle(Trained(110, 2 * START, 5))
    node.rule.adopt(2 * START, 0)
    assert node.model.tolist() == [2, 4]
    np.testing.assert_equal(node.rule.hand_over(), (START, 0))
    np.testing.assert_equal(new_node().rule.hand_over(), (START, 0))


def test_named_vectors_travel_in_the_declared_order():
    rule = new_node().rule
    payload = rule.joined(momentum=3 * START, model=START)
    assert payload.tolist() == [1, 2, 3, 6] and not payload.flags.writeable
    np.testing.assert_equal(rule.vectors_of(payload), {"model": [1, 2], "momentum": [3, 6]})
    assert EchoRule.vector_size(None, 5) == 10
    with pytest.raises(Misuse, match="node 0 joins vectors of the shapes"):
        rule.joined(model=START, momentum=payload)


def test_a_longer_pace_adds_the_time_of_models_only_where_they_travel():
    assert Pace(1, 2, 3, 4, 5).longer(10, 100) == Pace(11, 112, 113, 114, 5)
    assert Pace(1, 2, 3, 4, 5).longer(10) == Pace(11, 12, 13, 14, 5)
