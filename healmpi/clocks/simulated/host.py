"""The host of one rank in simulated time."""

from collections.abc import Sequence
from typing import Any, cast

from healmpi.clocks.lockstep.driver import LockstepDriver
from healmpi.clocks.simulated.clock import SimulatedClock
from healmpi.clocks.simulated.driver import SimulatedDriver
from healmpi.clocks.simulated.transport import InTime
from healmpi.config.configuration import Config
from healmpi.engine.driver import Driver
from healmpi.engine.end_of_cycle import Watch
from healmpi.engine.host import Host
from healmpi.engine.joint_end_of_cycle import JointEndOfCycle
from healmpi.engine.recorder import Sink
from healmpi.engine.stop_conditions import Saver
from healmpi.learning.learners.learner import Learner
from healmpi.transport.interface import Transport


class SimulatedHost(Host):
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
        self._clock = cast(SimulatedClock, transport.clock)
        self._driver = SimulatedDriver(self._context, self._clock)
        self._queue = cast(InTime, transport).queue
        self._timeless = LockstepDriver(self._context)
        self._injector.on_restart = lambda node, *details: self._driver.restart(node)

    def _prepare_cycle(self) -> Driver:
        self.population.begin_cycle(self._transport.live)
        # If nothing takes time, a period is a lockstep cycle that may be followed by idle time.
        is_whole = self._tick + self._clock.period <= self._budget.last_tick
        if self._clock.timeless and self._timeless.needs_no_messages and is_whole:
            return self._timeless
        return self._driver

    # Models that cannot arrive, see late_models.py.

    @property
    def _end(self) -> int:
        cycles = self._config.run.warmup_cycles + self._budget.last_cycle
        return min(cycles * self._clock.period, self._budget.last_tick)

    def drop_late_models(self) -> None:
        """From now on, keep no model that cannot arrive before the end of the run."""
        self._queue.end = self._end

    def lacks_models(self) -> bool:
        """After `resume`: whether a shorter run has dropped a model that this one needs."""
        return self._queue.lacks_model_until(self._end)

    # Checkpoints.

    def state(self) -> dict[str, Any]:
        schedule = self._driver.state()  # first, since it computes trainings
        return super().state() | self._clock.state() | {"schedule": schedule}

    def resume(self, cycle: int, state: dict[str, Any]) -> None:
        super().resume(cycle, state)
        self._driver.restore(state["schedule"])
