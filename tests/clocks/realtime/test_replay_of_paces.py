"""A replay gives each node the pace that its journal records, whichever version wrote it."""

import pytest
from support.runs.simulate import simulate

from healmpi.clocks.realtime.journal import Code, Journal, entries
from healmpi.clocks.realtime.replay import Replay
from healmpi.node.pace import Pace

RELEASED = {
    "hop": 11,
    "model_hop": 22,
    "gather": 33,
    "scatter": 44,
    "work": 55,
    "lag": 66,
    "asynchronous": True,
    "start_lag": 77,
}
"""The fields that versions 0.1 and 0.2 wrote, in their order."""

LATER = RELEASED | {"handover": 88, "hubs_change": True}


@pytest.mark.parametrize(
    "written",
    [RELEASED, LATER, LATER | {"slot": 99}],
    ids=["released", "later", "present"],
)
def test_each_number_of_a_pace_reaches_its_field(written, tmp_path):
    journal = Journal(tmp_path / "journal", most=1)
    journal.put(Code.PACED, 1, 0, written.values())
    journal.close()
    run = simulate("run.algorithm=ring", "run.nodes=3", "run.cycles=1")
    replay = Replay(run.config, run.learner, Pace(asynchronous=True), {})
    assert replay.play([entries(tmp_path / "journal")]).events == 1
    pace = replay.population.nodes[1].rule.pace
    assert pace._asdict() == {"handover": 0, "hubs_change": False, "slot": 0} | written
    assert pace.asynchronous is True
