"""Gives each node samples with similar values of one feature, such as people of similar age."""

from dataclasses import dataclass

import numpy as np

from healmpi.learning.partition import Partition
from healmpi.settings import Section, option


class ByFeature(Partition):
    """Sorts the training samples by a feature and cuts them into equal parts."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """What decides."""

        feature: int = option(1, "Number of the feature, from 1.", low=1)

    def assign(self, data, nodes, rng):
        features = data.train_x.reshape(len(data.train_x), -1)
        if self.settings.feature > features.shape[1]:
            raise self.settings.refusal("feature", f"at most {features.shape[1]}")
        order = np.argsort(features[:, self.settings.feature - 1], kind="stable")
        return np.array_split(order, nodes)
