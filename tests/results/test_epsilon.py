"""The figures `epsilon` and `epsilon_global` equal what Opacus gives for what really happened."""

import math
import subprocess
import sys
import warnings
from collections import Counter

import h5py
import numpy as np
import pytest
from support.results.compare import assert_same, bits_on_ranks
from support.runs.simulate import bits, execute, in_pieces, simulate, until

from healmpi.engine.recorder import Recorder
from healmpi.engine.spending import shares_of
from healmpi.job.ranks import Refused
from healmpi.results import baselines, merge

accountants = pytest.importorskip("opacus.accountants")

NOISE, BATCH = 3.0, 64
SMALL = ["data.dataset=synthetic", "model.name=logistic", "run.nodes=6", "run.cycles=6"]
SMALL += [f"learner.batch_size={BATCH}", "learner.local_steps=2"]
SAMPLE = [*SMALL, "privacy.unit=sample", f"privacy.noise={NOISE}"]
NODE = [*SMALL, "privacy.unit=node", f"privacy.noise={NOISE}"]
HEAL = ["run.algorithm=heal", "run.nodes=12", "elevator.hub_count=2", "topology.view_size=6"]
HUBS_DIE = "faults.plan=[{kind='crash', hubs='all', cycle=3}]"
RESTARTS = "faults.plan=[{kind='crash', nodes=[1, 2], cycle=3, point='before_send', restart_after=1, restart_from='%s'}]"
TIMED = ["clock.kind=virtual", "clock.period_s=2", "network.profile=lan", "compute.sample_ms=1"]
TIMED += ["compute.profile=uniform"]


def of_opacus(*uses):
    """uses: noise, rate and number of steps."""
    accountant = accountants.RDPAccountant()
    for noise, rate, steps in uses:
        for _ in range(steps):
            accountant.step(noise_multiplier=noise, sample_rate=rate)
    with warnings.catch_warnings(action="ignore"):
        return accountant.get_epsilon(1e-5)


def summary(path):
    """Figures of merit, notes other than that on poor learning, and the number of samples of each node."""
    with h5py.File(path) as file:
        figures = {name: float(one[()]) for name, one in file["summary"].items()}
        all_notes = file["summary"].attrs.get("notes", ())
        notes = " ".join(note for note in all_notes if note not in baselines.notes(figures))
        return figures, notes, np.diff(file["partition/node_offsets"][:])


@pytest.fixture
def computed(monkeypatch):
    """The optimizer steps that the learner has computed for each node."""
    steps, worked = Counter(), Recorder.worked

    def counting(self, results):
        for one in results:
            steps[one.node] += one.steps
        worked(self, results)

    monkeypatch.setattr(Recorder, "worked", counting)
    return steps


def most_spent(steps, sizes):
    uses = {(NOISE, 1 / math.ceil(sizes[node] / BATCH), count) for node, count in steps.items()}
    return max(map(of_opacus, uses))


# Against a hub.


@pytest.mark.parametrize(
    "more",
    [
        [*HEAL, "rule.fanout=2", HUBS_DIE],
        ["run.algorithm=heal+", "data.partition=dirichlet"],
        ["run.algorithm=federated", RESTARTS % "ask", "rule.participation=0.5"],
        ["run.algorithm=sgp", RESTARTS % "state"],
        ["run.algorithm=federated-standby", *TIMED, "clock.period_s=0.2", "compute.sample_ms=2"],
    ],
)
def test_epsilon_is_that_of_opacus_for_the_steps_that_were_computed(more, computed, tmp_path):
    figures, notes, sizes = summary(execute([*SAMPLE, *more], tmp_path / "x.h5"))
    assert figures["epsilon"] == pytest.approx(most_spent(computed, sizes), rel=1e-4)
    assert figures["privacy_noise"] == NOISE and "epsilon_global" not in figures and not notes
    with h5py.File(tmp_path / "x.h5") as file:
        recorded = file["cycles/private_steps"][:].sum(axis=0).tolist()
    assert recorded == [computed[node] for node in range(len(sizes))]


def test_the_pieces_of_a_resumed_run_add_up(computed, tmp_path):
    figures, _, sizes = summary(in_pieces([*SAMPLE, *HEAL, HUBS_DIE], tmp_path, [2, 4]))
    assert max(computed.values()) == 12
    assert figures["epsilon"] == pytest.approx(most_spent(computed, sizes), rel=1e-4)


def test_a_newcomer_adds_to_what_its_id_has_spent(tmp_path):
    churn = "faults.plan=[{kind='churn', fraction=0.5, cycle=2, last_cycle=6}]"
    path = execute([*NODE, "run.algorithm=epidemic", "rule.fanout=2", churn], tmp_path / "x.h5")
    with h5py.File(path) as file:
        assert file["cycles/incarnation"][-1].all()
    figures, notes, _ = summary(path)
    assert figures["epsilon"] == pytest.approx(of_opacus((NOISE, 1.0, 6)))
    assert figures["epsilon_global"] == figures["epsilon"] and "equals epsilon" in notes


def test_a_killed_run_counts_the_cycles_that_may_lack_their_rows(tmp_path):
    out = until([*NODE, "run.algorithm=federated-standby"], tmp_path / "x.h5", 2)
    figures, notes, _ = summary(merge.merge(out, remove_parts=False))
    assert figures["epsilon"] == pytest.approx(of_opacus((NOISE, 1.0, 6)))
    assert figures["epsilon_global"] == figures["epsilon"]
    assert f"recorded trainings have spent {of_opacus((NOISE, 1.0, 2)):.4g}" in notes


@pytest.mark.parametrize("trainings", [6, 3])
def test_a_note_says_if_more_was_spent_than_planned(trainings, tmp_path):
    job = [*SMALL, "privacy.unit=node", "privacy.epsilon=2", f"privacy.trainings={trainings}"]
    figures, notes, _ = summary(
        execute([*job, "run.algorithm=federated-standby"], tmp_path / "x.h5")
    )
    assert ("exceeds privacy.epsilon = 2" in notes) == (figures["epsilon"] > 2) == (trainings < 6)
    assert figures["epsilon"] > 1.98


SHARING = """
import numpy as np
from healmpi.datasets.partition import Partition

class Sharing(Partition):
    def assign(self, data, nodes, rng):
        return tuple(np.arange(127 * node, 127 * node + 128) for node in range(nodes))
"""


@pytest.mark.parametrize("job", [SAMPLE, NODE])
def test_no_epsilon_is_reported_for_a_sample_of_several_nodes(job, tmp_path):
    """The figures count each node alone, so they rely on this refusal."""
    (tmp_path / "sharing.py").write_text(SHARING)
    more = ["run.algorithm=federated", f"partition.factory={tmp_path}/sharing.py:Sharing"]
    with pytest.raises(Refused, match="no sample twice"):
        execute([*job, *more], tmp_path / "x.h5")


def test_real_time_counts_its_trainings(computed, tmp_path):
    job = [*NODE, "run.algorithm=federated", "clock.kind=realtime", "clock.period_s=0.1"]
    figures, _, _ = summary(execute(job, tmp_path / "x.h5"))
    least = of_opacus((NOISE, 1.0, max(computed.values()) // 2))
    assert 0 < least <= figures["epsilon"] <= of_opacus((NOISE, 1.0, 6))


def test_results_are_read_without_opacus(tmp_path):
    path = execute([*NODE, "run.algorithm=federated"], tmp_path / "x.h5")
    code = "import sys, runpy; sys.modules['opacus'] = None; runpy.run_module('healmpi', run_name='__main__')"
    done = subprocess.run(
        [sys.executable, "-c", code, "info", path], capture_output=True, text=True
    )
    shown = dict(line.split()[:2] for line in done.stdout.splitlines() if "  epsilon" in line)
    expected = {name: f"{summary(path)[0][name]:.6g}" for name in ("epsilon", "epsilon_global")}
    assert (done.returncode, shown) == (0, expected)


# Against somebody who sees only global models.


def test_a_server_hides_an_update_among_those_that_it_has_averaged(tmp_path):
    crash = "faults.plan=[{kind='crash', nodes=[1, 2], cycle=5}]"
    figures, notes, _ = summary(
        execute([*NODE, "run.algorithm=federated", crash], tmp_path / "x.h5")
    )
    expected = of_opacus((NOISE * math.sqrt(5), 1.0, 4), (NOISE * math.sqrt(3), 1.0, 2))
    assert figures["epsilon_global"] == pytest.approx(expected)
    assert figures["models_averaged_min"] == 3 and not notes


def test_a_standby_averages_the_nodes_that_are_left(tmp_path):
    crash = "faults.plan=[{kind='crash', nodes=[0], cycle=3}]"
    path = execute([*NODE, "run.algorithm=federated-standby", crash], tmp_path / "x.h5")
    expected = of_opacus((NOISE * math.sqrt(6), 1.0, 2), (NOISE * math.sqrt(5), 1.0, 4))
    assert summary(path)[0]["epsilon_global"] == pytest.approx(expected)


def test_updates_that_wait_for_a_server_count_as_one_larger_update(tmp_path):
    crash = "faults.plan=[{kind='crash', nodes=[0], cycle=3, restart_after=2}]"
    path = execute([*NODE, "run.algorithm=federated", crash], tmp_path / "x.h5")
    with h5py.File(path) as file:
        assert file["cycles/models_averaged"][-6:, 5].tolist() == [5, 5, 0, 0, 5, 5]
    expected = of_opacus((NOISE * math.sqrt(5), 1.0, 3), (NOISE * math.sqrt(5) / 3, 1.0, 1))
    assert summary(path)[0]["epsilon_global"] == pytest.approx(expected)


@pytest.mark.parametrize(
    ("algorithm", "fanout", "heals", "is_hidden"),
    [
        ("heal", 1, "false", True),
        ("heal", 1, "true", False),
        ("heal", 2, "true", True),
        ("heal+", 1, "true", True),
    ],
)
def test_the_weights_of_heal_are_those_that_give_its_global_models(
    algorithm, fanout, heals, is_hidden, tmp_path
):
    """A hub crashes. The weights are found from the vectors alone, by least squares.

    is_hidden: whether the averages hide even the most exposed node.
    """
    crash = "faults.plan=[{kind='crash', hubs='one', cycle=2, point='after_promise'}]"
    job = [*NODE, *HEAL, "elevator.hub_count=3", f"run.algorithm={algorithm}"]
    job += [f"rule.fanout={fanout}", f"topology.heals={heals}", "run.cycles=2"]
    costs, waiting = np.zeros(12), np.zeros(12)
    for run in (simulate(*job, "run.cycles=1"), simulate(*job, crash)):
        records = [node.rule.record for node in run.nodes.values()]
        senders = [node for node, one in enumerate(records) if one.sent is not None]
        results = np.unique([one.result for one in records if one.result is not None], axis=0)
        sent = np.array([records[node].sent for node in senders], float)
        weights = np.zeros((len(results), 12))
        weights[:, senders] = np.linalg.lstsq(sent.T, results.T)[0].T
        hides = [node for node in senders if run.nodes[node].model is not records[node].sent]
        covariance = weights[:, hides] @ weights[:, hides].T
        waiting[senders] += 1
        shares = (weights * np.linalg.solve(covariance, weights)).sum(axis=0)
        costs += np.minimum(waiting**2 * shares, waiting)  # at most as if each were published
        waiting[hides] = 0
        assert run.rows[-1].models_averaged.max() == (weights > 1e-3).sum(axis=1).max()
    assert run.rows[-1].alive.sum() == 11
    figures, _, _ = summary(execute([*job, crash], tmp_path / "x.h5"))
    expected = of_opacus((NOISE / math.sqrt(costs.max()), 1.0, 1))
    assert figures["epsilon_global"] == pytest.approx(expected, rel=1e-3)
    assert (figures["epsilon_global"] < figures["epsilon"]) == is_hidden


def test_two_global_models_of_a_round_give_away_the_node_in_which_they_differ():
    three, four = np.array([1, 1, 1, 0]) / 3, np.ones(4) / 4
    noisy = np.ones(4, bool)
    assert shares_of([four, four], noisy) == pytest.approx([1 / 4] * 4)
    assert shares_of([four, three], noisy) == pytest.approx([1 / 3, 1 / 3, 1 / 3, 1])
    noisy[3] = False
    assert shares_of([four], noisy) == pytest.approx([1 / 3] * 4)
    assert shares_of([four, three], noisy) == pytest.approx([1 / 3, 1 / 3, 1 / 3, np.inf])


@pytest.mark.parametrize(
    "more",
    [
        ["rule.average=median"],
        ["rule.codec=int8"],
        ["faults.plan=[{kind='byzantine', nodes=[1], behaviour='sign_flip', cycle=2}]"],
        TIMED,
    ],
)
def test_there_is_no_gain_unless_the_weights_are_known(more, tmp_path):
    figures, notes, _ = summary(
        execute([*NODE, "run.algorithm=federated", *more], tmp_path / "x.h5")
    )
    assert figures["epsilon_global"] == figures["epsilon"] > 0 and "equals epsilon" in notes


@pytest.mark.mpi
def test_the_rows_do_not_depend_on_ranks_or_interruptions(tmp_path):
    jobs = [[*NODE, *HEAL, HUBS_DIE, *more] for more in ([], TIMED)]
    for job, found in zip(jobs, bits_on_ranks("openmpi", 2, jobs, tmp_path), strict=True):
        assert found["private_steps"].max() == 1
        assert_same(bits(job, stops=[3]), found, " ".join(job))
