"""A custom rule that sets only `all_reduces` is told of every cycle, also in mid-round."""

from healmpi.node import CycleStarted, Node, Overlay, Rule
from healmpi.node.pace import Pace


class Waiting(Rule):
    all_reduces = True

    def begin_cycle(self, cycle):
        self.calls.append(("begin_cycle", cycle))

    def begin(self, tick, cycle):
        self.calls.append(("begin", cycle))
        self.wake = 1000
        return []


def test_a_rule_that_all_reduces_follows_its_rounds():
    rule = Waiting.__new__(Waiting)
    rule.calls = []
    node = Node(0, Overlay(), rule, Pace(asynchronous=True))
    for cycle in (1, 2):
        node.handle(CycleStarted(10 * cycle, cycle, True))
    assert rule.calls == [(name, cycle) for cycle in (1, 2) for name in ("begin_cycle", "begin")]
