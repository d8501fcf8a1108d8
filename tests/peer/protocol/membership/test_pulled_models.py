"""A newcomer pulls the model from all hubs, and may train before it is exact. Time is simulated."""

import numpy as np
import pytest
from support import checkout  # noqa: F401
from testbed.shrunk import EXAMPLE, EXAMPLE_VALUES, STEP_CHANGE, STRIPES, ShrunkTeam

from healmpi.peer.protocol.membership.states import MemberState

OUTER = {"rule": {"outer": "nesterov"}, "learner": {"local_steps": 2}}
FLOAT32_BYTES = 4 * EXAMPLE_VALUES
FLOAT32_S = FLOAT32_BYTES / EXAMPLE.bytes_in_s
KEPT = "goes on from rounded ones"


class Team(ShrunkTeam):
    """The first peers have random weights, so that rounding shows, and later ones have zeros."""

    def __init__(self, options=None, peers=4, values=EXAMPLE_VALUES, steps=8):
        super().__init__(1, EXAMPLE._replace(peers=peers), values, options)
        self.first = np.random.default_rng(0).standard_normal(self._size, np.float32)
        self.settled(steps, self.first)

    def seconds_until(self, holds):
        begun_at = self.now
        while not holds():
            assert self.now < begun_at + 200e6
            self.run(0.25)
        return (self.now - begun_at) / 1e6

    def join(self, number, **arguments):
        self.start_late(number, **arguments)
        return self.seconds_until(lambda: self.loops[number].is_in_team)

    def last_model(self):
        for number in [*self.members]:
            self.close(number, linger_s=10)
        self.run_until(lambda: not self.members, 1000)
        assert {*self.ended.values()} == {""}
        assert len({self.models[number].tobytes() for number in self.ended}) == 1
        return self.models[max(self.ended)]


def untrained(values):
    return values[STRIPES - 1 :: STRIPES]


@pytest.mark.parametrize(("options", "vectors"), [({}, 1), (OUTER, 2)], ids=["default", "outer"])
def test_a_newcomer_trains_in_half_the_time_of_float32_and_ends_exact(options, vectors, caplog):
    team = Team(options)
    usual = max(team.intervals(15))
    before = {number: team.counts(number) for number in team.members}
    assert team.join(4) <= vectors * FLOAT32_S / 2
    assert max(team.intervals_since(before)) < 2 * usual
    assert team.node(4).is_rounded
    assert abs(team.models[4] - team.models[0]).max() < 0.05
    team.seconds_until(lambda: team.node(0).view.part_of(4) > 0)
    assert not team.node(4).is_rounded
    team.last_model()
    assert KEPT not in caplog.text


def test_its_steps_count_meanwhile_and_its_rounding_error_does_not():
    team = Team({"rule": {"codec": "bf16", "step": "mean"}}, values=EXAMPLE_VALUES // 4)
    team.join(4, link_factor=0.5)
    assert not np.array_equal(untrained(team.models[4]), untrained(team.first))
    team.run(4 * EXAMPLE.step_s)
    assert team.node(4).is_rounded
    steps = team.members[4].shared.steps
    last = team.last_model()
    assert np.array_equal(untrained(last), untrained(team.first))
    learnt = (last - team.first)[4::STRIPES]
    np.testing.assert_allclose(learnt, steps * STEP_CHANGE / 5, rtol=0.3)


def test_if_it_closes_before_it_is_exact_it_says_so():
    team = Team()
    team.join(4)
    team.close(4, linger_s=0)
    team.seconds_until(lambda: 4 in team.ended)
    assert "a part of it is rounded" in team.ended[4]


def test_on_a_fast_link_it_begins_exact():
    team = Team(values=EXAMPLE_VALUES // 20)
    assert team.join(4) < 4
    assert not team.node(4).is_rounded


def test_peers_with_the_same_first_weights_fetch_none():
    assert Team(steps=0).model_bytes == 0


@pytest.mark.parametrize("options", [{}, OUTER], ids=["default", "outer"])
def test_from_a_recent_checkpoint_it_fetches_only_the_moves_since(options):
    team = Team(options, steps=20)
    saved = team.saved(3)
    team.run(2)  # or a head that it has just made as a hub could die with it
    team.kill(3)
    team.run(4)
    assert team.join(3, saved=saved) < FLOAT32_S / 3
    assert not team.node(3).is_rounded
    team.last_model()


def test_a_checkpoint_with_other_values_than_its_heads_does_not_count():
    team = Team(steps=20)
    saved = team.saved(3)
    team.kill(3)
    team.join(3, saved=saved._replace(fragments=[part + 1 for part in saved.fragments]))
    assert abs(team.models[3] - team.models[0]).max() < 0.05
    team.last_model()


@pytest.mark.parametrize("fault", ["death", "cut", "loss"])
def test_it_gets_all_fragments_despite_a_fault(fault):
    team = Team()
    team.start_late(4)
    team.run(2)
    if fault == "death":
        team.kill(2)
    elif fault == "cut":
        team.cuts = [{2, 4}]
    else:
        team.loss = 0.1
    assert team.seconds_until(lambda: team.loops[4].is_in_team) < FLOAT32_S
    assert abs(team.models[4] - team.models[0]).max() < 0.05


def test_if_all_die_before_it_has_the_model_it_keeps_its_own_and_calls_on():
    team = Team()
    team.start_late(4)
    team.run(4)
    for number in range(4):
        team.kill(number)
    team.run(30)
    assert team.members[4].state is MemberState.DISCOVERING
    assert not np.concatenate(team.members[4].replica.start.fragments).any()


def test_if_all_exact_members_die_it_goes_on_and_says_so(caplog):
    team = Team(peers=2)
    team.join(2)
    team.join(3)
    team.kill(0)
    team.kill(1)
    team.run(40)
    assert KEPT in caplog.text
    assert abs(untrained(team.last_model() - team.first)).max() < 0.05


def test_a_rounded_hub_fetches_the_exact_values_from_a_peer_that_only_dials_out(caplog):
    team = Team({"rule": {"codec": "bf16"}}, peers=1, steps=0)
    team.add(1, [0], EXAMPLE.step_s, listens=False)
    team.seconds_until(lambda: team.loops[1].is_in_team and not team.node(1).is_rounded)
    team.add(2, [0], EXAMPLE.step_s)
    team.seconds_until(lambda: team.loops[2].is_in_team)
    assert team.node(2).is_rounded
    team.limit_link(1)
    team.kill(0)
    team.run(40)
    assert np.array_equal(untrained(team.last_model()), untrained(team.first))
    assert KEPT not in caplog.text
