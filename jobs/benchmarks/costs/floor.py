"""Complete cycles of 100 nodes in one process, compared with a plain torch loop.

The cycles have messages and no evaluation. The loop trains on the same shards, with a module and an
optimizer per node. Both alternate, on one thread, in three times as many rounds. The result is
trainings per second in the fastest cycle of each round, since other users of a machine can only
slow it down.
"""

from .common import MODELS, markdown, spread
from .in_process import TorchLoop, host_rate, prepared_run

# name -> (model, cycles of a measurement, further options)
FLOORS = {
    "Spambase, gossip": ("logistic", 60, ["run.algorithm=gossip"]),
    "Spambase, epidemic": ("logistic", 60, ["run.algorithm=epidemic"]),
    "Spambase, HEAL": ("logistic", 40, ["run.algorithm=heal"]),
    "MLP 200-200, gossip": ("mlp", 4, ["run.algorithm=gossip"]),
    "LeNet5, gossip": ("lenet5", 2, ["run.algorithm=gossip"]),
}


def measure(rounds: int) -> dict:
    return {name: _floor(name, 3 * rounds) for name in FLOORS}


def _floor(name: str, rounds: int) -> tuple[list[float], list[float]]:
    """The trainings per second of healmpi and of the loop, in each round."""
    model, cycles, further = FLOORS[name]
    config, prepared = prepared_run([*MODELS[model][0], *further, f"run.cycles={cycles}"])
    bare = TorchLoop(config, prepared)
    ours, floor = [], []
    host_rate(config, prepared)
    bare.rate(1)
    for _ in range(rounds):
        ours.append(host_rate(config, prepared))
        floor.append(bare.rate(max(1, cycles // 4)))
    return ours, floor


def table(found: dict) -> str:
    rows = [
        {
            "100 nodes": name,
            "healmpi, trainings/s": f"{max(ours):.0f}",
            "torch loop": f"{max(floor):.0f}",
            "ratio": f"{max(ours) / max(floor):.2f}",
            "ratio by round": spread([one / other for one, other in zip(ours, floor, strict=True)]),
        }
        for name, (ours, floor) in found.items()
    ]
    return markdown(rows)
