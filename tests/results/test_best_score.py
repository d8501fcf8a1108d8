"""The best value of a score depends on its direction."""

import numpy as np

from healmpi.results.scores import ACCURACY, StoredScore


def test_the_best_accuracy_is_the_highest_and_the_best_perplexity_the_lowest():
    perplexity = StoredScore("perplexity", "1", higher_is_better=False)
    assert ACCURACY.best(np.array([0.25, 0.75, 0.5])) == 0.75
    assert perplexity.best(np.array([40.0, 12.0, 15.0])) == 12.0
