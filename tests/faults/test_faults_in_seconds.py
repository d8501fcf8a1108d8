"""Entries of the fault plan that are placed in seconds."""

import numpy as np
import pytest
from healmpi_analysis.records import read_record
from healmpi_analysis.recovery import episodes
from support.runs.simulate import bits, execute, simulate

from healmpi.config.configuration import Config
from healmpi.faults.plan import FaultEvent, Plan, Surroundings, wording
from healmpi.settings import UsageError

SMALL = (
    *("clock.kind=virtual", "data.dataset=spambase", "run.nodes=10", "run.algorithm=gossip"),
    "network.profile=lan",
)


def due(cycle_s: float, cycles: int, **entry) -> list[tuple[int, list[int]]]:
    """Return the cycle and the victims for each time that an entry is due."""
    plan = Plan([FaultEvent(**entry)], 1, cycle_s=cycle_s)
    return [
        (cycle, victims)
        for cycle in range(-2, cycles + 1)
        for _, victims in plan.due(cycle, Surroundings(range(100)))
    ]


@pytest.mark.parametrize(
    ("cycle_s", "entry", "cycles"),
    [
        (4, {"nodes": [1], "at_s": 21.9}, [6]),
        (4, {"nodes": [1], "at_s": 22}, [7]),
        (10, {"nodes": [1], "at_s": 20, "every_s": 30}, [3, 6, 9, 12]),
        (10, {"nodes": [1], "every_s": 50}, [1, 6, 11]),
        (0.1, {"nodes": [1], "at_s": 0.1, "every_s": 0.1, "until_s": 0.3}, [2, 3, 4]),
        (25, {"kind": "churn", "fraction": 0.05, "every_s": 10, "until_s": 40}, [1, 1, 2, 2, 3]),
        (10, {"kind": "loss", "fraction": 0.1, "at_s": 90}, [10, 11, 12]),
        (10, {"kind": "partition", "at_s": 20, "until_s": 50}, [3, 4, 5]),
        (60, {"kind": "partition", "at_s": 50, "until_s": 55}, [2]),
        (10, {"kind": "partition", "at_s": 20, "until_s": 40, "every_s": 60}, [3, 4, 9, 10]),
        (9, {"kind": "loss", "fraction": 0.1, "until_s": 1, "every_s": 2}, [*range(1, 13)]),
        (10, {"kind": "byzantine", "nodes": [1], "until_s": 30, "every_s": 60}, [1, 7]),
    ],
)
def test_a_moment_takes_effect_at_the_nearest_beginning_of_a_cycle(cycle_s, entry, cycles):
    assert [cycle for cycle, _ in due(cycle_s, 12, **entry)] == cycles


@pytest.mark.parametrize("cycle_s", [0.7, 6.0, 45.0])
def test_faults_are_on_time_on_average_whatever_the_period(cycle_s):
    moments = 3 + 1.37 * np.arange(700)
    entry = {"nodes": [1], "at_s": 3, "every_s": 1.37, "until_s": moments[-1] + 1}
    begun = np.array([cycle - 1 for cycle, _ in due(cycle_s, 1400, **entry)]) * cycle_s
    assert np.abs(begun - moments).max() <= cycle_s / 2 + 1e-9
    assert abs((begun - moments).mean()) < 0.03 * cycle_s


@pytest.mark.parametrize("entry", [{"fraction": 0.05, "every_s": 30}, {"mtbf_s": 30}])
def test_all_periods_have_the_same_victims(entry):
    def crashes(cycle_s: float) -> list[tuple[int, list[int]]]:
        plan = Plan([FaultEvent(at_s=20, until_s=500, **entry)], 1, cycle_s=cycle_s)
        live, found = set(range(100)), []
        for cycle in range(1, int(600 / cycle_s)):
            for _, victims in plan.due(cycle, Surroundings(sorted(live))):
                live -= set(victims)
                found.append((cycle, victims))
        return found

    short, long = crashes(0.5), crashes(50)
    assert len(short) > 2
    assert [victims for _, victims in short] == [victims for _, victims in long]
    assert all(20 <= (cycle - 1) * 0.5 <= 500 for cycle, _ in short)


@pytest.mark.parametrize(
    ("entry", "words"),
    [
        ({"hubs": "all", "at_s": 20}, "all hubs crash at 20 s"),
        ({"hubs": "one", "at_s": 20, "every_s": 30}, "one hub crash every 30 s from 20 s"),
        ({"kind": "loss", "fraction": 0.05, "at_s": 2.5}, "5% loss from 2.5 s"),
        ({"kind": "partition", "at_s": 20, "until_s": 50}, "partition 20-50 s (halves)"),
    ],
)
def test_the_wording_is_in_seconds(entry, words):
    assert wording(FaultEvent(**entry)) == words


@pytest.mark.parametrize(
    ("entry", "sentence"),
    [
        ({"nodes": [1], "at_s": 5, "cycle": 3}, "cycle = 3 .* either in cycles or in seconds"),
        ({"kind": "partition", "at_s": 5, "until_s": 5}, "until_s = 5.0 .* more than at_s"),
        ({"kind": "churn", "fraction": 0.1, "until_s": 5}, "to repeat it, set every_s"),
        ({"kind": "partition", "every_s": 5}, "until_s = 0.0 .* before it begins again at 5"),
        ({"mtbf_s": 5, "every_s": 5}, "every_s = 5.0 .* expected 0 with mtbf_s"),
        ({"nodes": [1], "every_s": 1e-9}, "at least 0.001"),
    ],
)
def test_seconds_that_make_no_sense_are_refused(entry, sentence):
    with pytest.raises(UsageError, match=sentence):
        FaultEvent(**entry)


@pytest.mark.parametrize("name", ["at_s", "until_s"])
def test_lockstep_refuses_seconds(name):
    with pytest.raises(UsageError, match=f"faults.plan.{name} .* lockstep does not simulate time"):
        Config.load(None, [f'faults.plan=[{{kind="partition", {name}=5}}]']).resolve(1)


PLAN = (
    'faults.plan=[{fraction=0.1, at_s=4, every_s=6}, {kind="partition", at_s=2, until_s=6},'
    '{kind="byzantine", nodes=[0], behaviour="sign_flip", at_s=2, until_s=8}]'
)


def test_runs_with_different_periods_meet_the_same_faults_at_the_same_seconds():
    found = []
    for period in (1, 2):
        run = simulate(*SMALL, PLAN, f"clock.period_s={period}", f"run.cycles={12 // period}")
        found.append([(one.tick, one.node, one.kind, one.detail) for one in run.faults])
    assert found[0] == found[1]
    assert [(tick / 1e6, kind) for tick, _, kind, _ in found[0]] == [
        *((2, "partition"), (2, "byzantine"), (4, "crash"), (8, "byzantine"), (10, "crash"))
    ]


def test_a_resumed_run_meets_the_same_faults():
    options = [*SMALL, PLAN, "clock.period_s=2", "run.cycles=6"]
    np.testing.assert_equal(bits(options, stops=[2]), bits(options))


def test_the_analysis_finds_the_cycles_of_a_fault_that_is_placed_in_seconds(tmp_path):
    plan = (
        'faults.plan=[{kind="partition", at_s=1, until_s=5.2, every_s=11},'
        '{kind="loss", fraction=0.1, at_s=14}]'
    )
    path = execute([*SMALL, plan, "clock.period_s=2", "run.cycles=10"], tmp_path / "a.h5")
    found = [(one.kind, one.first, one.last) for one in episodes(read_record(path))]
    assert found == [("partition", 2, 3), ("partition", 7, 8), ("loss", 8, 10)]
