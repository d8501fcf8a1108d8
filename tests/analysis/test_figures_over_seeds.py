"""Figures show the mean of seeds with a band, and say if they show held models."""

from __future__ import annotations

import numpy as np
import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

import scipy.stats
from healmpi_analysis.figures.catalogue import makers, styled
from healmpi_analysis.figures.picture import numbers_of
from healmpi_analysis.groups import group_records
from healmpi_analysis.metrics import final_score
from healmpi_analysis.records import read_record
from healmpi_analysis.results.scores import ACCURACY
from healmpi_analysis.seeds import Curve, band_name, mean_curve
from matplotlib.text import Text
from support.analysis.studies import main_figure
from support.runs.simulate import execute

JOB = [
    *("data.dataset=synthetic", "data.noise=3", "data.partition=shards", "model.name=logistic"),
    *("run.algorithm=federated", "run.nodes=6", "run.seconds=30", "evaluation.every_s=6"),
    *("clock.kind=virtual", "network.profile=phones", "compute.profile=phones"),
    *("learner.local_steps=3", "learner.learning_rate=0.05"),
    *("network.model_mb=1", "faults.crash_cycle=3", "faults.crash_nodes=[0]", "task.goals=[0.1]"),
]

OF_SCORES = ["survive", "costs", "heal", "hub_membership"]


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    folder = tmp_path_factory.mktemp("seeds")
    paths = [execute([*JOB, f"run.seed={seed}"], folder / f"{seed}.h5") for seed in (1, 2, 3, 4)]
    return [read_record(path) for path in paths]


def pictures(runs, name):
    made = [main_figure(runs)] if name == "survive" else styled(makers(group_records(runs))[name])
    assert made
    return made


def says_held(picture) -> bool:
    return any("of held models" in text.get_text() for text in picture.figure.findobj(Text))


def test_curves_with_other_places_are_interpolated_where_all_have_values():
    steep = Curve(np.array([0.0, 10.0]), np.array([0.0, 1.0]))
    flat = Curve(np.array([-2.0, 2.0, 4.0, 8.0]), np.full(4, 0.4))
    curve = mean_curve([steep, flat], ACCURACY)
    assert curve.x.tolist() == [2, 4, 8] and curve.mean == pytest.approx([0.3, 0.4, 0.6])
    assert curve.low == pytest.approx([0.2, 0.4, 0.4])
    assert curve.high == pytest.approx([0.4, 0.4, 0.8])


def test_a_band_is_the_range_of_five_seeds_and_the_interval_of_six():
    finals = [0.5, 0.62, 0.7, 0.55, 0.8, 0.66]
    curves = [Curve(np.array([1.0]), np.array([final])) for final in finals]
    five, six = mean_curve(curves[:5], ACCURACY), mean_curve(curves, ACCURACY)
    assert (*five.low, *five.high) == (0.5, 0.8)
    interval = scipy.stats.ttest_1samp(finals, 0).confidence_interval(0.95)
    assert (*six.low, *six.high) == pytest.approx(interval)
    assert [band_name(seeds) for seeds in ([1], [1, 5], [6], [5, 6])] == [
        "",
        "range of seeds",
        "95 % interval",
        "95 % interval, or range if fewer than 6 seeds",
    ]


def test_seeds_that_are_evaluated_in_other_cycles_end_in_their_mean_and_their_range(runs):
    assert len({run.main.index[-1] for run in runs}) > 2
    finals = [final_score(run) for run in runs]
    (picture,) = pictures(runs, "survive")
    end = numbers_of(picture.figure).query("series == 'federated'").iloc[-1]
    assert end[["x", "y", "low", "high"]].tolist() == pytest.approx(
        [30, np.mean(finals), min(finals), max(finals)]
    )


def test_repeats_of_a_seed_do_not_narrow_the_interval(runs):
    once, twice = (numbers_of(main_figure(given).figure) for given in (runs, [*runs, *runs]))
    assert once["low"].notna().any() and once.equals(twice)


@pytest.mark.parametrize("name", OF_SCORES)
def test_a_figure_says_if_runs_have_only_scores_of_held_models(runs, name):
    assert not any(map(says_held, pictures(runs, name)))
    assert all(map(says_held, pictures([run.held for run in runs], name)))


def test_figures_by_class_and_on_own_labels_show_held_models_and_say_so(tmp_path):
    job = [option for option in JOB if option.startswith(("data", "model", "learner", "faults"))]
    job += ["run.algorithm=federated", "run.nodes=6", "run.cycles=5"]
    runs = [read_record(execute(job, tmp_path / "a.h5"))]
    (by_class,) = pictures(runs, "accuracy_classes")
    (on_own_labels,) = pictures(runs, "score_own")
    assert says_held(by_class) and says_held(on_own_labels)
    on_all_labels = on_own_labels.figure.axes[0].lines[1].get_ydata()[-1]
    assert on_all_labels == pytest.approx(final_score(runs[0].held))
    assert on_all_labels != pytest.approx(final_score(runs[0]))
