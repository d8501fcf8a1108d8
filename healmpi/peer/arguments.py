"""The arguments of a Peer, and what the launcher adds to them."""

from typing import Any, NamedTuple

from healmpi.peer.launch.settings import Launch


class Arguments(NamedTuple):
    """The arguments of `Peer`, as the user has given them.

    - launch: the settings of `healmpi launch`, if that has started the process
    - for_trainer: a callback has made the Peer
    - resumed_stages: as in TrainerPeer
    """

    optimizer: Any
    listen: Any
    join: Any
    key: Any
    timeout: Any
    linger: Any
    log: Any
    spent: Any
    advertise: Any
    checkpoint: Any
    checkpoint_every: Any
    progress: Any
    wait: Any
    trial: Any = 0
    global_step: Any = None
    min_peers: Any = None
    stage: Any = None
    launch: Launch | None = None
    for_trainer: bool = False
    resumed_stages: Any = ()

    def completed_by(self, launch: Launch) -> Arguments:
        """The user's own arguments stay. A key belongs to its addresses."""
        given = self._asdict()
        unset = {name for name, value in given.items() if value is None}
        defaults = {name: value for name, value in launch.defaults.items() if name in unset}
        if self.are_ranks:
            return self._replace(launch=launch, **launch.place, **defaults)
        key = launch.place["key"] if self.key is None else self.key
        return self._replace(launch=launch._replace(place={}), key=key, **defaults)

    @property
    def is_managed(self) -> bool:
        """Whether the script counts on healmpi for its restarts and its random numbers."""
        return self.for_trainer or self.launch is not None

    @property
    def are_ranks(self) -> bool:
        return self.listen is None and not self.join
