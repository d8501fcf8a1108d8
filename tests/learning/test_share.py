"""A rank keeps only the training samples of its nodes."""

import gc
import tracemalloc

import numpy as np
import pytest

from healmpi.config.configuration import Config
from healmpi.learning.learners.learner import TrainJob
from healmpi.runs.preparation import load, without_clock

GPT = ["task.name=next-token", "model.name=gpt", "model.layers=1", "model.width=8", "model.heads=2"]


def learner_of(options, nodes):
    config = Config.load(None, ["run.nodes=20", "learner.local_steps=2", *options]).resolve()
    chosen = config.chosen
    data = load(chosen, 1)
    parts = chosen.partition.parts(data, 20, 1)
    shards, sizes = {node: parts[node] for node in nodes}, [*map(len, parts)]
    return chosen.learner.make(1, "common", chosen.model, data, shards, sizes, chosen.task), parts


@pytest.fixture
def files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    x = rng.normal(size=(8000, 100)).astype(np.float32)
    np.savez("table.npz", x=x, y=x[:, 0] > 0)
    tokens = rng.integers(1, 50, (8000, 33))
    np.savez("texts.npz", tokens=tokens, attention_mask=tokens.cumsum(axis=1) < 700)


@pytest.mark.parametrize(
    ("options", "poison"),
    [
        (["data.file=table.npz", "learner.kind=batched"], "backdoor"),
        (["data.file=table.npz", "learner.kind=serial"], "backdoor"),
        (["data.file=texts.npz", *GPT], ""),
    ],
)
def test_a_share_takes_little_memory_and_trains_and_scores_as_before(options, poison, files):
    whole, parts = learner_of(options, [3])
    tracemalloc.start()
    try:
        learner, _ = learner_of(options, [3])
        gc.collect()
        before = tracemalloc.get_traced_memory()[0]
        learner.keep_share()
        after = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert after < before / 2.5
    with pytest.raises(KeyError, match="another rank"):
        learner.dataset.train_x[parts[4]]
    job = TrainJob(3, 1, 1, whole.newcomer(3, 1), poison=poison)
    (wanted,), (found,) = whole.train([job]), learner.train([job])
    assert found.model.tobytes() == wanted.model.tobytes()
    scores = [one.evaluate([found.model], bool(poison))[0].loss for one in (whole, learner)]
    assert scores[0] == scores[1]


def test_a_job_brings_its_samples_to_another_rank(files):
    options = ["data.file=table.npz", "learner.kind=serial", "learner.optimizer_state=fresh"]
    (learner, _), (other, _) = learner_of(options, [3]), learner_of(options, [4])
    learner.keep_share()
    other.keep_share()
    job = TrainJob(3, 0, 1, learner.initial(3), poison="backdoor")
    lent = learner.unpack_result(other.train_packed(learner.pack_job(job)))
    assert lent.model.tobytes() == learner.train([job])[0].model.tobytes()


def test_a_prepared_run_has_dropped_what_its_nodes_do_not_have(files, tmp_path):
    (tmp_path / "few.py").write_text(
        "from healmpi.datasets.partition import Partition\n"
        "class Few(Partition):\n    def assign(self, data, nodes, rng):\n"
        "        return [[node] for node in range(nodes)]\n"
    )
    options = ["run.nodes=20", "data.file=table.npz", "partition.factory=few.py:Few"]
    x = without_clock(Config.load(None, options).resolve()).learner.dataset.train_x
    assert x[:20].shape == (20, 100)
    with pytest.raises(KeyError):
        x[20]
