"""The host of one rank in lockstep."""

from collections.abc import Sequence

from healmpi.clocks.lockstep.driver import LockstepDriver
from healmpi.config.configuration import Config
from healmpi.engine.driver import Driver
from healmpi.engine.end_of_cycle import Watch
from healmpi.engine.host import Host
from healmpi.engine.joint_end_of_cycle import JointEndOfCycle
from healmpi.engine.recorder import Sink
from healmpi.engine.stop_conditions import Saver
from healmpi.learning.learners.learner import Learner
from healmpi.transport.interface import Transport


class LockstepHost(Host):
    """Runs the nodes of one rank. For the arguments see Host and EndOfCycle."""

    def __init__(
        self,
        config: Config,
        transport: Transport,
        hosted: Sequence[int],
        learner: Learner | None,
        sink: Sink,
        watch: Watch,
        saver: Saver | None = None,
    ):
        super().__init__(config, transport, hosted, learner, saver)
        self.end_of_cycle = JointEndOfCycle(self._context, sink, watch)
        self._driver = LockstepDriver(self._context)

    def _prepare_cycle(self) -> Driver:
        self.population.begin_cycle(self._transport.live)
        return self._driver
