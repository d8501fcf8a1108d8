"""The only option of `learner` that a Peer has too. It stands apart, as a Peer loads no learner."""

from typing import Any

from healmpi.settings import option


def local_steps_option() -> Any:
    return option(0, "Training steps per cycle. 0: use `local_epochs`.", low=0, high=10_000_000)
