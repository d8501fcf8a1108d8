"""Large models take shorter ways through the memory, with the same bits."""

import subprocess
import sys

import pytest
from support.results.compare import assert_same
from support.runs import drawn
from support.runs.simulate import bits

from healmpi.algorithms.averages import mean
from healmpi.learning import wide_perceptron

PAGE_FAULTS = """
import resource
from healmpi.machine import allocator

def faults_of_a_further_block():
    for _ in range(2):
        before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
        bytearray(2**26)
    print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)

allocator.keep_freed_memory()
allocator.keep_large_blocks(2**26)
faults_of_a_further_block()
allocator.return_freed_memory()
faults_of_a_further_block()
"""


@pytest.mark.parametrize("more", ["rule.weighting=samples", "learner.proximal=0.1"])
def test_direct_gradients_and_means_in_blocks_change_no_bit(more, monkeypatch):
    model = ["model.name=mlp", "model.hidden=[301, 203]", "learner.kind=serial"]
    options = [*drawn.TINY, *model, "run.nodes=6", "run.cycles=4", more]
    usual = bits(options)
    monkeypatch.setattr(wide_perceptron, "LEAST_PARAMETERS", 0)
    monkeypatch.setattr(mean, "MOST_AT_ONCE", 0)
    assert_same(bits(options), usual, "as a large model")


def test_a_large_block_is_used_again_until_the_run_has_ended():
    output = subprocess.check_output([sys.executable, "-c", PAGE_FAULTS], timeout=120)
    during, after = map(int, output.split())
    assert during < 16 < after
