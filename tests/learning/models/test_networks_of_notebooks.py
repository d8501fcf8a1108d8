"""Networks without a source file are checked like those with one."""

from __future__ import annotations

import numpy as np
import pytest
from support.plugins.cells import session

from healmpi.datasets.formats.synthetic import Synthetic
from healmpi.learning.learners.kinds import Serial
from healmpi.learning.learners.learner import Learner, TrainJob
from healmpi.learning.model import CustomModel
from healmpi.settings import UsageError

NET = """
class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.layer = nn.Linear(6, 3)
        {}
    def forward(self, x):
        {}
        return self.layer(x.data)
"""


def learner(start: str, step: str, *cells: str) -> Learner:
    data = Synthetic(Synthetic.Settings(samples=200, features=6, classes=3)).load(1)
    model = CustomModel("net", session(*cells, NET.format(start, step))["Net"])
    return Serial(Serial.Settings()).make(1, "common", model, data, {0: np.arange(160)})


def test_a_network_may_show_a_progress_bar():
    bar = "import io, tqdm\nbar = tqdm.tqdm(file=io.StringIO())"
    assert learner("pass", "bar.update()", bar).size == 21


def test_a_counter_that_nothing_reads_is_accepted():
    assert learner("self.calls_so_far = 0", "self.calls_so_far += 1").size == 21


@pytest.mark.parametrize(
    ("start", "step", "cell", "name"),
    [
        ("self._turns = 0", "self._turns += 1; x = x * (self._turns < 1000)", "", "_turns"),
        ("self.age_now = 0", "self.age_now += 1; x = x * early(self)", "early = lambda net: net.age_now < 1000", "age_now"),
    ],
)  # fmt: skip
def test_state_outside_buffers_is_rejected(start, step, cell, name):
    with pytest.raises(UsageError, match=f"; {name} has changed"):
        learner(start, step, cell)


def test_state_in_a_global_is_rejected():
    with pytest.raises(UsageError, match="its loss differs in training"):
        learner("pass", "seen.append(1); x = x / len(seen)", "seen = []")


@pytest.mark.parametrize(
    "write",
    [
        "self.late += 1", "self.late[0] = 1", "self.late.data[:1].add_(1)",
        "torch.add(self.fixed, 1, out=self.late)", "self.late[:] += self.fixed",
    ],
)  # fmt: skip
def test_a_buffer_that_changes_only_in_later_steps_is_no_constant(write):
    buffers = {"late": "torch.zeros(2)", "fixed": "torch.ones(2)", "steps": "torch.tensor(0)"}
    start = "; ".join(f"self.register_buffer('{name}', {one})" for name, one in buffers.items())
    one = learner(start, f"self.steps += 1\n        if self.steps == 4 * self.fixed[0]: {write}")
    assert len(one.flat.constants) == 1
    assert one.train([TrainJob(0, 0, 1, one.initial(0))])[0].model[21] > 0
