"""Time to pack a model for a message and to unpack it (rule.codec), compared with a copy.

The model has 1.2 million parameters. The fastest of 50 turns of each round counts, in processor
time. In a run, a model is packed once for all its receivers, and each rank unpacks it once.
"""

import time

import numpy as np

from healmpi.algorithms.codecs.codec import TOPK
from healmpi.algorithms.codecs.common_model import CommonModel
from healmpi.algorithms.codecs.steps import LargestChanges
from healmpi.algorithms.codecs.whole_models import rounding
from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.machine import allocator
from healmpi.messages import MODEL, Message
from healmpi.node import GroupReport

from .common import markdown, spread


def measure(rounds: int) -> dict:
    return {name: _codec(name, rounds) for name in ("bf16", "int8", "topk")}


def _codec(name: str, rounds: int) -> dict[str, list[float]]:
    """Return the ratios for a client's model, which its server unpacks, in each round."""
    allocator.keep_freed_memory()  # as in a run
    size = 1_200_000
    models = np.random.default_rng(1).normal(0, 0.05, (4, size)).astype(np.float32)
    largest_changes = CommonModel(size, LargestChanges(size, 0.02), lambda node: models[0])
    codec = largest_changes if name == TOPK else rounding(name, size)
    codec.join(0, models[0])
    codec.join(1, models[0])
    alone = GroupReport(0, 0, 0, "solo", False, 1, (0,))
    found: dict[str, list[float]] = {"pack": [], "unpack": []}
    for _ in range(rounds):
        taken: dict[str, list[float]] = {"copy": [], "pack": [], "unpack": []}
        for turn in range(50):
            model = models[1 + turn % 3]
            times = [time.thread_time()]
            model.copy()
            times.append(time.thread_time())
            sent = codec.encode(1, [Message(MODEL, 1, 0, turn, turn, model)])
            times.append(time.thread_time())
            codec.decode(0, sent)
            times.append(time.thread_time())
            for what, begun, ended in zip(taken, times, times[1:], strict=False):
                taken[what].append(ended - begun)
            # Clients send changes only after an answer.
            answer = Message(GLOBAL_MODEL, 0, 1, turn, turn, models[0])
            codec.decode(1, codec.encode(0, [alone, answer])[1:])
        for what, ratios in found.items():
            ratios.append(min(taken[what]) / min(taken["copy"]))
    return found


def table(found: dict) -> str:
    rows = [
        {
            "codec": name,
            "pack / copy": spread(ratios["pack"], 1),
            "unpack / copy": spread(ratios["unpack"], 1),
        }
        for name, ratios in found.items()
    ]
    return markdown(rows)
