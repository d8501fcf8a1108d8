"""Random samples around a centre for each class. The data set can have any size."""

from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from healmpi import streams
from healmpi.datasets.data import MOST_CLASSES, Data, Dataset, split, test_fraction_option
from healmpi.datasets.summaries import summary
from healmpi.datasets.targets import CLASSES
from healmpi.settings import Section, option


class Synthetic(Data):
    """Normally distributed samples around a random centre for each class.

    All classes have the same number of samples and the standard deviation `noise`. The centres are
    standard normal.
    """

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'synthetic'."""

        title: ClassVar[str] = "data"
        test_fraction: float = test_fraction_option()
        samples: int = option(
            2000, "'synthetic': number of samples, including the test set.", low=4, high=100_000_000
        )
        features: int = option(20, "'synthetic': number of features.", low=1, high=1_000_000)
        classes: int = option(2, "'synthetic': number of classes.", low=2, high=MOST_CLASSES)
        noise: float = option(
            1.0,
            "'synthetic': standard deviation of samples around the centre of their class. "
            "The centres are random with standard deviation 1.",
            low=0.0,
            high=1e6,
        )

    name: ClassVar[str] = "synthetic"
    settings: Settings

    def load(self, seed: int) -> Dataset:
        """Generate the samples: float32 features."""
        settings = self.settings
        rng = streams.generator(seed, "synthetic")
        centres = rng.standard_normal((settings.classes, settings.features), dtype=np.float32)
        labels = np.arange(settings.samples, dtype=np.int64) % settings.classes
        samples = rng.standard_normal((settings.samples, settings.features), dtype=np.float32)
        samples *= np.float32(settings.noise)
        samples += centres[labels]
        fraction = settings.test_fraction
        return split(self.name, samples, labels, len(centres), fraction, seed, is_benchmark=True)

    def summary(self) -> str:
        """Describe the data set without generating it, since it can be larger than the memory."""
        if self.wanted not in (CLASSES, "") or self.keeps_tokens:
            return ""  # the task or the model will refuse the samples
        settings = self.settings
        sizes = [
            len(range(label, settings.samples, settings.classes))
            for label in range(settings.classes)
        ]
        return summary(self.name, sizes, (settings.features,))

    def samples(self) -> int:
        """All samples, including the test set."""
        return self.settings.samples
