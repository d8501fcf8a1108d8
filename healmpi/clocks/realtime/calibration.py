"""Measures, before a run in real time, how long training and messages take on this rank."""

import itertools
import math
import time
from collections.abc import Sequence

from healmpi.clocks.realtime.round_trips import RoundTrips
from healmpi.clocks.timeouts import Needs
from healmpi.learning.learners.learner import Learner, TrainJob
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.interface import Job
from healmpi.transport.membership import Membership


def measured(learner: Learner | None, nodes: Sequence[int]) -> Needs:
    """Measure the training times on one of the nodes, or on all if they train in a batch.

    The state of the learner is restored afterwards.
    """
    if learner is None or not nodes:
        return Needs()
    together = learner.kind != "serial"
    jobs = [
        TrainJob(node, 0, 0, learner.initial(node)) for node in (nodes if together else nodes[:1])
    ]
    kept = [learner.node_state(job.node) for job in jobs]
    for _ in range(2):  # the first time includes torch's initialization
        begun = before = time.perf_counter()
        longest = 0.0
        for _ in itertools.chain(learner.in_steps(jobs), (None,)):
            now = time.perf_counter()
            longest, before = max(longest, now - before), now
        took = (before - begun) * (1 if together else len(nodes))
        for job, one in zip(jobs, kept, strict=True):
            learner.restore_node(job.node, one)
    return Needs(math.ceil(TICKS_IN_S * took), math.ceil(TICKS_IN_S * longest))


def with_network(needs: Needs, job: Job, model_size: int, timeout_s: float) -> Needs:
    """Measure the network, on all ranks together. model_size: floats that are sent as a model."""
    channel = job.channel()
    round_trip, transfer = RoundTrips(Membership(channel, timeout_s)).survey(4 * model_size)
    channel.close()
    return needs._replace(round_trip=round_trip, transfer=transfer)
