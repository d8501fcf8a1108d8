"""Runs decentralizepy (Dhasade et al. 2023): a process for each node, which talk over TCP.

They unpickle whatever arrives, so they get a network of their own, with only loopback.
"""

import copy
import functools
import logging
import sys
import tempfile
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple

import torch
from decentralizepy.communication.TCP import TCP
from decentralizepy.mappings.Linear import Linear
from decentralizepy.node.DPSGDNodeFederated import DPSGDNodeFederated
from decentralizepy.node.FederatedParameterServer import FederatedParameterServer
from decentralizepy.sharing.Sharing import Sharing
from decentralizepy.training.Training import Training
from learners.network import isolate
from testbed.supervisor import run_each

from .workloads import Job, Samples, loss

SERVER = -1
DEADLINE_S = 600


class Team(NamedTuple):
    """- kinds: the class of each node
    - links: the neighbours of each node but the server
    - batches: returns the next pass over the shard of a node
    - optimizer: the arguments of SGD
    - fanout: partners of a node in epidemic learning
    """

    kinds: dict[int, Callable[..., Any]]
    sharing: type
    links: Sequence[list[int]]
    build: Callable[[], torch.nn.Module]
    batches: Callable[[int], Iterable[Samples]]
    optimizer: dict[str, Any]
    cycles: int
    seed: int
    fanout: int = 0


def train(job: Job, cycles: int) -> torch.nn.Module:
    """FedAvg with its parameter server. Nodes keep their optimizer, which is torch's fused SGD."""
    nodes = job.workload.nodes
    client = functools.partial(DPSGDNodeFederated, reset_optimizer=0)
    kinds = {SERVER: FederatedParameterServer} | dict.fromkeys(range(nodes), client)
    passes = [job.passes(node) for node in range(nodes)]
    team = Team(
        kinds,
        Sharing,
        links=[[SERVER]] * nodes,
        build=lambda: job.network,
        batches=lambda node: next(passes[node]),
        optimizer={"lr": job.workload.rate, "fused": True},
        cycles=cycles,
        seed=job.seed,
    )
    network = copy.deepcopy(job.network)
    network.load_state_dict(run(team)[0])
    return network


def run(team: Team) -> list[dict[str, torch.Tensor]]:
    """Return the final state of each node, in the order of `kinds`."""

    def conduct(folder: Path) -> list[dict[str, torch.Tensor]]:
        isolate()
        (folder / "addresses.json").write_text('{"0": "127.0.0.1"}')
        return run_each(functools.partial(_run_node, team, folder), team.kinds, DEADLINE_S)

    with tempfile.TemporaryDirectory() as folder:
        (states,) = run_each(conduct, [Path(folder)], DEADLINE_S)
    return states


def _run_node(team: Team, folder: Path, node: int) -> dict[str, torch.Tensor]:
    def model() -> torch.nn.Module:
        torch.set_num_threads(1)  # the node has just taken its share of all cores
        network = team.build()
        network.shared_parameters_counter = None
        network.dump_weights = lambda *_: None
        return network

    def dataset(*place: object, random_seed: int) -> SimpleNamespace:
        return SimpleNamespace(
            get_trainset=lambda *_: team.batches(node),
            get_testset=lambda: None,
            random_seed=random_seed,
            __testing__=False,
        )

    def named(part: str) -> dict[str, str]:
        return {f"{part}_package": "given", f"{part}_class": part}

    # Its configuration names each part by a module and an attribute.
    given = {"dataset": dataset, "model": model, "optimizer": torch.optim.SGD, "loss": lambda: loss}
    sys.modules["given"] = SimpleNamespace(
        **given, training=Training, comm=TCP, sharing=team.sharing
    )
    # By default a waiting node wakes every 50 ms, which would cost processor time.
    sockets = {"addresses_filepath": folder / "addresses.json", "recv_timeout": -1}
    seed = 1000 * team.seed + node
    config = {
        "DATASET": named("dataset") | {"model_class": "model", "random_seed": seed},
        "OPTIMIZER_PARAMS": named("optimizer") | team.optimizer,
        "TRAIN_PARAMS": named("training") | named("loss") | {"rounds": 1, "full_epochs": True},
        "COMMUNICATION": named("comm") | sockets,
        "SHARING": named("sharing"),
        "NODE": {"graph_degree": team.fanout},
    }
    # Its own graph has sets, from which `random.sample` does not draw.
    nodes = len(team.links)
    graph = SimpleNamespace(
        n_procs=nodes, neighbors=team.links.__getitem__, get_all_nodes=lambda: list(range(nodes))
    )
    quiet = {"log_dir": folder, "log_level": logging.ERROR, "train_evaluate_after": team.cycles + 1}
    ended = team.kinds[node](node, 0, Linear(1, nodes), graph, config, team.cycles, **quiet)
    ended.communication.context.destroy(linger=5000)  # others wait for its last message
    return ended.model.state_dict()
