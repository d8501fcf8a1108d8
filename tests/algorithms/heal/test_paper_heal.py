"""HEAL on Spambase reproduces the results of its publication (arXiv 2605.27475).

n=100, h=5, s=1, c=20, IID shards, logistic regression, SGD with a learning rate of 0.1, batches of
32. The publication shows one run without error bars. Its data set has 4601 samples, healmpi's 4597.
The seed also determines the split; a test set of 460 samples alone causes a standard error of
0.014.

The thesis of M. A. Legheraba, chapter 6, has the same experiments in more detail.
"""

from functools import cache
from statistics import mean, median, stdev

import numpy as np
import pytest
from support.runs.simulate import Simulated, simulate

PUBLISHED = [
    "data.dataset=spambase", "model.name=logistic", "run.nodes=100", "elevator.hub_count=5", "topology.view_size=20", "rule.fanout=1",
    "learner.optimizer=sgd", "learner.learning_rate=0.1", "learner.batch_size=32", "results.views_every=0", "results.audit=off",
]  # fmt: skip
SEEDS = (1, 2, 3)
CRASHES = {
    "one hub": ["faults.crash_hubs=one"],
    "all hubs": ["faults.crash_hubs=all"],
    "20 % of the nodes": ["faults.crash_fraction=0.2"],
}
CRASH, END = 10, 60
"""Cycle of the crash, and cycle in which accuracies are compared."""


@cache
def fault_free(seed: int, weight_decay: float = 0.0) -> Simulated:
    return simulate(
        *PUBLISHED, "run.cycles=100", f"run.seed={seed}", f"learner.weight_decay={weight_decay}"
    )


@cache
def crashed(seed: int, what: str) -> Simulated:
    faults = [f"faults.crash_cycle={CRASH}", *CRASHES[what]]
    return simulate(
        *PUBLISHED, f"run.cycles={END}", f"run.seed={seed}", "learner.weight_decay=0", *faults
    )


def cycles_to(accuracy: np.ndarray, target: float) -> int | None:
    """Return the first cycle whose accuracy is at least `target`, or None."""
    reached = np.flatnonzero(accuracy >= target)
    return int(reached[0]) + 1 if reached.size else None


def updated(run: Simulated) -> np.ndarray:
    """Return the share of live nodes that have received a global model, by cycle."""
    return ((run.column("staleness") == 0) & run.column("alive")).sum(axis=1) / run.column(
        "alive"
    ).sum(axis=1)


def test_the_published_run_reaches_85_percent_and_stays_near_90():
    """Published: 0.9001 after 1000 cycles, 0.85 in cycle 4."""
    finals = []
    for seed in SEEDS:
        accuracy = fault_free(seed).accuracy()
        finals.append(float(accuracy[-1]))
        print(
            f"seed {seed}: cycle 100 {finals[-1]:.4f}, 0.85 in cycle {cycles_to(accuracy, 0.85)}, 0.90 in {cycles_to(accuracy, 0.90)}"
        )
        assert cycles_to(accuracy, 0.85) <= 15
        assert accuracy[19:].min() > 0.85, "accuracy stays above 0.85 from cycle 20 on"
        # Ten seeds gave 0.9117 +- 0.0158, from 0.8891 to 0.9370. 0.045 is three standard errors of
        # the test set.
        assert finals[-1] == pytest.approx(0.90, abs=0.045)
    print(
        f"mean {mean(finals):.4f} +- {stdev(finals):.4f} over {len(SEEDS)} seeds; published .9001"
    )
    assert mean(finals) == pytest.approx(0.90, abs=0.03)


def test_the_published_weight_decay_makes_no_difference():
    """One version of the publication uses a weight decay of 0.01."""
    without, with_it = (float(fault_free(1, decay).accuracy()[-1]) for decay in (0.0, 0.01))
    print(f"seed 1, cycle 100: weight decay 0 {without:.4f}, 0.01 {with_it:.4f}")
    assert with_it == pytest.approx(without, abs=0.01)


@pytest.mark.parametrize("what", CRASHES)
def test_a_crash_costs_at_most_two_percent_of_the_accuracy(what):
    for seed in SEEDS:
        run, baseline = crashed(seed, what), fault_free(seed).accuracy()
        accuracy, live = run.accuracy(), int(run.column("alive")[-1].sum())
        lost = float(baseline[END - 1] - accuracy[-1])
        print(
            f"{what}, seed {seed}: {live} live, cycle {END} {accuracy[-1]:.4f}, fault-free {baseline[END - 1]:.4f}, lost {lost:+.4f}"
        )
        assert live == {"one hub": 99, "all hubs": 95, "20 % of the nodes": 80}[what]
        assert np.array_equal(accuracy[: CRASH - 1], baseline[: CRASH - 1]), (
            "both runs are equal before the crash"
        )
        assert abs(lost) <= 0.02 * baseline[END - 1]


def pause(run: Simulated) -> tuple[int, int]:
    """Return for how many cycles after the crash fewer than half of the live nodes have a global
    model, and after how many cycles all have one.
    """
    share = updated(run)[CRASH - 1 :]
    return int(np.argmax(share >= 0.5)), int(np.flatnonzero(share < 1)[-1]) + 1


@pytest.mark.parametrize("seed", SEEDS)
def test_learning_resumes_after_the_crash_of_all_hubs(seed):
    run = crashed(seed, "all hubs")
    accuracy, share, hubs, alive = (
        run.accuracy(),
        updated(run),
        run.column("is_hub"),
        run.column("alive"),
    )
    print(
        f"seed {seed}, cycles {CRASH - 1} to {CRASH + 7}: accuracy {accuracy[CRASH - 2 : CRASH + 7].astype(float).round(4).tolist()}"
    )
    print(
        f"  share of the nodes with a global model {share[CRASH - 2 : CRASH + 7].round(2).tolist()}, pause {pause(run)}"
    )
    died = np.flatnonzero(hubs[CRASH - 2])
    assert len(died) == 5 and not alive[CRASH - 1, died].any() and hubs[-1].sum() == 5
    assert share[CRASH - 2] == 1 and share[CRASH - 1] < 0.5, "aggregation pauses"
    before = accuracy[CRASH - 2]
    assert accuracy[CRASH - 1 :].min() > before - 0.01 and accuracy[-1] > before, (
        "accuracy does not collapse, since clients continue alone"
    )
    assert (run.column("staleness")[-20:][alive[-20:]] == 0).all(), (
        "all nodes have global models again"
    )


def test_after_the_crash_of_all_hubs_aggregation_resumes_within_the_published_cycles():
    """Published: aggregation pauses for one or two cycles, and new hubs emerge within one or two.

    Here most nodes are without a global model for as long (30 seeds: 1 cycle in 1 run, 2 in 24, 3
    in 5). Some are without one until all views agree again: 3 to 8 cycles, median 4, as many as
    Elevator needs from a random start. This depends only on the views, so that a small data set is
    enough.
    """
    small = [
        "data.dataset=synthetic",
        "data.samples=300",
        "data.features=3",
        "learner.local_steps=1",
        "evaluation.every=0",
    ]
    pauses = [
        pause(
            simulate(
                *PUBLISHED,
                *small,
                "run.cycles=20",
                f"run.seed={seed}",
                "faults.crash_hubs=all",
                f"faults.crash_cycle={CRASH}",
            )
        )
        for seed in range(1, 11)
    ]
    most, all_of_them = zip(*pauses, strict=True)
    print(
        f"cycles until half of the nodes have a global model again: {sorted(most)}, until all have: {sorted(all_of_them)}"
    )
    assert max(most) <= 3 and median(most) <= 2
    assert max(all_of_them) <= 9 and median(all_of_them) <= 5
