"""UCI Spambase, e-mails as word frequencies, shipped with healmpi (data/README.md)."""

import gzip
import importlib.resources
from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from healmpi.datasets.data import Data, Dataset, split, test_fraction_option
from healmpi.settings import Section


class Spambase(Data):
    """E-mails, spam or not, with 57 features, shipped with healmpi."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'spambase'."""

        title: ClassVar[str] = "data"
        test_fraction: float = test_fraction_option()

    name: ClassVar[str] = "spambase"
    model: ClassVar[str] = "logistic"
    settings: Settings

    def load(self, seed: int) -> Dataset:
        """Load the features as float32, without scaling."""
        stored = importlib.resources.files("healmpi").joinpath("data", "spambase.csv.gz")
        with stored.open("rb") as packed, gzip.open(packed, "rt", encoding="ascii") as lines:
            table = np.loadtxt(lines, delimiter=",", dtype=np.float32)
        x = table[:, :-1]
        y = table[:, -1].astype(np.int64)
        return split(self.name, x, y, 2, self.settings.test_fraction, seed, is_benchmark=True)

    def samples(self) -> int:
        """The number of training samples with the default test set."""
        return 4_100
