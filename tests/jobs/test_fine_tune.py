"""jobs/benchmarks/fine_tune.py runs the Trainer's example on three hosts that fail."""

import re
import shlex

import pytest
from support.jobs.slurm_jobs import interpreter
from support.launch import HUGGING_FACE, ROOT, SUPPORT, finish, start
from support.learning.tiny_models import CAUSAL, make, packages
from testbed.hosts import Hosts

SCRIPT = ROOT / "jobs/benchmarks/fine_tune.py"
IMPORTS = f"{HUGGING_FACE} transformers.trainer transformers.models.gpt2.modeling_gpt2"


@pytest.mark.hosts
@pytest.mark.timeout(900)
def test_a_team_follows_one_schedule_through_its_failures_and_beats_one_process(tmp_path):
    with Hosts(1):
        pass  # it skips the test where there can be none
    make("gpt2", CAUSAL, tmp_path / "tiny", vocab_size=384, hidden_size=64, initializer_range=0.1)
    packages()[0].ByT5Tokenizer().save_pretrained(tmp_path / "tiny")
    python = str(interpreter(tmp_path))
    paced = tmp_path / "paced"
    words = shlex.join([python, str(SUPPORT / "peer/paced_example.py")])
    paced.write_text(f'#!/bin/sh\nexec {words} "$@"\n')
    paced.chmod(0o755)
    options = "--tokens", 16, "--letters", 100_000, "--rate", 0.03
    environment = {"PYTHON_EXEC": str(paced), "FORK_SERVER_IMPORTS": IMPORTS}
    done = finish(start([python, SCRIPT, "tiny", "out", *options], tmp_path, **environment), 800)
    assert done.code == 0, done.out + done.err
    assert "replaced by an empty machine" in done.out and "all are stopped" in done.out
    first, team, alone = map(float, re.findall(r"\d\.\d{4}", done.out))
    assert team < alone < first
    for host in "h1", "h2", "h3":
        assert "same batches" not in (tmp_path / "out" / f"{host}.txt").read_text()
