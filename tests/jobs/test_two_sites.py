"""jobs/benchmarks/two_sites.py fine-tunes a model at two sites, of which one is killed."""

import re

import pytest
from hosts import Hosts
from launch import HUGGING_FACE, ROOT, finish, start
from slurm_jobs import interpreter
from tiny_models import CAUSAL, make, packages

SCRIPT = ROOT / "jobs/benchmarks/two_sites.py"
IMPORTS = f"{HUGGING_FACE} transformers.trainer transformers.models.gpt2.modeling_gpt2"


@pytest.mark.slow
@pytest.mark.hosts
@pytest.mark.timeout(900)
def test_a_tiny_model_learns_and_all_three_ranks_end_with_it(tmp_path):
    with Hosts(1):
        pass  # it skips the test where there can be none
    make("gpt2", CAUSAL, tmp_path / "tiny", vocab_size=384)
    packages()[0].ByT5Tokenizer().save_pretrained(tmp_path / "tiny")
    (tmp_path / "text.txt").write_text("A site is one peer. " * 100)
    python = str(interpreter(tmp_path))
    command = [python, SCRIPT, "tiny", "text.txt", "out", "--tokens", 8, "--rounds", 2]
    done = finish(start(command, tmp_path, PYTHON_EXEC=python, FORK_SERVER_IMPORTS=IMPORTS), 800)
    assert done.code == 0, done.out + done.err
    assert "pair is killed" in done.out
    first_loss = float(re.findall(r"([\d.]+) at the start", done.out)[0])
    ends = re.findall(r"rank \d: ([\d.]+), \d+ steps, model (\w+)", done.out)
    assert ends == [ends[0]] * 3
    assert float(ends[0][0]) < first_loss
