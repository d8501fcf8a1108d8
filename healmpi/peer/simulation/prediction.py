"""Predicts how often a team would average a model, by simulating a miniature of it."""

from __future__ import annotations

import statistics

from healmpi.algorithms.codecs.changes import packed_bytes
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.shared_state import Freshness
from healmpi.peer.simulation.machines import Machines, TeamOnMachines
from healmpi.peer.simulation.miniature import Miniature, miniature_of
from healmpi.peer.simulation.network import ticks

SETTLING_WINDOWS = 8
"""A team needs some windows to measure its links."""

MEASURED_WINDOWS = 16

LEAST_PHASE_S = 4
"""Short steps need more windows than that, since links are measured twice a second."""

LONGEST_WAIT_S = 600
STEP_CHANGE = 1e-3
FLOAT32_BYTES = 4


def predict(parameters: int, machines: Machines) -> Freshness:
    """What the status of a peer would show once its team has settled.

    Only `limit` differs: it is 'memory' if the window has all bytes that may be under way.
    """
    return simulate(miniature_of(parameters, machines))


def ddp_step_s(parameters: int, machines: Machines) -> float:
    """The least time of a step that all-reduces float32 gradients in a ring while it computes."""
    turns = 2 * (machines.peers - 1)
    turn_bytes = FLOAT32_BYTES * parameters / machines.peers
    turn_s = turn_bytes / machines.bytes_in_s + machines.round_trip_ms / 1000 / 2
    return max(machines.step_s, turns * turn_s)


def simulate(miniature: Miniature, seed: int = 0) -> Freshness:
    """Let a team settle, and then count its steps and the fragments that it averages."""
    team = _started_team(miniature, seed)
    _run_windows(team, SETTLING_WINDOWS)
    steps_before = _steps(team)
    fragments_before = _submitted_fragments(team)
    seen = _run_windows(team, MEASURED_WINDOWS)

    steps = miniature.joined_steps * (_steps(team) - steps_before)
    fragments = _submitted_fragments(team) - fragments_before
    rounds = miniature.part * fragments / len(miniature.layout.fragments)
    codec = statistics.mode(freshness.codec for freshness in seen)
    limit = statistics.mode(freshness.limit for freshness in seen)
    if limit and _fills_memory(team.members[0].shared.portion, codec, miniature.layout):
        limit = "memory"
    return Freshness(
        interval=steps / rounds,
        age=miniature.joined_steps * seen[-1].age,
        codec=codec,
        limit=limit,
    )


def _fills_memory(window: int, codec: str, layout: Layout) -> bool:
    return (window + 1) * packed_bytes(codec, layout.longest) > layout.window_bytes


def _started_team(miniature: Miniature, seed: int) -> TeamOnMachines:
    def learn(number: int) -> None:
        team.models[number] += STEP_CHANGE

    team = TeamOnMachines(miniature.machines, miniature.layout, seed, learn)
    numbers = range(miniature.machines.peers)
    for number in numbers:
        team.start_peer(number)
    team.run_until(team.have_all_joined, LONGEST_WAIT_S)
    for number in numbers:
        team.limit_link(number)
        team.begin_steps(number)
    return team


def _run_windows(team: TeamOnMachines, count: int) -> list[Freshness]:
    """Run until so many windows have left. Returns the first peer's figures after each."""
    seen: list[Freshness] = []
    ends_at = team.now + ticks(LEAST_PHASE_S)
    while len(seen) < count or team.now < ends_at:
        _run_window(team)
        seen.append(team.members[0].shared.freshness)
    return seen


def _run_window(team: TeamOnMachines) -> None:
    wanted = _submitted_fragments(team) + team.members[0].shared.portion
    team.run_until(lambda: _submitted_fragments(team) >= wanted, LONGEST_WAIT_S)


def _steps(team: TeamOnMachines) -> float:
    return statistics.fmean(member.shared.steps for member in team.members.values())


def _submitted_fragments(team: TeamOnMachines) -> float:
    """Those of a peer so far. It submits a fragment again only when that has been averaged."""
    requests = [member.shared.sync_request for member in team.members.values()]
    return statistics.fmean(request.serial if request else 0 for request in requests)
