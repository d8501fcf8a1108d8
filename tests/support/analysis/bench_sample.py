"""Writes files like those of `healmpi bench -o FILE.h5` (docs/formats.md) from given numbers."""

from __future__ import annotations

from pathlib import Path

import h5py
import numpy as np

FACTS = {
    "format": "healmpi-bench", "schema": "1.0", "healmpi_version": "0.1.0", "started": "2026-12-18T05:00:00+00:00", "duration_s": 61.3,
    "verdict": "VALID", "reasons": "", "mpi": "Open MPI v5.0.11", "ranks": 4, "hosts": 1, "placement": "0 a 0\n1 a 1\n2 a 0\n3 a 1",
    "python": "3.11.2", "numpy": "2.3.0", "mpi4py": "4.1.2", "clock_resolution_s": 1e-9, "clock_cost_s": 4.5e-8, "precision": 0.02,
    "confidence": 0.95, "command": "healmpi bench -o a.h5", "warnings": "",
}  # fmt: skip
TEXTS = ("benchmark", "variant", "unit", "bound", "remark")


def case(benchmark: str, variant: str, seconds: float, **known) -> dict:
    """Return a valid case with this median and an interval of 2 % on both sides.

    known: columns with other values.
    """
    size = known.get("bytes", 0)
    rate = known.get("unit") == "MB/s"
    return {
        "benchmark": benchmark, "variant": variant, "bytes": size, "ranks": 2, "degree": 0, "unit": "us",
        "figure": size / seconds / 1e6 if rate else 1e6 * seconds, "p50_s": seconds, "p95_s": 1.3 * seconds, "p99_s": 2 * seconds,
        "low_s": 0.98 * seconds, "high_s": 1.02 * seconds, "bound_s": np.nan, "bound": "", "samples": 1000, "warmup": 100,
        "valid": True, "remark": "",
    } | known  # fmt: skip


def messages(slower: float = 1.0) -> list[dict]:
    """Return cases of latency and bandwidth for 8 B to 16 MiB.

    A message takes 1 us and its bytes at 10 GB/s. The bound is a copy at 12.5 GB/s, for latency
    plus 0.5 us.
    """
    latency, rates = [], []
    for size in [8 * 8**power for power in range(8)]:
        seconds, copy_s = slower * (1e-6 + size / 1e10), size / 1.25e10
        latency.append(
            case(
                "latency",
                "host",
                seconds,
                bytes=size,
                bound_s=0.5e-6 + copy_s,
                bound="two empty calls and a copy in memory",
            )
        )
        burst = {"degree": max(2, min(64, 2**23 // size)), "unit": "MB/s"}
        rates.append(
            case(
                "bandwidth",
                "host",
                seconds,
                bytes=size,
                bound_s=copy_s,
                bound="a copy in memory",
                **burst,
            )
        )
    return latency + rates


def groups() -> list[dict]:
    """Return cases with several variants: sparse exchanges of 1 to 3 messages, and communicators."""
    sparse = [
        case(
            "sparse",
            variant,
            seconds * degree,
            bytes=1024,
            ranks=ranks,
            degree=degree,
            bound_s=2e-5 * degree,
            bound="one by one",
        )
        for variant, seconds in (("consensus", 6e-5), ("alltoallv", 3e-5))
        for ranks, degree in ((2, 1), (4, 1), (4, 2), (4, 3))
    ]
    made = [
        case("communicator", variant, seconds * ranks, ranks=ranks)
        for variant, seconds in (("create", 2e-5), ("reuse", 1e-6), ("free", 4e-6))
        for ranks in (2, 3, 4)
    ]
    return [
        *sparse,
        *made,
        case(
            "healing",
            "hub group",
            3e-4,
            ranks=3,
            bytes=246824,
            bound_s=2e-4,
            bound="its parts by themselves",
        ),
    ]


def write(path: Path, cases: list[dict], **facts) -> Path:
    """Write a file in which each case has three samples, one in each round."""
    with h5py.File(path, "w") as file:
        file.attrs.update(FACTS | facts)
        table = file.create_group("cases")
        for name in cases[0] if cases else case("latency", "host", 1.0):
            values = [one[name] for one in cases]
            table[name] = (
                np.array(values, "S")
                if name in TEXTS
                else np.array(values, "i8" if not cases else None)
            )
        samples = file.create_group("samples")
        samples["seconds"] = np.array([one["p50_s"] for one in cases for _ in range(3)])
        samples["case"] = np.repeat(np.arange(len(cases), dtype=np.int32), 3)
        samples["round"] = np.tile(np.arange(3, dtype=np.int32), len(cases))
        samples["core_lost"] = np.zeros(3 * len(cases), bool)
    return path
