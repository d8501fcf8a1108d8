"""What the nodes have recorded is reduced to one number for each cycle."""

from __future__ import annotations

import numpy as np
import pytest

from healmpi.results import curves
from healmpi.results.scores import AVERAGED, StoredScore

NAN, INF = np.nan, np.inf
ALL = np.ones((2, 3), bool)


def classification(held, averaged) -> curves.Block:
    none = np.empty((2, 3, 0))
    tables = np.float32(held), none, np.float32(averaged), none
    return dict(zip(curves.SCORE_TABLES, tables, strict=True))


def test_statistics_are_about_the_counted_nodes_that_were_evaluated():
    block = classification([[0.25, 0.75, 1], [NAN, NAN, 1]], np.full((2, 3), NAN))
    (main,) = curves.scores_in(block, np.array([[True, True, False]] * 2))
    assert main.count.tolist() == [2, 0]
    np.testing.assert_array_equal(
        [main.mean, main.std, main.min, main.max],
        [[0.5, NAN], [0.25, NAN], [0.25, NAN], [0.75, NAN]],
    )


def test_a_model_that_has_diverged_makes_the_mean_and_the_worst_error_infinite():
    scores = np.float32([[[1, 4], [INF, NAN], [3, 2]]] * 2)
    error, other = curves.scores_in({"scores": scores}, ALL)
    assert (error.mean[0], error.worst(StoredScore("error", "1", False))[0]) == (INF, INF)
    assert other.mean[0] == 3


def test_only_the_fair_score_takes_held_models_where_averaged_ones_were_not_scored():
    block = classification(np.full((2, 3), 0.25), [[NAN] * 3, [0.5] * 3])
    assert curves.fair_score(block, ALL).mean.tolist() == [0.25, 0.5]
    np.testing.assert_array_equal(curves.scores_in(block, ALL, AVERAGED)[0].mean, [NAN, 0.5])


@pytest.mark.parametrize(
    "trained, kept, factory, share",
    [(4, 3, "", 12 / 14), (4, 0, "", 0), (4, 0, "my:Rule", NAN), (-1, -1, "", NAN)],
)
def test_the_open_steps_of_live_nodes_do_not_count_as_wasted(trained, kept, factory, share):
    block = {
        "steps_trained": np.full((2, 2), trained),
        "steps_kept": np.full((2, 2), kept),
        "steps_open": np.full((2, 2), min(trained, 2)),
        "alive": np.array([[1, 1], [1, 0]]),
    }
    found = curves.kept_share(curves.steps_in(block), {"rule": {"factory": factory}})
    np.testing.assert_equal(found, share)
