"""The comparison of simulated and real peers counts only valid runs."""

from dataclasses import replace

import pytest
from learners.agreement import Pair, rows_of_means
from learners.process import batches_of
from learners.runs import PEER, Run
from learners.workloads import split_digits
from support.jobs.benchmark_scripts import OUTCOME

RUN = Run("skewed", 200, 0.1, PEER, processes=4, link_mbit=2, kills=True, victims=1)
NOMINAL_S = 21


def pair(training_s=NOMINAL_S, lost_ports=(), **simulated):
    output = "".join(f"the peer at 10.0.0.1:{port} is lost\n" for port in lost_ports)
    real = replace(OUTCOME, training_s=training_s, output=output)
    return Pair(RUN, real, replace(OUTCOME, **simulated))


@pytest.mark.parametrize(
    ("given", "is_valid"),
    [
        (pair(training_s=1.09 * NOMINAL_S), True),
        (pair(training_s=1.11 * NOMINAL_S), False),
        (pair(lost_ports=[7460] * 3), True),
        (pair(lost_ports=[7460] * 4), False),
        (pair(lost_ports=[7461]), False),
    ],
)
def test_a_run_counts_if_its_steps_were_on_time_and_it_has_lost_only_its_victims(given, is_valid):
    assert bool(rows_of_means([given])) == is_valid


def test_a_run_meets_the_goal_only_with_both_its_interval_and_its_loss():
    pairs = [pair(averages=17, loss=2.02), pair(averages=16), pair(loss=1.96)]
    [row] = rows_of_means(pairs)
    assert row["valid runs within the goal"] == "1 of 3"


def test_each_process_of_the_skewed_task_has_few_classes():
    targets = split_digits().training.targets
    classes = [set(targets[batches_of(RUN, index)].flatten().tolist()) for index in range(4)]
    assert max(map(len, classes)) <= 4
    assert set().union(*classes) == set(range(10))
