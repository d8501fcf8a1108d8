"""Time to compute the CID of a model and to verify a proof, compared with SHA-256 of each.

The proof is against a mean of ten models. The fastest of 20 turns of each round counts, in
processor time.
"""

from __future__ import annotations

import functools
import hashlib
import statistics
import time
import timeit
from collections.abc import Sequence

import numpy as np

from healmpi.ledger import blocks, proofs, records

from .common import spread


def measure(rounds: int) -> dict:
    return {size: _ledger(size, rounds) for size in (61_706, 800_000, 25_000_000)}


def _ledger(size: int, rounds: int) -> dict:
    """Return the times for a model of this many floats, and their ratios to SHA-256."""
    key = records.key_of_seed(1, 0)
    mean = {"name": "mean", "options": {}}
    described = {
        "format": records.FORMAT, "title": "", "keys": [records.public_text(key)] * 11, "seed": 1, "nonce": "", "floats": size,
        "lockstep": True, "hubs_train": False, "largest_weight": 1, records.AVERAGED: mean, records.ANSWERED: mean,
    }  # fmt: skip
    run, rng = records.Run(blocks.encode(described)), np.random.default_rng(1)
    vectors = [rng.random(size, np.float32) for _ in range(11)]
    usual = {"run": run.cid, "incarnation": 0, "index": 0, "previous": None, "cycle": 1, "tick": 0, "weight": 1, "group": None}  # fmt: skip

    def signed(node: int, step: str, sources: Sequence = ()) -> records.Record:
        inputs, name = tuple(one.as_input(1) for one in sources), blocks.name_of(vectors[node])
        return records.Record.sign(key, node=node, step=step, inputs=inputs, model=name, **usual)

    sources = [signed(node, records.TRAINED) for node in range(1, 11)]
    false = signed(0, records.AVERAGED, sources)
    proof = proofs.check(run, false, sources, lambda node, cid: vectors[node]).data

    def verify() -> None:
        records.is_signed.cache_clear()
        proofs.verified(run, proof)

    def fastest(work) -> float:
        return min(timeit.repeat(work, timer=time.thread_time, number=1, repeat=20))

    found: dict = {"proof_bytes": len(proof), "name_s": [], "name": [], "proof_s": [], "proof": []}
    for _ in range(rounds):
        for what, work, data in (
            ("name", lambda: blocks.name_of(vectors[0]), vectors[0].data),
            ("proof", verify, proof),
        ):
            found[f"{what}_s"].append(fastest(work))
            found[what].append(
                found[f"{what}_s"][-1] / fastest(functools.partial(hashlib.sha256, data))
            )
    return found


def table(found: dict) -> list[str]:
    lines = [
        "| floats | CID, ms | CID / SHA-256 | proof, kB | verify, ms | verify / SHA-256 |",
        "|---:" * 6 + "|",
    ]
    for size, one in found.items():
        name_ms, proof_ms = (
            1000 * statistics.median(one[f"{what}_s"]) for what in ("name", "proof")
        )
        lines.append(
            f"| {size} | {name_ms:.2f} | {spread(one['name'])} | {one['proof_bytes'] / 1000:.0f} "
            f"| {proof_ms:.2f} | {spread(one['proof'], 1)} |"
        )
    return lines
