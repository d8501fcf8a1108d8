"""A team moves at the pace of its fastest peer, without jumps. The network is simulated."""

import numpy as np
import pytest
from support.peer.protocol.marked_teams import MarkedTeam
from support.peer.protocol.peer_network import Network

from healmpi import UsageError
from healmpi.peer.options import plan_of

STEP_TIMES = 0.4, 0.4, 0.4, 0.1
FAST = 3


def team_of(step, options=None, step_times=STEP_TIMES, start=0, saved=None, seed=0):
    """step: returns the next values of a model."""
    team = Network(options, seed)
    team.learn = lambda number: np.copyto(team.models[number], step(team.models[number]))
    for number in range(len(step_times)):
        team.add(number, [0][:number], None, start, saved=None if number else saved)
    team.run(2)
    team.step_s |= dict(enumerate(step_times))
    return team


def path_of(team, seconds):
    """The team's first value at each tenth of a second."""
    values = []
    for _ in range(10 * seconds + 1):
        team.run(0.1)
        values.append(team.members[0].runner.common[0][0])
    return np.array(values)


def pace_of(team):
    team.run(4)
    return np.diff(path_of(team, 8)).mean()


@pytest.mark.parametrize(("step", "pace"), [("auto", 1), ("mean", 1.75 / 4)])
def test_the_model_moves_as_fast_as_the_fastest_peer_or_at_the_mean_speed(step, pace):
    team = team_of(lambda values: values + 1, {"rule": {"step": step}})
    assert pace_of(team) == pytest.approx(pace, rel=0.1)
    freshness = team.members[FAST].shared.freshness
    assert freshness.interval < 1.1 if step == "auto" else freshness.limit == "peers"


@pytest.mark.parametrize(("step", "pace"), [("auto", 1.75 / 4), ("scaled", 1)])
def test_a_training_from_an_earlier_checkpoint_keeps_the_mean_also_in_newcomers(step, pace):
    earlier = team_of(lambda values: values + 1, step_times=[0.1])
    earlier.run(2)
    saved = earlier.saved(0)._replace(keeps_mean=True)
    team = team_of(lambda values: values + 1, {"rule": {"step": step}}, saved=saved)
    assert pace_of(team) == pytest.approx(pace, rel=0.1)
    assert team.saved(FAST).keeps_mean


@pytest.mark.parametrize("event", ["pause", "burst", "death"])
def test_a_change_in_the_fastest_peer_causes_no_jump(event):
    team = team_of(lambda values: values + 1)
    usual = np.diff(path_of(team, 5)).max()
    if event == "burst":
        team.step_s[FAST] = 0.01
        team.run(1)
    team.step_s[FAST] = 0.1 if event == "burst" else None
    if event == "death":
        team.kill(FAST)
    team.run(0.1)
    moves = np.diff(path_of(team, 8))
    # The slow peers' steps of the 3 s until a death is noticed come at once.
    assert moves.max() <= (4 / 0.4 if event == "death" else 1.5 * usual)
    assert moves.sum() <= 1.1 * 8 / (0.1 if event == "burst" else 0.4)


@pytest.mark.parametrize("rate", [0.05, 0.3, 0.7, 0.9])
@pytest.mark.parametrize("options", [None, {"learner": {"local_steps": 10}}])
def test_many_slow_peers_do_not_keep_a_model_swinging_on_a_parabola(rate, options):
    team = team_of(lambda values: (1 - rate) * values, options, [0.1, *[0.8] * 7], start=1)
    path = abs(path_of(team, 60 if options else 25))  # with local steps, a round takes 1 s
    assert path.max() <= 1
    assert path[-20:].max() < 0.01


@pytest.mark.parametrize("seed", range(1, 5))
def test_a_swing_dies_down_even_if_slow_and_fast_peers_swing_together(seed):
    options = {"learner": {"local_steps": 10}}
    team = team_of(lambda values: values / 10, options, [0.1, *[0.8] * 7], start=1, seed=seed)
    assert abs(path_of(team, 60)[-20:]).max() < 0.01


@pytest.mark.parametrize("step_times", [(0.1, 0.1, 0.1), (0.1, 0.3, 0.15)])
def test_steps_keep_their_weights_by_samples_among_each_other(step_times):
    team = MarkedTeam({"rule": {"weighting": "samples", "step": "auto"}})
    team.samples = {0: 32, 1: 8, 2: 24}
    for number, step_s in enumerate(step_times):
        team.start(number, step_s)
    team.run(15)
    team.close_all()
    team.assert_same_models()
    in_a_fast_step = sum(team.samples[number] * 0.1 / step_times[number] for number in range(3))
    for number, samples in team.samples.items():
        weights = team.weights(5, 14, peer=number)
        assert weights == pytest.approx(samples / in_a_fast_step, rel=0.1)


@pytest.mark.parametrize(
    "options",
    [
        {"rule": {"outer": "nesterov"}},
        {"run": {"algorithm": "heal-diloco"}},
        {"rule": {"average": "median"}},
        {"privacy": {"unit": "node", "noise": 1.0}},
    ],
)
def test_outer_optimizers_robust_averages_and_privacy_keep_their_arithmetic(options):
    assert plan_of(options, None).streamed.step == ("mean", False)
    for name, value in ("step", "scaled"), ("control_variates", True), ("step", 1):
        with pytest.raises(UsageError, match=f"rule.{name}"):
            plan_of(options | {"rule": options.get("rule", {}) | {name: value}}, None)
