"""jobs/benchmarks/sizes.py measures what a large model costs a Peer."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import pytest
import torch
from sizes_parts.loops import bytes_in_round
from sizes_parts.model import Transformer
from support.jobs.benchmark_scripts import needs_slow_links, run_script, tables
from support.launch import Done

TINY = "--millions 0.1 --rounds 20 --least-s 1"


def sizes(folder: Path, arguments: str) -> Done:
    needs_slow_links()
    return run_script(folder, f"sizes.py {arguments}")


def cells(done: Done) -> dict[str, float]:
    (rows,) = tables(done)
    return {row["parameters"]: float(row["0.1 million"]) for row in rows}


@pytest.mark.parametrize("parameters", [50_000, 3_700_000, 30_000_000, 124_000_000])
def test_a_model_has_the_wanted_size_and_its_embedding_is_its_largest_tensor(parameters):
    with torch.device("meta"):
        model = Transformer(parameters)
    counts = [parameter.numel() for parameter in model.parameters()]
    assert sum(counts) == pytest.approx(parameters, rel=0.001)
    assert max(counts) == model.embedding.numel()
    assert len(counts) == 148  # as in GPT-2


def test_the_bytes_of_a_row_are_shared_among_the_rounds_that_it_covers():
    logged = [(1, 9000), (2, 7000), (4, 200), (5, 100), (7, 500), (8, 9000)]
    rows = np.rec.fromrecords(logged, names=["round", "bytes_sent"])
    assert bytes_in_round(rows, first_round=2, last_round=5) == 300 / 3
    assert bytes_in_round(rows, first_round=3, last_round=6) == 800 / 5
    assert bytes_in_round(rows[1:], first_round=1, last_round=4) == 200 / 2


def test_all_measures_give_their_rows_and_the_figures_of_each_process(tmp_path):
    table = cells(sizes(tmp_path, f"{TINY} --codecs none --json out/sizes.json"))
    results = json.loads((tmp_path / "out/sizes.json").read_text())
    assert list(results["table"]["0.1 million"]) == list(table)
    assert len(results["trials"]["0.1 million"]["peers, none"]) == 2
    assert table.keys() >= {
        "round on loopback / gloo",
        "a GPU's loop: steps between averages",
        "a GPU's loop: predicted steps between averages",
    }
    # A peer keeps at least the team's model, and sends about a whole one for an average of two.
    assert table["a GPU's loop: further memory / model in float32"] >= 1
    assert table["bytes sent in a round / 2(n-1)/n models, codec none"] > 0.8


def test_a_size_that_is_not_a_number_is_refused(tmp_path):
    done = sizes(tmp_path, "--millions 3.7 nan")
    assert done.code == 2
    assert "--millions = nan is not allowed: expected 0.05 to 2000" in done.err
