"""Real processes confirm what test_exact_shares.py shows on a simulated network."""

import multiprocessing
import random
import time

import numpy as np
import pytest
import torch
from support.peer.peers import DEADLINE_S, Tally, free_address

import healmpi
from healmpi.transport.tcp.key import write_key

pytestmark = pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")

FORK = multiprocessing.get_context("fork")

STEP_S = (0.02, 0.02, 0.03, 0.2)
SAMPLES = (10, 10, 20, 40)
PEERS, MARKED = len(STEP_S), 10


def train(place, addresses, key, options, stages, results):
    """Each of MARKED steps raises a value of its own by 1. All peers train before and after them."""
    torch.set_num_threads(1)
    model = Tally(PEERS * (1 + MARKED))
    values = model.counts.detach().numpy().reshape(PEERS, 1 + MARKED)
    time.sleep(0.4 * place)
    where = {"listen": addresses[place], "join": addresses[:1][:place], "key": key}
    deadline = time.monotonic() + DEADLINE_S
    with healmpi.Peer(model, **where, options=options, linger=DEADLINE_S) as peer:

        def step(mark=0):
            assert time.monotonic() < deadline
            time.sleep(STEP_S[place] * random.uniform(0.5, 1.5))
            values[place, mark] += 1
            peer.step(samples=SAMPLES[place])

        def until_all_have(stage, column):
            while min(stages) < stage:
                if (peer.global_model().counts.view(PEERS, -1)[:, column] > 0).all():
                    stages[place] = stage
                step()

        until_all_have(1, column=0)
        for mark in range(1, 1 + MARKED):
            step(mark)
        until_all_have(2, column=MARKED)
    results.put(values)


@pytest.mark.parametrize(
    ("options", "shares"),
    [({}, [1 / PEERS] * PEERS), ({"rule.weighting": "samples"}, np.divide(SAMPLES, sum(SAMPLES)))],
    ids=["equal", "samples"],
)
def test_staggered_peers_of_any_speed_end_with_each_step_once(options, shares, tmp_path):
    write_key(tmp_path / "team.key")
    addresses = [free_address() for _ in range(PEERS)]
    options = options | {"clock.slack_ms": 500}  # so that a busy machine takes nobody for dead
    options["rule.step"] = "mean"
    results = FORK.Queue()
    shared = addresses, tmp_path / "team.key", options, FORK.Array("i", PEERS), results
    processes = [FORK.Process(target=train, args=(place, *shared)) for place in range(PEERS)]
    try:
        for process in processes:
            process.start()
        first, *others = (results.get(timeout=2 * DEADLINE_S) for _ in processes)
    finally:
        for process in processes:
            process.kill()
            process.join()
    assert all(np.array_equal(first, other) for other in others)
    for weights, share in zip(first[:, 1:], shares, strict=True):
        assert weights == pytest.approx(share, abs=1e-4)
