"""No model is scored twice, ranks divide one that they share, and the bits stay the same."""

import threading
from concurrent.futures import ThreadPoolExecutor

import h5py
import numpy as np
import pytest
import torch
from support.launch import run_many
from support.results.compare import assert_same, tables
from support.runs import drawn
from support.runs.simulate import execute, simulate

from healmpi.config.configuration import Config
from healmpi.engine import scoring
from healmpi.engine.end_of_cycle import Progress
from healmpi.engine.guard import Guard
from healmpi.engine.scoring import Scorer
from healmpi.results import info
from healmpi.results.schema import PHASES
from healmpi.runs.long_evaluation import noting_long_evaluation
from healmpi.runs.preparation import without_clock

MANY_TESTS = ["data.dataset=synthetic", "data.samples=4700", "data.test_fraction=0.5"]
SERIAL = [*MANY_TESTS, "model.name=mlp", "model.hidden=[7]", "learner.kind=serial"]
LEARNERS = {
    "lenet5": ["data.test_samples=450"],
    "serial": SERIAL,
    "batched": [*MANY_TESTS, "model.name=logistic"],
    "vmap": [*MANY_TESTS, "model.name=mlp", "learner.kind=vmap"],
    "gpt": [
        *("data.dataset=shakespeare", "data.context=8", "data.test_samples=2100"),
        *("model.name=gpt", "model.width=8", "model.layers=1", "model.dropout=0.1"),
    ],
}


def learner_of(options):
    return without_clock(Config.load(None, ["run.nodes=4", *options]).resolve()).learner


def bits_of(evaluation) -> bytes:
    return b"".join(np.asarray(part).tobytes() for part in evaluation)


@pytest.mark.parametrize("name", LEARNERS)
def test_the_pieces_of_a_test_set_give_the_bits_of_the_whole(name):
    learner = learner_of(LEARNERS[name])
    model, pieces = learner.newcomer(1, 1), learner.test_pieces()
    assert len(pieces) >= 3
    for with_trigger in (False, True) if name != "gpt" else (False,):
        (whole,) = learner.evaluate([model], with_trigger)
        for cut in (1, len(pieces) // 2 + 1):
            halves = [
                learner.evaluate_pieces(model, one, with_trigger)
                for one in (pieces[:cut], pieces[cut:])
            ]
            assert bits_of(learner.joined([*halves[0], *halves[1]], with_trigger)) == bits_of(whole)


def test_a_joined_result_is_that_of_torch():
    learner = learner_of(SERIAL)
    model, data = learner.newcomer(1, 1), learner.dataset
    found = learner.joined(learner.evaluate_pieces(model, learner.test_pieces(), False), False)
    network = torch.nn.Sequential(torch.nn.Linear(20, 7), torch.nn.ReLU(), torch.nn.Linear(7, 2))
    torch.nn.utils.vector_to_parameters(torch.tensor(model), network.parameters())
    outputs, y = network(torch.tensor(data.scaled(data.test_x))), torch.tensor(data.test_y)
    assert found.loss == pytest.approx(torch.nn.functional.cross_entropy(outputs, y).item())
    assert found.accuracy == pytest.approx((outputs.argmax(1) == y).double().mean().item())


class Meeting:
    """The exchanges of ranks that are threads. lost: a rank whose second answer nobody gets."""

    def __init__(self, size, lost=None):
        self.size, self.lost, self.values = size, lost, [None] * size
        self.barrier, self.turn = threading.Barrier(size), threading.Lock()

    def on_ranks(self, work):
        def taking_turns(rank):  # torch's generators and the network belong to the process
            with self.turn:
                return work(Rank(self, rank))

        with ThreadPoolExecutor(self.size) as pool:
            return [*pool.map(taking_turns, range(self.size))]


class Rank:
    def __init__(self, meeting, rank):
        self.meeting, self.rank, self.size = meeting, rank, meeting.size

    def allgather(self, value):
        meeting = self.meeting
        meeting.turn.release()
        meeting.values[self.rank] = value
        meeting.barrier.wait(60)
        found = [*meeting.values]
        meeting.barrier.wait(60)
        meeting.turn.acquire()
        if meeting.lost is not None and isinstance(value, tuple) and len(value) == 2:
            del found[meeting.lost]
        return found

    def allreduce(self, decision=0):
        return max(self.allgather(decision))


def evaluated(scorers, held, lost=None):
    def work(rank):
        scorer, models = scorers[rank.rank], [one.copy() for one in held[rank.rank]]
        scorer.share(models, rank, Guard(rank))
        found = scorer.score(models)
        scorer.finish()
        return [*map(bits_of, found)]

    return Meeting(len(scorers), lost).on_ranks(work)


@pytest.mark.parametrize("name", ["serial", "batched"])
def test_ranks_score_each_model_once_and_share_the_work(name):
    learner = learner_of(LEARNERS[name])
    models = [learner.newcomer(node, 1) for node in range(4)]
    a, b, c, d = models
    expected = {id(one): bits_of(learner.evaluate([one])[0]) for one in models}
    scorers = [Scorer(learner) for _ in range(4)]

    def scored(held):
        assert evaluated(scorers, held) == [[expected[id(one)] for one in some] for some in held]
        return [scorer.scored for scorer in scorers]

    assert scored([[a, a], [a], [a], []]) == pytest.approx([1 / 3, 1 / 3, 1 / 3, 0])
    assert sum(scored([[a, b], [b], [c], [a]])) == pytest.approx(3), "the last rank is told"
    assert sum(scored([[c, d], [a, d], [b, c], [c]])) == pytest.approx(4)


def test_the_pieces_of_a_rank_that_has_died_are_made_up_for():
    learner = learner_of(SERIAL)
    model = learner.newcomer(1, 1)
    found = evaluated([Scorer(learner) for _ in range(3)], [[model]] * 3, lost=1)
    assert found == [[bits_of(learner.evaluate([model])[0])]] * 3


def test_old_results_are_forgotten(monkeypatch):
    monkeypatch.setattr(scoring, "LEAST_REMEMBERED", 2)
    learner = learner_of(LEARNERS["batched"])
    scorer, models = Scorer(learner), [learner.newcomer(node, 1) for node in range(3)]
    for node in (0, 1, 0, 2, 0, 1):
        scorer.score([models[node]])
        scorer.finish()
    assert scorer.scored == 4


def test_gossip_does_not_score_a_model_again_as_an_average():
    apart = "learner.learning_rate=0.1"  # so that unlike models have unlike losses
    run = simulate(*drawn.TINY, "run.algorithm=gossip", "run.nodes=6", "run.cycles=5", apart)
    losses = np.concatenate([run.column("loss"), run.column("averaged_loss")])
    assert run.host.end_of_cycle.models_scored == len(np.unique(losses))


BACKDOOR = (
    "faults.plan=[{kind='byzantine', behaviour='backdoor', nodes=[4], cycle=2, last_cycle=3}]"
)


@pytest.mark.mpi
@pytest.mark.parametrize("flavour", ["openmpi", "mpich"])
def test_three_ranks_score_no_more_than_one_process(flavour, tmp_path):
    short = ["run.nodes=6", "run.cycles=4", "learner.local_steps=2"]
    runs = [
        [*short, *LEARNERS["lenet5"], BACKDOOR],
        [*short, *LEARNERS["batched"], "run.algorithm=federated"],
        [*short, *LEARNERS["gpt"], "run.algorithm=allreduce"],
    ]
    in_real_time = [*short, *SERIAL, "run.algorithm=federated", "clock.kind=realtime"]
    run_many(flavour, 3, [*runs, in_real_time], tmp_path)
    for number, options in enumerate(runs):
        alone, spread = execute(options, tmp_path / f"alone{number}.h5"), tmp_path / f"{number}.h5"
        assert_same(tables(spread), tables(alone), str(options))
        with h5py.File(alone) as one, h5py.File(spread) as three:
            assert three["ranks/models_scored"][:].sum() == pytest.approx(
                one["ranks/models_scored"][0]
            )
            assert three["ranks/models_scored"][:].all()
    with h5py.File(tmp_path / "3.h5") as file:
        losses = np.concatenate([file["cycles/loss"][:], file["cycles/averaged_loss"][:]])
        assert file["ranks/models_scored"][:].sum() == pytest.approx(len(np.unique(losses)))


@pytest.mark.parametrize("clock", ["lockstep", "virtual", "realtime"])
def test_the_shares_include_evaluation_and_add_up_to_the_run(clock, tmp_path):
    options = [
        *SERIAL,
        "run.nodes=4",
        "run.cycles=3",
        "run.algorithm=gossip",
        f"clock.kind={clock}",
    ]
    out = execute(options, tmp_path / "a.h5")
    figures = {figure.name: figure.value for figure in info.conclusion(out)[1]}
    assert sum(figures[f"{phase}_share"] for phase in PHASES) == pytest.approx(1)
    with h5py.File(out) as file:
        seconds = file["cycles/seconds"][:].astype(float)
    evaluating = seconds[:, :, PHASES.index("evaluation")]
    assert figures["evaluation_share"] == pytest.approx(evaluating.sum() / seconds.sum())
    assert evaluating.all() and seconds.sum() <= figures["wall_s"]


def test_long_evaluations_get_one_early_note_with_the_options(capsys):
    config, seen = Config.load(None, ["run.nodes=100"]).resolve(), []
    watch = noting_long_evaluation(config, seen.append)

    def said(evaluation_s, wall_s):
        watch(Progress(1, 100, 5, 0.5, evaluation_s=evaluation_s, wall_s=wall_s))
        return capsys.readouterr().err

    assert said(0.9, 1.0) == said(30, 71) == ""
    assert said(58, 71) == (
        "healmpi: note: evaluation takes more than half of the time; set evaluation.nodes to fewer "
        "than 100, raise evaluation.every (now 1), or score fewer samples with data.test_samples\n"
    )
    assert said(116, 142) == "" and len(seen) == 4
