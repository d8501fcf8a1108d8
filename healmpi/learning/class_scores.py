"""Scores of classifiers that are no means over samples: AUC and macro F1.

Sources: the area under the ROC curve as the Mann-Whitney statistic (Hanley, McNeil 1982); the macro
averages are those of scikit-learn's `roc_auc_score` (one against the rest) and `f1_score`.

Arrays of the functions are [samples, labels], with a column for each class or label.
"""

import numpy as np

from healmpi.datasets.data import Dataset
from healmpi.learning.task import Score, Task
from healmpi.settings import UsageError

AUC = Score("auc")
MACRO_F1 = Score("macro_f1")


class WithClassScores(Task):
    """A task whose main score can be AUC or macro F1."""

    further_scores = (AUC, MACRO_F1)

    def prepare(self, data: Dataset) -> None:
        has_common_tests = data.census is None or data.census.public
        if has_common_tests and self._lacks_auc(data.test_y):
            allowed = "it needs test samples with different labels, but all have the same"
            raise UsageError("task.score", AUC.name, allowed)

    def for_own_tests(self, data: Dataset, rows: np.ndarray) -> Task | None:
        return None if self._lacks_auc(data.test_y[rows]) else super().for_own_tests(data, rows)

    def _lacks_auc(self, targets: np.ndarray) -> bool:
        return self.scores[0] == AUC and bool((targets == targets[:1]).all())


def auc(ratings: np.ndarray, wanted: np.ndarray) -> float:
    """The chance that a sample with a label is rated higher than one without; a tie counts half.

    It is the mean over the labels that have both kinds of samples. NaN if a rating is NaN.

    - ratings: float, larger for a more likely label
    - wanted: bool, whether the label applies
    """
    areas = []
    for label in np.flatnonzero(wanted.any(axis=0) & ~wanted.all(axis=0)):
        positives = ratings[wanted[:, label], label]
        negatives = np.sort(ratings[~wanted[:, label], label])
        below = np.searchsorted(negatives, positives, "left").sum()
        not_above = np.searchsorted(negatives, positives, "right").sum()
        areas.append((below + not_above) / (2 * len(positives) * len(negatives)))
    return float(np.mean(areas)) if areas and not np.isnan(ratings).any() else np.nan


def macro_f1(chosen: np.ndarray, wanted: np.ndarray) -> float:
    """The mean F1 of the labels that are chosen or wanted for some sample; 1 if there are none.

    - chosen, wanted: bool, whether the model chooses the label, and whether it applies
    """
    both = (chosen & wanted).sum(axis=0)
    total = chosen.sum(axis=0) + wanted.sum(axis=0)
    occurs = total > 0
    return float(np.mean(2 * both[occurs] / total[occurs])) if occurs.any() else 1.0
