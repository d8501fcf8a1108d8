"""The audit accepts rounds that were computed by hand, and names each kind of wrong one."""

import numpy as np
import pytest
from support.algorithms.actions import plain
from support.algorithms.heal_node import vector

from healmpi.algorithms.allreduce.rounding import RoundedRecord
from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.heal.exchange import HUB_AVERAGE
from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.algorithms.records import CentralRecord, GroupRecord, PeerRecord, found_by
from healmpi.messages import MODEL, PROOF, Message
from healmpi.node import EnterGroup

WRONG = vector(99)
PEERS = {
    0: PeerRecord(vector(2), (0, 1), (1, 3), vector(5)),
    1: PeerRecord(vector(6), (1,), (1,), vector(6)),
    2: PeerRecord(vector(np.nan), (2,), (1,), vector(np.nan)),
    3: PeerRecord(),
}
GROUP = {node: GroupRecord(PEERS[node].sent, (0, 1), (1, 3), vector(5)) for node in (0, 1)}
ROUNDED = {node: RoundedRecord(*record, vector(4)) for node, record in GROUP.items()}
HUB = CentralRecord(members=(2, 3), weights=(4, 0), result=vector(5), most=6)
CENTRAL = {
    0: CentralRecord(vector(2), answered=(2, 4), kept=vector(3.5)),
    1: CentralRecord(vector(6), counts=3, kept=vector(6)),
    2: HUB._replace(contributors=(0, 1), average=vector(5), weight=4),
    3: HUB,
    4: CentralRecord(contributors=(0,), average=vector(2), weight=1, result=vector(2)),
}
DIFFERS = "differs from its serial recomputation"
UNSENT = "averaged models from nodes [3], but those nodes sent no model"


@pytest.mark.parametrize("records", [PEERS, GROUP, ROUNDED, CENTRAL])
def test_a_right_round_has_no_objections(records):
    for node, record in records.items():
        assert record.objections(node, records, Mean()) == []


@pytest.mark.parametrize(
    ("records", "node", "fault", "objection"),
    [
        (PEERS, 0, {"result": WRONG}, f"average of the models of [0, 1] {DIFFERS}"),
        (PEERS, 0, {"sources": (0, 3)}, UNSENT),
        (GROUP, 0, {"result": WRONG}, f"average of group [0, 1] {DIFFERS}"),
        (GROUP, 1, {"result": None}, f"average of group [0, 1] {DIFFERS}"),
        (GROUP, 1, {"members": (1, 3)}, UNSENT),
        (ROUNDED, 0, {"result": WRONG}, f"average of group [0, 1] {DIFFERS}"),
        (ROUNDED, 1, {"adopted": WRONG}, "rounded the average of group [0, 1] unlike node 0"),
        (CENTRAL, 0, {"kept": WRONG}, "has a model that is not the average of hubs [2, 4]"),
        (CENTRAL, 0, {"answered": (1,)}, "uses models from hubs [1], but not all of them sent a model"),
        (CENTRAL, 1, {"kept": WRONG}, "has a model that is not the average of hubs []"),
        (CENTRAL, 2, {"contributors": (0,)}, f"average of the models of [0] {DIFFERS}"),
        (CENTRAL, 2, {"contributors": (3,)}, UNSENT),
        (CENTRAL, 3, {"result": WRONG}, f"average of group [2, 3] {DIFFERS}"),
        (CENTRAL, 3, {"weights": (4, 1)}, "group member 3 has weight 1 and no average"),
        (CENTRAL, 3, {"weights": (0, 0)}, "group member 2 has weight 0 and an average"),
        (CENTRAL, 3, {"weights": (2, 0)}, "group member 2 has weight 2 here, but reported 4"),
        (CENTRAL, 4, {"result": WRONG}, "sent a model that is not its average, although it was in no group"),
    ],
)  # fmt: skip
def test_each_error_gets_its_sentence(records, node, fault, objection):
    faulty = records[node]._replace(**fault)
    assert faulty.objections(node, records | {node: faulty}, Mean()) == [objection]


@pytest.mark.parametrize(
    ("record", "action", "changes"),
    [
        (PEERS[1], Message(MODEL, 1, 0, 1, 0, WRONG), {"sent": WRONG}),
        (PEERS[1], Message(PROOF, 1, 0, 1, 0, (1,)), {}),
        (ROUNDED[1], EnterGroup(1, (0, 1), (1, 1), WRONG, False), {"sent": WRONG}),
        (GROUP[1], Message(MODEL, 1, 0, 1, 0, WRONG), {}),
        (HUB, Message(MODEL, 1, 0, 1, 0, WRONG, 8), {"sent": WRONG, "counts": 8}),
        (CENTRAL[1], Message(MODEL, 1, 0, 1, 0, WRONG), {"sent": WRONG, "counts": 1}),
        (HUB, Message(GLOBAL_MODEL, 1, 0, 1, 0, WRONG), {"result": WRONG}),
        (HUB, Message(HUB_AVERAGE, 1, 0, 1, 0, WRONG, 8), {"average": WRONG, "weight": 6}),
        (HUB, EnterGroup(1, (0, 1), (1, 2), WRONG, False), {"average": WRONG, "weight": 2}),
        (HUB, EnterGroup(1, (0, 1), (1, 0), WRONG, False), {}),
    ],
)
def test_an_altered_model_counts_only_for_its_receiver(record, action, changes):
    assert plain(found_by(0, {1: record}, {1: [action]})[1]) == plain(record._replace(**changes))
    assert found_by(2, {1: record}, {1: [action]})[1] is record
