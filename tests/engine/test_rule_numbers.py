"""Numbers that a rule records: on all clocks, across checkpoints, in the results and the report."""

import h5py
import healmpi_analysis
import numpy as np
import pandas as pd
import pytest
from healmpi_analysis.report import make_report
from support import launch
from support.launch import sets
from support.results.compare import assert_same, bits_on_ranks
from support.runs.simulate import bits, execute, in_pieces, simulate, until

import healmpi
from healmpi.engine.guard import RunFailed
from healmpi.settings import UsageError

RULES = """
import numpy as np
from healmpi.node import MixingRule, Rule, Train

class Counting(MixingRule):
    recorded_numbers = ("product", "rare")
    def mix(self, received):
        self.record_number("product", self.node * self.cycle - 1)
        self.record_number("product", np.float32(self.node * self.cycle + 1))
        if (self.node, self.cycle) == (1, 3):
            self.record_number("rare", True)
        return self.mean(received)

class InSteps(MixingRule):
    recorded_numbers = ("begun_in", "norm")
    def step_gradient(self, model, gradient_at):
        gradient = gradient_at(model)
        self.record_number("begun_in", self.cycle)
        self.record_number("norm", np.linalg.norm(gradient))
        return gradient
    def mix(self, received):
        return self.mean(received)

class Alone(Rule):
    recorded_numbers, asynchronous, keeps_record = ("product",), True, False
    def begin(self, tick, cycle):
        self.record_number("product", self.node * cycle)
        return [Train(self.model)]
    def trained(self, event):
        self.model = event.model
        return []

class Undeclared(Counting):
    recorded_numbers = ("rare",)

class Vector(Counting):
    def send(self):
        self.record_number("rare", self.model)

class Text(Counting):
    recorded_numbers = "product"
"""
SMALL = ["data.dataset=synthetic", "run.algorithm=ring", "run.nodes=4", "run.cycles=5"]
SMALL += ["learner.local_steps=3"]
TIMED = ["clock.kind=simulated", "clock.period_s=2", "network.profile=lan", "compute.sample_ms=1"]
TIMED += ["compute.profile=uniform"]
REAL_TIME = ["clock.kind=realtime", "clock.period_s=0.2"]
LONG_TRAININGS = [*TIMED, "run.cycles=9", "compute.sample_ms=30"]
PRODUCTS = np.outer(range(1, 6), range(4))


@pytest.fixture
def job_of(tmp_path):
    (tmp_path / "numbered.py").write_text(RULES)
    return lambda rule: [*SMALL, f"rule.factory={tmp_path / 'numbered.py'}:{rule}"]


@pytest.mark.parametrize("rule", ["Counting", "Alone"])
@pytest.mark.parametrize("clock", [[], TIMED])
def test_the_file_has_the_mean_of_each_node_in_each_cycle(rule, clock, job_of, tmp_path):
    with h5py.File(in_pieces([*job_of(rule), *clock], tmp_path, [2])) as file:
        assert file["cycles/number"][0] == b"product"
        assert (file["cycles/rule_numbers"][:, :, 0] == PRODUCTS).all()


def test_numbers_are_recorded_in_real_time(job_of, tmp_path):
    """On a busy machine a node can skip a round."""
    path = execute([*job_of("Alone"), *REAL_TIME], tmp_path / "x.h5")
    products = healmpi.Result.open(path).numbers["product"]
    assert len(products) >= 4
    assert products.tolist() == [cycle * node for cycle, node in products.index]


def test_the_result_and_the_report_have_the_numbers(job_of, tmp_path):
    path = execute([*job_of("Counting"), "evaluation.every=2"], tmp_path / "x.h5")
    result = healmpi.Result.open(path)
    assert (result.numbers["product"].unstack().to_numpy() == PRODUCTS).all()
    assert result.numbers["rare"].dropna().to_dict() == {(3, 1): 1.0}
    assert result.curve["rule_product_max"].to_dict() == {2: 6, 4: 12, 5: 15}
    line = result.plot(y="rule_product_mean").axes[0].lines[0]
    assert line.get_ydata().tolist() == [3, 6, 7.5]
    assert (healmpi_analysis.nodes(path)["rule_product"] == PRODUCTS).all()

    page = make_report([path], tmp_path / "report").page.read_text()
    drawn = pd.read_csv(tmp_path / "report/figures/rule_product.csv")
    assert (drawn["x"].tolist(), drawn["y"].tolist()) == ([1, 2, 3, 4, 5], [1.5, 3, 4.5, 6, 7.5])
    assert "What has the rule recorded?" in page and "figures/rule_rare.svg" in page


def test_numbers_of_steps_count_in_the_cycle_in_which_the_training_ends(job_of):
    job = [*job_of("InSteps"), *LONG_TRAININGS]
    run = simulate(*job)
    begun_in = run.column("rule_numbers")[:, :, 0]
    rows, nodes = np.nonzero(run.column("trained"))
    assert (~np.isnan(begun_in) == run.column("trained")).all()
    assert len(rows) > 4 and (begun_in[rows, nodes] <= rows).all()
    assert_same(bits(job), bits(job, stops=[1, 2, 3, 4]), "stopped during trainings")


@pytest.mark.mpi
def test_the_numbers_have_the_same_bits_on_three_ranks(job_of, tmp_path):
    restart = (
        "faults.plan=[{cycle=2, nodes=[3], restart_after=1}, {kind='churn', cycle=4, nodes=[1]}]"
    )
    jobs = [job_of("Counting"), [*job_of("InSteps"), *LONG_TRAININGS, restart]]
    for job, found in zip(jobs, bits_on_ranks("openmpi", 3, jobs, tmp_path), strict=True):
        assert_same(bits(job), found, str(job))


def test_a_rule_can_get_a_further_number_while_its_run_is_stopped(job_of, tmp_path):
    until(job_of("Counting"), tmp_path / "x.h5", 2)
    file = tmp_path / "numbered.py"
    file.write_text(RULES.replace('("product", "rare")', '("new", "rare", "product")'))
    resume = ["run", *sets(*job_of("Counting")), "-o", "x.h5", "--resume", "--edited", file]
    launch.healmpi(*resume, cwd=tmp_path)
    numbers = healmpi.Result.open(tmp_path / "x.h5").numbers
    assert (numbers["product"].unstack().to_numpy() == PRODUCTS).all()
    assert numbers["new"].isna().all()


@pytest.mark.parametrize(
    ("rule", "advice"),
    [
        ("Undeclared", r"recorded_numbers = \('rare', 'product'\)"),
        ("Vector", "as 'rare'; expected one real number"),
        ("Text", "its `recorded_numbers` must be a tuple"),
    ],
)
def test_a_wrong_name_or_value_is_explained(rule, advice, job_of):
    with pytest.raises((UsageError, RunFailed), match=advice):
        simulate(*job_of(rule))
