"""Compares the speed of healmpi with gossipy, a simulator of gossip learning.

    git clone https://github.com/makgyver/gossipy
    python jobs/benchmarks/gossipy_rate.py gossipy [--rounds 9]

Needs the packages of gossipy's requirements.txt, and torchvision. gossipy is by M. Polato.

Both train 100 nodes on Spambase: logistic regression, the same shards, one epoch with batches of
32, plain SGD, no evaluation, one thread. They alternate, and the fastest round of each turn counts,
in trainings per second. gossipy's gossip sends each model to one of 20 neighbours in a random
regular graph, which merges and then trains. Its all-to-all exchange sends to all of 10 neighbours,
as epidemic learning does.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import sys
import time
from collections.abc import Callable

import numpy as np
from costs.common import MODELS, Row, machine, markdown, spread
from costs.in_process import host_rate, prepared_run

ALGORITHMS = {
    "gossip": ["topology.name=random_regular", "random_regular.degree=20"],
    "epidemic": ["topology.name=random_regular"],
}


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("gossipy", help="folder with gossipy's source")
    parser.add_argument("--rounds", type=int, default=9, help="number of turns")
    options = parser.parse_args()
    sys.path.insert(0, options.gossipy)
    import torch

    torch.set_num_threads(1)
    rows = [row(name, options.rounds) for name in ALGORITHMS]
    print(f"Machine: {machine()}.\n\n{markdown(rows)}")


def row(name: str, rounds: int) -> Row:
    ours, theirs = measured(name, rounds)
    ratios = [one / other for one, other in zip(ours, theirs, strict=True)]
    return {
        "trainings/s": name,
        "healmpi": f"{max(ours):.0f}",
        "gossipy": f"{max(theirs):.0f}",
        "ratio": f"{max(ours) / max(theirs):.0f}",
        "ratio by turn": spread(ratios, 0),
    }


def measured(name: str, rounds: int) -> tuple[list[float], list[float]]:
    """Return the trainings per second of healmpi and of gossipy in each turn."""
    own = [*MODELS["logistic"][0], f"run.algorithm={name}", "run.cycles=60"]
    config, prepared = prepared_run(own)
    simulated = _simulator(name, config, prepared)
    ours, theirs = [], []
    for _ in range(rounds + 1):
        ours.append(host_rate(config, prepared, True))
        theirs.append(max(_rate(simulated, len(prepared.parts)) for _ in range(8)))
    return ours[1:], theirs[1:]  # the first turn is a warm-up


def _rate(simulated: Callable[[], None], nodes: int) -> float:
    started = time.perf_counter()
    with open(os.devnull, "w") as nowhere, contextlib.redirect_stdout(nowhere):
        simulated()
    return nodes / (time.perf_counter() - started)


def _simulator(name: str, config, prepared) -> Callable[[], None]:
    """Return a function that runs one round of gossipy, in which each node trains once."""
    import networkx
    import torch
    from gossipy import core, node, simul
    from gossipy.data import DataDispatcher
    from gossipy.data.handler import ClassificationDataHandler
    from gossipy.model import handler, nn

    data = config.chosen.data.load(config.run.seed)
    x, y = torch.from_numpy(data.scaled(data.train_x)).flatten(1), torch.from_numpy(data.train_y)
    dispatcher = DataDispatcher(
        ClassificationDataHandler(x, y, test_size=0),
        n=len(prepared.parts),
        eval_on_user=False,
        auto_assign=False,
    )
    dispatcher.set_assignments([np.asarray(part).tolist() for part in prepared.parts], None)
    all_to_all = name == "epidemic"
    graph = networkx.random_regular_graph(10 if all_to_all else 20, len(prepared.parts), seed=1)
    network = core.StaticP2PNetwork(len(prepared.parts), networkx.to_numpy_array(graph))
    handlers = handler.WeightedTMH if all_to_all else handler.TorchModelHandler
    nodes = (node.All2AllGossipNode if all_to_all else node.GossipNode).generate(
        data_dispatcher=dispatcher,
        p2p_net=network,
        round_len=100,
        model_proto=handlers(
            net=nn.LogisticRegression(x.shape[1], data.classes),
            optimizer=torch.optim.SGD,
            optimizer_params={"lr": config.learner.learning_rate},
            criterion=torch.nn.CrossEntropyLoss(),
            create_model_mode=core.CreateModelMode.MERGE_UPDATE,
        ),
        sync=True,
    )
    kind = simul.All2AllGossipSimulator if all_to_all else simul.GossipSimulator
    simulator = kind(
        nodes=nodes, data_dispatcher=dispatcher, delta=100, protocol=core.AntiEntropyProtocol.PUSH
    )
    simulator.init_nodes(seed=1)
    weights = [core.UniformMixing(network)] if all_to_all else []
    return lambda: simulator.start(*weights, n_rounds=1)


if __name__ == "__main__":
    main()
