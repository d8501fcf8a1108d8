"""The report shows the epsilon of private runs in its tables, and the score over it."""

import h5py
import numpy as np
import pytest
import scipy.stats
from healmpi_analysis import loading
from healmpi_analysis.figures import catalogue
from healmpi_analysis.groups import group_records
from healmpi_analysis.tables import score_table
from support.runs.simulate import execute

pytest.importorskip("opacus")

JOB = ["data.dataset=synthetic", "model.name=logistic", "run.algorithm=federated", "run.nodes=4"]
JOB += ["run.cycles=2", "learner.local_steps=2"]


def test_a_line_goes_through_the_epsilons_and_scores_of_the_files(tmp_path):
    stored = {}
    for noise in (8, 2, 0):
        private = ["privacy.unit=node", f"privacy.noise={noise}"] if noise else []
        for seed in (1, 2):
            path = execute([*JOB, *private, f"run.seed={seed}"], tmp_path / f"{noise}-{seed}.h5")
            with h5py.File(path) as file:
                stored[noise, seed] = {name: one[()] for name, one in file["summary"].items()}
    groups = group_records(loading.records_of(tmp_path))
    assert sum("unit=node" in group.label for group in groups) == 2

    (picture,) = catalogue.styled(catalogue.makers(groups)["score_epsilon"])
    assert picture.name == "accuracy_epsilon" and picture.png()
    panels = picture.frame.groupby("panel", sort=False)
    scores = [[stored[noise, seed]["accuracy_mean"] for seed in (1, 2)] for noise in (8, 2, 0)]
    for name, (_, points) in zip(("epsilon", "epsilon_global"), panels, strict=True):
        expected = [stored[8, 1][name], stored[2, 1][name]]
        assert points["epsilon"].tolist() == [*expected, np.inf]
        assert points["mean"].tolist() == pytest.approx(np.mean(scores, axis=1))
        assert points["std"].tolist() == pytest.approx(np.std(scores, axis=1, ddof=1))
        interval = scipy.stats.ttest_1samp(scores, 0, axis=1).confidence_interval(0.95)
        assert points["low"].tolist() == pytest.approx(interval.low.clip(0, 1))
        assert points["high"].tolist() == pytest.approx(interval.high.clip(0, 1))
        assert sorted(score_table(groups).frame[name].dropna()) == expected
        assert sorted(set(loading.runs(tmp_path)[name].dropna())) == expected

    plain = [group for group in groups if not group.runs[0].facts.epsilons]
    assert catalogue.styled(catalogue.makers(plain)["score_epsilon"]) == []
    assert "epsilon" not in score_table(plain).frame


def test_the_caption_says_whether_privacy_is_only_simulated(tmp_path):
    def caption_with(randomness):
        private = ["privacy.unit=node", "privacy.noise=2", f"privacy.randomness={randomness}"]
        execute([*JOB, *private], tmp_path / f"{randomness}.h5")
        groups = group_records(loading.records_of(tmp_path))
        (picture,) = catalogue.styled(catalogue.makers(groups)["score_epsilon"])
        return picture.caption

    assert "simulation" not in caption_with("system")
    assert "Some of these runs are a simulation of privacy" in caption_with("auto")
    (tmp_path / "system.h5").unlink()
    assert "These runs are a simulation of privacy" in caption_with("seed")
