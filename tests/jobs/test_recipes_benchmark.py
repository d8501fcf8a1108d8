"""jobs/benchmarks/recipes.py trains real peers beside one process and ideal DDP."""

import pytest
from support.jobs.benchmark_scripts import needs_slow_links, run_script, tables


def test_all_three_sides_learn_with_muon_and_with_batchnorm(tmp_path):
    needs_slow_links()
    command = "recipes.py muon cnn --usual-rate --seeds 1 --steps 40"
    ((muon, cnn),) = tables(run_script(tmp_path, command))
    for row, guessing in (muon, 4.17), (cnn, 2.3):  # the logarithms of 65 letters and 10 digits
        alone, ideal, peers = (
            float(row[side].split()[0]) for side in ("one process", "ideal DDP", "peers")
        )
        assert ideal < alone < guessing
        assert peers < guessing


@pytest.mark.parametrize("arguments", ["lora", "muon --seeds 0"])
def test_a_missing_model_and_a_bad_number_are_refused(tmp_path, arguments):
    done = run_script(tmp_path, f"recipes.py {arguments}")
    assert done.code == 2
    assert "--model" in done.err.splitlines()[-1] or "--seeds = 0" in done.err
