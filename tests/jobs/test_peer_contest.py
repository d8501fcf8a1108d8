"""Peers meet the tasks, links, machines and faults of the contest's other entrants."""

import json
import sys

import numpy as np
import peer_contest
import pytest
import torch
from racing import alone, race, tuning
from racing.entrant import Entrant
from racing.team import RacingTeam
from racing.trainer import Trainer
from support.runs.simulate import simulate_config

from healmpi.peer.protocol.environment import LARGE
from healmpi.runs.preparation import without_clock
from healmpi.suites import suite_file
from healmpi.suites.tuning_file import Step

PLAIN = Entrant(rate=0.3, momentum=0.0, waits=False, options={})
SMALL = "run.nodes=4", "network.model_mb=0.3", "data.test_samples=100"


def config_of(name, *overrides):
    suite = suite_file.load(
        "contest", [*SMALL, *overrides], only=[f"butterfly-{name}-*"], seeds=[3]
    )
    return suite.experiments[0].config


def lined_up(config):
    team = RacingTeam(without_clock(config), PLAIN)
    team.line_up()
    return team


def run_cycles(team, first, last):
    for cycle in range(first, last + 1):
        team.run_cycle(cycle)


def members_seen_by(team, number):
    return sorted(team.members[number].runner.node.view.authors)


def test_the_same_nodes_are_down_as_in_the_run_of_the_all_reduce():
    config = config_of("firewalls-many", "run.seconds=14")
    alive = simulate_config(config).column("alive")
    assert {*np.diff(alive.astype(int), axis=0).flat} == {-1, 0, 1}
    team = lined_up(config)
    assert sum(link.listens for link in team.transports.values()) == 2
    for cycle, expected in enumerate(alive, 1):
        team.run_cycle(cycle)
        assert team.live == np.flatnonzero(expected).tolist()


def test_a_newcomer_has_a_new_address_and_a_partition_ends():
    plan = '[{kind="churn", nodes=[1], at_s=1}, {kind="partition", at_s=6, until_s=14}]'
    team = lined_up(config_of("equal-none", f"faults.plan={plan}"))
    run_cycles(team, 1, 14)
    assert (members_seen_by(team, 0), members_seen_by(team, 2)) == ([0, 5], [2, 3])
    run_cycles(team, 15, 22)
    assert members_seen_by(team, 0) == [0, 2, 3, 5]


def test_an_attack_on_the_hubs_kills_the_leader_and_no_more_than_its_dose():
    team = lined_up(config_of("equal-none", 'faults.plan=[{hubs="all", dose=2, at_s=4}]'))
    run_cycles(team, 1, 4)
    view = team.members[0].runner.node.view
    team.run_cycle(5)
    assert (len(view.hubs), len(team.live)) == (4, 2)
    assert view.leader not in team.live


def test_a_straggler_makes_fewer_steps():
    team = lined_up(config_of("phones-loss", "compute.profile=stragglers"))
    run_cycles(team, 1, 11)
    steps = sorted(member.shared.steps for member in team.members.values())
    assert steps == pytest.approx([4, 21, 21, 21], abs=1)  # those that end before 11 s
    assert team.loss == 0.02


def test_a_message_takes_the_time_of_its_pair_of_regions():
    team = lined_up(config_of("gpt-none", "run.nodes=10"))
    team.members.clear()
    team.run(1)
    arrivals = []
    team.transports[1].wake = lambda: arrivals.append(team.now)
    sent_at = team.now
    team.transports[0].send("1", bytes(26_000_000 // 8), LARGE)  # aws.toml: 26 Mbit/s, 191.5 ms
    team.run(2)
    assert arrivals[-1] + team.wake_ticks / 2 - sent_at == pytest.approx(1_191_500, abs=2000)


def test_a_step_is_clipped_sgd_from_the_first_weights_of_a_run():
    overrides = "run.nodes=50", "learner.batch_size=1000", "learner.clip_norm=0.1"
    prepared = without_clock(config_of("equal-none", *overrides))
    data = prepared.learner.dataset
    rows = prepared.parts[2]
    model = prepared.config.chosen.model.build(data.input_shape, data.classes)
    torch.nn.utils.vector_to_parameters(
        torch.tensor(prepared.learner.initial(2)), model.parameters()
    )
    logits = torch.nn.Sequential(*model.children())(torch.tensor(data.scaled(data.train_x[rows])))
    torch.nn.functional.cross_entropy(logits, torch.tensor(data.train_y[rows])).backward()
    assert torch.nn.utils.clip_grad_norm_(model.parameters(), 0.1) > 0.1
    torch.optim.SGD(model.parameters(), lr=PLAIN.rate).step()

    trainer = Trainer(prepared, PLAIN, node=2, life=1)
    trainer.step()
    torch.testing.assert_close(trainer.module.state_dict(), model.state_dict())


def test_a_race_ends_at_the_first_score_that_reaches_the_goal(tmp_path):
    config = config_of("equal-none", "task.goals=[0.3]")
    peer_contest.store_run(tmp_path / "peer.json", config, PLAIN)
    finish = json.loads((tmp_path / "peer.json").read_text())
    *earlier, last = finish["scores"]
    assert max(earlier) < 0.3 <= last
    assert (finish["seconds"], finish["is_missed"]) == (4 * len(earlier) + 4, False)
    assert race.run(config, PLAIN, give_up_s=4) == (4, 0, True, earlier[:1])


def test_the_tuning_walks_a_ladder_while_the_trials_improve(monkeypatch):
    seconds = {1: 90, 2: 80, 3: 70, 4: 60, 5: 65}
    monkeypatch.setattr(
        race,
        "run",
        lambda _, entrant, give_up_s: race.Finish(seconds.pop(entrant.rate), 4, False, [1]),
    )
    ladder = Step({"loop.rate": [1, 2, 3, 4, 5, 6]}, {}, is_ladder=True)
    best = tuning.best_choice(
        config_of("equal-none"), {"loop.rate": 2, "loop.momentum": 0}, [ladder]
    )
    assert (best["loop.rate"], seconds) == (4, {})


def test_the_stable_rate_is_the_highest_that_ends_near_the_best_score():
    accuracies = {0.03: 0.91, 0.05: 0.92, 0.13: 0.89, 0.2: 0.78, 0.3: 0.30}
    perplexities = {0.001: 10.9, 0.0017: 10.5, 0.003: 10.6, 0.005: 12.4}
    assert alone.highest_stable_rate(accuracies, higher_is_better=True) == 0.13
    assert alone.highest_stable_rate(perplexities, higher_is_better=False) == 0.003


def test_one_process_learns_the_classes_of_all_nodes_unless_its_rate_is_too_high(monkeypatch):
    monkeypatch.setattr(alone, "STEPS", 100)
    few_classes_each = config_of("equal-none", "data.partition=shards")
    scores = alone.last_scores([few_classes_each], PLAIN._replace(momentum=0.8), [0.05, 2.0])
    assert scores[0.05] > 0.7
    assert scores[2.0] < 0.3


def test_both_entrants_are_in_sixteen_races_and_the_untuned_one_has_no_options():
    runs = {name: entrant for name, _, entrant in peer_contest.runs()}
    assert len(runs) == 2 * 16 * 6
    assert all(bool(entrant.options) == ("tuned" in name) for name, entrant in runs.items())


def test_a_pattern_without_a_run_is_refused(monkeypatch, tmp_path, capsys):
    monkeypatch.setattr(
        sys, "argv", ["peer_contest.py", "-o", str(tmp_path), "--only", "*thousand*"]
    )
    with pytest.raises(SystemExit, match="2"):
        peer_contest.main()
    assert "--only *thousand*: expected" in capsys.readouterr().err
