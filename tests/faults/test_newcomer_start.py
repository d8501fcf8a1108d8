"""`faults.newcomer_start` decides for every algorithm whether a newcomer first fetches a model."""

from pathlib import Path

import numpy as np
import pytest
from healmpi_analysis.report import make_report
from support.results.compare import assert_same, assert_same_on_ranks
from support.runs import drawn
from support.runs.simulate import bits, check_valid, execute, reference_bits, simulate

from healmpi.algorithms.ask_for_model import HANDOVER
from healmpi.cli.dispatch import main
from healmpi.config.catalogue import ALGORITHMS, RULES
from healmpi.config.configuration import Config
from healmpi.messages import HEADER_BYTES

EXAMPLES = Path(__file__).parents[2] / "docs/examples"
OWN = f"rule.factory={EXAMPLES}/pull.py:Pull topology.factory={EXAMPLES}/introductions.py:Introductions"
SENDING = {
    name: f"run.algorithm={name}" for name in ALGORITHMS if RULES[ALGORITHMS[name].rule].kinds
}
SMALL = [*drawn.TINY, "run.nodes=8", "run.cycles=10", "faults.churn_ids=new"]
ONE_LEAVES = 'faults.plan=[{kind = "churn", cycle = 6, nodes = [7]}]'
CHURN = ["faults.churn_fraction=0.25", "faults.churn_first_cycle=3", "faults.churn_last_cycle=8"]
ASK, TRAIN = "faults.newcomer_start=ask", "faults.newcomer_start=train"
TIMED = ["clock.kind=simulated", "network.profile=aws", "network.model_mb=10"]


@pytest.mark.parametrize("algorithm", [*SENDING, "own"])
def test_a_random_model_reaches_others_only_if_its_newcomer_does_not_ask(algorithm, here):
    """With so low a rate, only a newcomer's model can move the others from their common start."""
    options = [
        *SMALL,
        ONE_LEAVES,
        *SENDING.get(algorithm, OWN).split(),
        "learner.learning_rate=1e-9",
    ]
    moved = {}
    for start in ASK, TRAIN:
        run = simulate(*options, start)
        check_valid(run)
        assert run.column("trained")[6:, 7].any() or run.nodes[7].is_hub
        models = np.array([node.model for node in run.nodes.values()])
        moved[start] = np.abs(models - run.learner.initial(0)).max(axis=1)
    assert moved[ASK].max() < 1e-5
    assert run.column("trained")[5, 7]
    assert (moved[TRAIN][:7].max() > 1e-4) == (algorithm != "fedbuff")  # it sends only updates


def test_the_examples_accept_new_ids(here):
    assert Config.load(None, [*SMALL, *CHURN, *OWN.split()]).resolve().chosen.renews_ids


def test_the_fetched_model_costs_its_bytes_and_in_lockstep_a_round():
    run = simulate(*SMALL, ONE_LEAVES, "run.algorithm=epidemic", ASK)
    assert run.of_kinds("bytes_out", HANDOVER).sum() == HEADER_BYTES + 4 * run.learner.size
    assert run.column("trained")[4:7, 7].tolist() == [True, False, True]


def test_a_newcomer_waits_as_long_as_its_model_travels():
    """1 MB takes 2 s, although the ring's own models have only 4 bits."""
    link = [
        "network.profile=uniform",
        "network.rate_mbit=4",
        "network.model_mb=1",
        "rule.codec=int4",
    ]
    clock = ["clock.kind=simulated", "clock.period_s=1", "run.cycles=16"]
    run = simulate(
        *SMALL, ONE_LEAVES, "run.algorithm=ring", "data.features=500", *link, *clock, ASK
    )
    assert run.of_kinds("messages_out", HANDOVER).sum() == 1
    assert 2 <= run.column("trained")[5:, 7].argmax() <= 6


@pytest.mark.parametrize("clock", [[], TIMED], ids=["lockstep", "simulated"])
@pytest.mark.parametrize(
    ("algorithm", "start"), [("gossip", ASK), ("heal", ASK), ("allreduce", TRAIN)]
)
def test_a_run_resumes_with_the_same_bits(algorithm, start, clock):
    options = [*SMALL, *CHURN, SENDING[algorithm], start, *clock]
    assert_same(bits(options, stops=[4, 7]), reference_bits(*options), "resumed")


@pytest.mark.mpi
@pytest.mark.parametrize("mpi", ["openmpi", "mpich"])
def test_ranks_give_the_bits_of_one_process(mpi, tmp_path):
    jobs = [
        [*SMALL, *CHURN, SENDING[name], ASK, *clock]
        for name in ("heal", "epidemic")
        for clock in ([], TIMED)
    ]
    assert_same_on_ranks(mpi, 3, jobs, [reference_bits(*job) for job in jobs], tmp_path)


def test_a_server_that_is_replaced_goes_on_serving():
    run = simulate(*SMALL, ONE_LEAVES.replace("7", "0"), "run.algorithm=federated", ASK)
    assert run.column("incarnation")[5, 0] == 1
    assert not run.column("staleness").any()


def test_a_run_in_real_time_replays(tmp_path):
    options = [
        *SMALL,
        *CHURN,
        SENDING["epidemic"],
        ASK,
        "clock.kind=realtime",
        "clock.period_s=0.2",
        "clock.slack_ms=10",  # on a busy machine, a measured one does not fit into the period
    ]
    assert main(["replay", str(execute(options, tmp_path / "a.h5"))]) == 0


@pytest.mark.parametrize("start", ["auto", "ask"])
def test_a_report_says_where_newcomers_were_unlike(start, tmp_path):
    for algorithm in "heal", "federated-standby", "heal+":
        for seed in 1, 2:
            options = [*SMALL, *CHURN, SENDING[algorithm], f"faults.newcomer_start={start}"]
            execute([*options, f"run.seed={seed}"], tmp_path / f"{algorithm}{seed}.h5")
    execute(SMALL, tmp_path / "without-faults.h5")
    report = make_report([*tmp_path.glob("*.h5")], tmp_path / "report", figures=False)
    page = report.page.read_text()
    assert "of heal and heal+ get new ids, but those of federated-standby reuse the ids" in page
    unlike = "no verdict between heal and heal+, since only the newcomers of heal+ first fetch"
    assert (unlike in page) == (start == "auto")
    assert "federated-standby, 25% churn 3-8 (reused ids" in page
    assert "federated-standby, 25% churn 3-8 (new ids" not in page
    (row,) = (row for row in report.answer.splitlines() if row.startswith("heal+ minus federated"))
    assert row.endswith("undecided")
