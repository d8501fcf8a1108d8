"""The timeouts that real time derives from a measured round trip suffice on such a network.

The network is simulated, so that other work on the machine changes nothing.
"""

import pytest
from support.runs.simulate import simulate

from healmpi.clocks import timeouts
from healmpi.clocks.choose import clock_of
from healmpi.clocks.timeouts import Needs, durations_of
from healmpi.config.configuration import Config
from healmpi.results.verdict import BUSY_SHARE
from healmpi.transport.placement import placed

RUN = [
    *("data.dataset=synthetic", "data.samples=600", "model.name=logistic"),
    *("learner.optimizer=sgd", "learner.learning_rate=0.1", "run.nodes=12", "elevator.hub_count=3"),
    *("clock.kind=virtual", "clock.slack_ms=20", "run.cycles=8"),
    *("network.profile=uniform", "network.latency_ms=40"),
]


def with_measurement(round_trip_us):
    """A run whose timeouts know of the network only this round trip."""

    def as_in_real_time(config, load, links, machines, needs, hosted, begun):
        return durations_of(config, load, None, machines, Needs(round_trip=round_trip_us), hosted)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(timeouts, "durations_of", as_in_real_time)
        return simulate(*RUN)


def test_with_the_measurement_all_nodes_learn_from_the_same_hubs():
    run = with_measurement(80_000)
    assert run.column("accuracy")[-1].min() > 0.9
    assert run.column("is_hub")[-1].sum() == 3
    assert (run.column("staleness")[5:] == 0).all(), "each round ends in its cycle"


def test_without_the_measurement_no_node_gets_a_global_model():
    assert (with_measurement(0).column("staleness") == -1).all()


def real_clock(*options):
    """The clock of eight nodes on one rank whose steps take 100 microseconds."""
    config = Config.load(None, ["clock.kind=realtime", *options]).resolve()
    return clock_of(config, 100, [50] * 8, placed(8, 1), [Needs(work=1000, step=100)])


@pytest.mark.parametrize("algorithm", ["heal", "federated", "gossip", "heal-fast"])
def test_by_default_a_machine_may_pause_for_twenty_milliseconds(algorithm):
    assert BUSY_SHARE * real_clock(f"run.algorithm={algorithm}").precision >= 20_000


@pytest.mark.parametrize(("period_s", "slack_ms"), [(10, 200), (0.8, 50), (0.05, 5)])
def test_the_default_slack_leaves_most_of_a_given_period_to_the_round(period_s, slack_ms):
    """A step of Elevator has four hops. They take a quarter of the period, or 5 ms each."""
    hop = real_clock(f"clock.period_s={period_s}").pace.hop
    assert hop == pytest.approx(1000 * slack_ms, abs=2)


@pytest.mark.parametrize(("clock", "share"), [("simulated", 1 / 64), ("realtime", 1 / 4)])
def test_heal_fast_measures_a_real_link_with_larger_pieces(clock, share):
    options = ["run.algorithm=heal-fast", f"clock.kind={clock}"]
    assert Config.load(None, options).resolve().chosen.rule_settings.probe_share == share
    given = Config.load(None, [*options, "rule.probe_share=0.1"]).resolve()
    assert given.chosen.rule_settings.probe_share == 0.1
