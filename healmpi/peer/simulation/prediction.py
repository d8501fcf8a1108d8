"""Predicts how often a team would average a model, by simulating a miniature of it."""

import contextlib
import statistics
from collections.abc import Sequence
from typing import NamedTuple

from healmpi.algorithms.codecs.changes import packed_bytes
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.shared_state import Freshness, SharedState
from healmpi.peer.simulation.machines import Machines, TeamOnMachines
from healmpi.peer.simulation.miniature import Miniature, miniature_of
from healmpi.peer.simulation.network import ticks

SETTLING_WINDOWS = 24
"""A team needs some windows to measure its links."""

SETTLING_ROUNDS = 3
LONGEST_SETTLING_S = 90
"""With unequal links, the slowest also needs some rounds to get rid of its fragments and its queue."""

MEASURED_WINDOWS = 16

LEAST_PHASE_S = 4
"""Short steps need more windows than that, since links are measured twice a second."""

LONGEST_WAIT_S = 600
STEP_CHANGE = 1e-3
FLOAT32_BYTES = 4


class Factors(NamedTuple):
    """One machine's step time and bandwidth, as multiples of those in `Machines`."""

    step: float = 1
    link: float = 1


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
    """The mean figures of equal peers."""
    each = simulate_each(miniature, [Factors()] * miniature.machines.peers, seed)
    return each[0]._replace(interval=statistics.fmean(peer.interval for peer in each))


def simulate_each(
    miniature: Miniature, factors: Sequence[Factors], seed: int = 0
) -> list[Freshness]:
    """Let a team settle, and then count each peer's steps and the fragments that it averages."""
    team = _started_team(miniature, factors, seed)
    shared = [member.shared for member in team.members.values()]
    if len({machine.link for machine in factors}) > 1:
        wanted = SETTLING_ROUNDS * len(miniature.layout.fragments)
        with contextlib.suppress(TimeoutError):
            team.run_until(lambda: min(map(_submitted_by, shared)) >= wanted, LONGEST_SETTLING_S)
    _run_windows(team, SETTLING_WINDOWS)
    before = [(peer.steps, _submitted_by(peer)) for peer in shared]
    seen = _run_windows(team, MEASURED_WINDOWS)

    results = []
    for number, (steps_before, fragments_before) in enumerate(before):
        peer = shared[number]
        steps = miniature.joined_steps * (peer.steps - steps_before)
        fragments = max(1, _submitted_by(peer) - fragments_before)
        rounds = miniature.part * fragments / len(miniature.layout.fragments)
        codec = statistics.mode(one.codec for moment in seen for one in moment if one.codec)
        limit = statistics.mode(moment[number].limit for moment in seen)
        if limit and _fills_memory(peer.portion, codec, miniature.layout):
            limit = "memory"
        age = miniature.joined_steps * peer.freshness.age
        results.append(Freshness(max(1, steps / rounds), age, codec, limit))
    return results


def _fills_memory(window: int, codec: str, layout: Layout) -> bool:
    return (window + 1) * packed_bytes(codec, layout.longest) > layout.window_bytes


def _started_team(miniature: Miniature, factors: Sequence[Factors], seed: int) -> TeamOnMachines:
    def learn(number: int) -> None:
        team.models[number] += STEP_CHANGE

    team = TeamOnMachines(miniature.machines, miniature.layout, seed, learn)
    numbers = range(miniature.machines.peers)
    for number in numbers:
        team.start_peer(number)
    team.run_until(team.have_all_joined, LONGEST_WAIT_S)
    for number in numbers:
        team.limit_link(number, factors[number].link)
        team.step_s[number] = factors[number].step * miniature.machines.step_s
    return team


def _run_windows(team: TeamOnMachines, count: int) -> list[list[Freshness]]:
    """Run until so many windows have left. Returns the peers' figures after each."""
    seen: list[list[Freshness]] = []
    ends_at = team.now + ticks(LEAST_PHASE_S)
    while len(seen) < count or team.now < ends_at:
        _run_window(team)
        seen.append([member.shared.freshness for member in team.members.values()])
    return seen


def _run_window(team: TeamOnMachines) -> None:
    """Run until any peer has submitted a window."""
    shared = [member.shared for member in team.members.values()]
    wanted = [(peer, _submitted_by(peer) + peer.portion) for peer in shared]
    team.run_until(
        lambda: any(_submitted_by(peer) >= count for peer, count in wanted), LONGEST_WAIT_S
    )


def _submitted_by(peer: SharedState) -> int:
    """Its fragments so far. It submits one again only when that has been averaged."""
    return peer.sync_request.serial if peer.sync_request else 0
