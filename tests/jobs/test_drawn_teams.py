"""The quickest teams of jobs/benchmarks/drawn_teams.py, beside plain torch on the same samples."""

import logging

import pytest
from drawn_teams_parts.report import outcome_of
from drawn_teams_parts.settings import drawn
from drawn_teams_parts.team import DrawnTeam
from support.jobs.benchmark_scripts import run_script, tables

from healmpi.peer.training.model.steps import step_adjuster

PLAIN = {"rule": {"step": "mean"}}


@pytest.mark.parametrize("seed", [1, 18])
def test_slow_peers_take_nothing_away_as_they_do_in_the_plain_mean(seed):
    outcome = outcome_of(drawn(seed), {})
    assert not outcome.is_worse
    assert outcome._replace(team=DrawnTeam(drawn(seed), PLAIN).train()).is_worse


def test_adam_at_a_low_rate_has_most_of_the_gain_of_ddp(caplog):
    with caplog.at_level(logging.INFO, "healmpi"):
        assert outcome_of(drawn(8), {}).gain > 60
    assert "data differ" not in caplog.text


def test_at_twice_the_best_rate_a_team_beats_one_process_at_the_best():
    best = drawn(8)._replace(rate=1)
    assert DrawnTeam(best._replace(rate=2), {}).train().loss < outcome_of(best, {}).alone


def test_peers_with_their_own_classes_come_near_ddp():
    assert outcome_of(drawn(4), {}).points_behind < 3


def test_peers_with_own_classes_and_no_free_memory_get_a_warning(monkeypatch, caplog):
    monkeypatch.setattr(step_adjuster, "has_room_for", lambda tensors: False)
    assert outcome_of(drawn(4), {}).points_behind > 3
    assert "rule.control_variates = true" in caplog.text


def test_the_script_prints_medians_and_the_worst_team(tmp_path):
    medians, (worst,) = tables(run_script(tmp_path, "drawn_teams.py --first-seed 8 --teams 1"))
    assert [row["teams"] for row in medians] == ["1", "1", "1"]
    assert float(worst["DDP"]) < float(worst["alone"].split()[0])
    assert run_script(tmp_path, "drawn_teams.py --set rule.step=1").code == 2
