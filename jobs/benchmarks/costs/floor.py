"""Complete cycles of 100 nodes in one process, compared with a plain torch loop.

The cycles have messages and no evaluation. The loop trains on the same shards, with a module and an
optimizer per node. Both alternate, on one thread, in three times as many rounds. The result is
trainings per second in the fastest cycle of each round, since other users of a machine can only
slow it down.

Nodes of one process hand their models to each other directly, and Elevator needs no messages there.
The row "with overlay messages" turns that off.
"""

from __future__ import annotations

from .common import MODELS, markdown, spread
from .in_process import TorchLoop, host_rate, prepared_run

# name -> (model, cycles of a measurement, further options)
FLOORS = {
    "Spambase, gossip": ("logistic", 60, ["run.algorithm=gossip"]),
    "Spambase, epidemic": ("logistic", 60, ["run.algorithm=epidemic"]),
    "Spambase, HEAL": ("logistic", 40, ["run.algorithm=heal"]),
    "Spambase, HEAL, with overlay messages": ("logistic", 40, ["run.algorithm=heal"]),
    "Spambase, gossip, serial learner": (
        "logistic",
        20,
        ["run.algorithm=gossip", "learner.kind=serial"],
    ),
    "MLP 64, gossip": ("mlp", 8, ["run.algorithm=gossip", "model.hidden=[64]"]),
    "MLP 200-200, gossip": ("mlp", 4, ["run.algorithm=gossip"]),
    "LeNet5, gossip": ("lenet5", 2, ["run.algorithm=gossip"]),
    "LeNet5 with average pooling, gossip": (
        "lenet5",
        2,
        ["run.algorithm=gossip", "model.pooling=average"],
    ),
}


def measure(rounds: int) -> dict:
    return {name: _floor(name, 3 * rounds) for name in FLOORS}


def _floor(name: str, rounds: int) -> dict:
    model, cycles, further = FLOORS[name]
    config, prepared = prepared_run([*MODELS[model][0], *further, f"run.cycles={cycles}"])
    bare, direct = TorchLoop(config, prepared), "message" not in name
    ours, floor = [], []
    host_rate(config, prepared, direct)
    bare.rate(1)
    for _ in range(rounds):
        ours.append(host_rate(config, prepared, direct))
        floor.append(bare.rate(max(1, cycles // 4)))
    ratios = [one / other for one, other in zip(ours, floor, strict=True)]
    return {"trainings_per_s": ours, "floor_trainings_per_s": floor, "ratios": ratios}


def table(found: dict) -> str:
    rows = []
    for name, floor in found.items():
        ours, bare = max(floor["trainings_per_s"]), max(floor["floor_trainings_per_s"])
        rows.append(
            {
                "100 nodes": name,
                "healmpi, trainings/s": f"{ours:.0f}",
                "torch loop": f"{bare:.0f}",
                "ratio": f"{ours / bare:.2f}",
                "ratio by round": spread(floor["ratios"]),
            }
        )
    return markdown(rows)
