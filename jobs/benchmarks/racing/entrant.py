"""What a choice in peers.toml means for a user's loop and its Peer."""

from typing import Any, NamedTuple

from healmpi.config.configuration import Config
from healmpi.suites.tuning_file import Choice, sections_of


class Entrant(NamedTuple):
    """The rate and momentum of a user's optimizer, and the arguments of `Peer`."""

    rate: float
    momentum: float
    waits: bool
    options: dict[str, Any]

    @staticmethod
    def of(choice: Choice, config: Config) -> Entrant:
        options = sections_of(choice)
        loop = options.pop("loop")
        momentum = loop["momentum"] if config.learner.optimizer == "sgd" else 0.0
        if "rule.outer" in choice:
            options["rule"]["outer_momentum"] = loop["momentum"]
            momentum = 0.0
        return Entrant(loop["rate"], momentum, loop.get("wait", False), options)
