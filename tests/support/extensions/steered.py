"""A model through which a test steers the runs of a suite, by files in the current folder.

With the options `waits_for` and `creates`, its first training waits until a pattern matches so many
files, and then creates a file.
"""

import time
from dataclasses import dataclass
from pathlib import Path

import torch

from healmpi.settings import Section, option


class Steered(torch.nn.Linear):
    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        run: str = option("", "The results file whose run is steered.")
        waits_for: str = option("*", "A pattern of files.")
        count: int = option(0, "How many files it must match.")
        creates: str = option("", "A file to create afterwards.")

    def __init__(self, shape, classes, settings):
        super().__init__(shape[0], classes)
        self.settings = settings

    def forward(self, x):
        settings = self.settings
        # The trials before a run call the model too, but no part exists then.
        if settings.run and any(Path().glob(f"{settings.run}.parts/rank-*")):
            deadline = time.monotonic() + 200
            while len([*Path().glob(settings.waits_for)]) < settings.count:
                assert time.monotonic() < deadline, f"{settings.waits_for} never appeared"
                time.sleep(0.01)
            if settings.creates and Path("armed").exists():
                Path(settings.creates).touch()
        return super().forward(x)
