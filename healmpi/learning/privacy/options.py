"""The options of the section `privacy`. This module imports neither torch nor Opacus."""

from dataclasses import dataclass, fields
from typing import ClassVar

from healmpi.settings import Section, option

NONE, SAMPLE, NODE = "none", "sample", "node"
AUTO, SEED, SYSTEM = "auto", "seed", "system"


@dataclass(frozen=True, slots=True)
class PrivacySettings(Section):
    """Differential privacy, see docs/privacy.md."""

    title: ClassVar[str] = "privacy"
    unit: str = option(
        NONE,
        "What the noise hides.",
        choices=(NONE, SAMPLE, NODE),
        meanings={
            NONE: "nothing, there is no noise",
            SAMPLE: "one sample: DP-SGD clips the gradient of each sample, in batches of random size",
            NODE: "all samples of a node: it clips its update and adds noise before it sends it",
        },
    )
    epsilon: float = option(
        0.0,
        "The epsilon that a node may spend in its planned trainings. The noise follows from it. "
        "0: use `noise`.",
        low=0.0,
        high=1e4,
    )
    delta: float = option(
        1e-5, "The delta of the guarantee. Keep it well below 1 / units.", low=1e-15, high=0.1
    )
    noise: float = option(
        0.0,
        "Standard deviation of the noise, divided by `clip_norm`. 0: use `epsilon`.",
        low=0.0,
        high=1e4,
    )
    clip_norm: float = option(
        1.0,
        "Largest norm of the gradient of a sample, or of the update of a node.",
        low=1e-9,
        high=1e9,
    )
    trainings: int = option(
        0,
        "With `epsilon`: the number of trainings of a node for which the noise is planned. "
        "0: run.cycles.",
        low=0,
        high=10_000_000,
    )
    randomness: str = option(
        AUTO,
        "Where the noise and the choice of batches come from.",
        choices=(AUTO, SEED, SYSTEM),
        meanings={
            AUTO: "the seed for the public data sets that healmpi knows by name, and otherwise the system",
            SEED: "run.seed, which every rank knows: a simulation of privacy that can be repeated",
            SYSTEM: "the operating system: nobody else can compute them, and no run is like another",
        },
    )

    def is_seeded(self, has_local_data: bool) -> bool:
        """Whether the noise of a run follows from its seed. The options must be resolved."""
        return not has_local_data if self.randomness == AUTO else self.randomness == SEED

    def check(self) -> None:
        """Raise UsageError if options contradict each other."""
        if self.unit == NONE:
            for item in fields(self):
                if getattr(self, item.name) != item.default:
                    raise self.refusal(item.name, "it needs privacy.unit = 'sample' or 'node'")
        elif self.epsilon and self.noise:
            raise self.refusal("noise", "expected 0, since it follows from privacy.epsilon")
        elif not (self.epsilon or self.noise):
            raise self.refusal("unit", "it needs privacy.epsilon or privacy.noise")
        elif self.noise and self.trainings:
            raise self.refusal("trainings", "it needs privacy.epsilon instead of privacy.noise")
