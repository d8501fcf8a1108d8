"""A peer sends a change again only when a hub, its own included, must have lost it."""

from types import SimpleNamespace

from healmpi.algorithms.heal_fast.hub import Waits
from healmpi.peer.protocol.averaging.repair import Repair

OWN, SILENT = 7, 8


def test_a_change_that_the_own_hub_lacks_is_sent_again_without_any_message():
    given_up = []
    exchange = SimpleNamespace(
        waits=Waits(hop=1, grace=1, patience=10),
        spans={OWN: (0, 1), SILENT: (1, 2)},
        outgoing=[],
        awaited_of=lambda hub: (5, 0),
        give_up=lambda now, hub: given_up.append((now, hub)),
    )
    repair = Repair(OWN, exchange)
    for now in range(45):
        repair.run(now)
    assert given_up == [(30, OWN)]
    assert {ping.target for ping in exchange.outgoing} == {SILENT}
