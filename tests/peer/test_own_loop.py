"""The example of docs/peer.md: an ordinary torch script, and the same script as a peer."""

import difflib
import re

import numpy as np
import pytest
import torch
from support.launch import ROOT, finish, python, run_command, start_forked
from support.peer.launch.launched import run_launcher
from support.peer.peers import DEADLINE_S, Team, free_address
from torch import nn

PLAIN, PEER = (ROOT / "docs/examples" / name for name in ("own_loop.py", "own_loop_peer.py"))

FOR_OPTIMIZERS = {"FORK_SERVER_IMPORTS": "torch._dynamo"}


def shown_change():
    """The lines of the manual's diff, each with its sign."""
    manual = (ROOT / "docs/peer.md").read_text()
    return re.search(r"```diff\n(.*?)```", manual, re.DOTALL)[1].splitlines(keepends=True)


def changed_script():
    """The plain script with that diff. Its first line is the import."""
    imported, *loop = shown_change()
    before, after = ("".join(line[1:] or "\n" for line in loop if line[0] != sign) for sign in "+-")
    assert before in PLAIN.read_text()
    return imported[1:] + PLAIN.read_text().replace(before, after)


def test_the_manual_changes_at_most_four_lines_of_the_plain_script():
    plain, changed = PLAIN.read_text().splitlines(), changed_script().splitlines()
    signs = [line[0] for line in difflib.ndiff(plain, changed)]
    assert 0 < signs.count("-") <= signs.count("+") <= 4


@pytest.fixture
def arguments(tmp_path):
    """Write samples whose class is their largest feature, and return the arguments to learn it."""
    y = np.arange(320) % 3
    x = np.eye(3)[y] + np.random.default_rng(0).normal(0, 0.1, (320, 3))
    np.savez(tmp_path / "a.npz", x=x[:256], y=y[:256], x_test=x[256:], y_test=y[256:])
    return "a.npz", "a.pt", "--classes", "3", "--epochs", "20"


def accuracy(done):
    assert done.code == 0, done.err
    return float(done.out.removeprefix("test accuracy "))


def test_the_plain_script_learns(arguments, tmp_path):
    assert accuracy(run_command([python(), PLAIN, *arguments], tmp_path, **FOR_OPTIMIZERS)) > 0.9


def test_the_script_as_a_peer_teaches_a_peer_that_has_no_data(arguments, tmp_path):
    net = nn.Sequential(nn.Linear(3, 64), nn.ReLU(), nn.Linear(64, 3))
    nn.init.zeros_(net[2].weight)
    with Team(tmp_path, options=None) as team:
        peer = team.add(0, model=net, linger=DEADLINE_S)
        addresses = "--listen", free_address(), "--join", team.addresses[0]
        process = start_forked([python(), PEER, *arguments, *addresses], tmp_path, **FOR_OPTIMIZERS)
        try:
            team.until(lambda: process.poll() is not None or net[2].weight.any())
            peer.close()
        finally:
            done = finish(process, DEADLINE_S)
    assert accuracy(done) > 0.9
    assert net(torch.eye(3)).argmax(1).tolist() == [0, 1, 2]
    torch.testing.assert_close(torch.load(tmp_path / "a.pt"), net.state_dict())


def test_the_changed_script_runs_under_the_launcher(arguments, tmp_path):
    (tmp_path / "train.py").write_text(changed_script())
    assert accuracy(run_launcher(tmp_path, "train.py", *arguments)) > 0.9
