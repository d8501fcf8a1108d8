"""The host of one rank in real time: ranks never wait for each other.

Models are evaluated, and the state is saved, in pauses of the run. The first rank decides when, as
with the other clocks, and announces the pause some cycles ahead. Any rank can request a pause if it
keeps too many models for evaluation. At the end of the announced cycle all ranks meet. They receive
all messages that are under way, complete the trainings that have begun, and evaluate models. Then
the run's time continues where it stopped, in this process or in one that resumes the run.

If the run stops after ranks have died, a survivor saves a state in their place (`state_of_dead`).
When it resumes, newcomers replace the nodes of those ranks, as in churn.

Over MPI, the wait for a frozen rank (`limits.step_timeout_s`) begins at the next pause or at the
end of the run. With `--hosts`, a rank that wakes up after it was counted as dead ends with exit
code 1. A rank that is only busy does not count as dead.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from healmpi.clocks import timeouts
from healmpi.clocks.realtime.deferred_evaluation import DeferredEvaluation
from healmpi.clocks.realtime.driver import RealTimeDriver
from healmpi.clocks.realtime.journal import Code, Journal
from healmpi.clocks.realtime.rank_killer import RankKiller
from healmpi.clocks.realtime.transport import RealTimeTransport
from healmpi.config.configuration import Config
from healmpi.engine.checkpoints.redistribution import has_died
from healmpi.engine.driver import Driver
from healmpi.engine.end_of_cycle import Watch
from healmpi.engine.guard import RunFailed
from healmpi.engine.host import Host
from healmpi.engine.recorder import Sink
from healmpi.engine.stop_conditions import GO_ON, REJOIN, SAVE, STOP, Saver
from healmpi.faults.kinds import Byzantine, Churn
from healmpi.learning.learners.learner import Learner
from healmpi.machine import signals
from healmpi.transport.interface import nothing


class RealTimeHost(Host):
    """Runs the nodes of one rank. For the first arguments see Host and EndOfCycle.

    - journal: records the events of the nodes, for `healmpi replay`; None if the run has no journal
    - settle: evaluates models and writes rows with their accuracies
    - write: writes rows that the sink has kept back; returns whether there were any
    """

    end_of_cycle: DeferredEvaluation

    def __init__(
        self,
        config: Config,
        transport: RealTimeTransport,
        hosted: Sequence[int],
        learner: Learner | None,
        sink: Sink,
        watch: Watch,
        saver: Saver | None = None,
        journal: Journal | None = None,
        settle: Callable[[DeferredEvaluation], None] = lambda end: None,
        write: Callable[[], bool] = nothing,
    ):
        super().__init__(config, transport, hosted, learner, saver)
        self._inner, self._clock, self._saver = transport, transport.clock, saver
        self._journal, self._settle = journal, settle
        self.end_of_cycle = DeferredEvaluation(
            self._context, sink, watch, journal, self._lost_nodes, self._leads
        )
        self._driver = RealTimeDriver(self._context, transport, journal, write)
        self._decision = GO_ON
        self._returning: list[int] = []  # nodes of ranks that had died, until they are replaced
        self._injector.on_restart = self._driver.restart
        if config.faults.real:
            place = transport.rank, transport.placement
            killer = RankKiller(*place, self._clock.watch, journal, transport.flush)
            self._injector.kill_ranks_with(killer)
        if journal is not None:
            self._injector.on_newcomer = lambda node, tick, cycle, members: journal.put(
                Code.REPLACED, node, tick, (cycle, *members.as_numbers())
            )

    def run(self) -> None:
        self._inner.begin(self._tick)
        super().run()
        self.end_of_cycle.end_run()
        self.end_of_cycle.share_kept()
        self._guard.fail_together()

    def _prepare_cycle(self) -> Driver:
        # All nodes stay eligible for rounds, so that no choice depends on the timing of crashes.
        returning, self._returning = self._returning, []
        if replaced := sorted(self._transport.remaining.intersection(returning)):
            self._guard(lambda: self._injector.replace(replaced, Churn.name))
        return self._driver

    def _leads(self) -> bool:
        return self._inner.rank == self._inner.ranks.first

    def _lost_nodes(self) -> set[int]:
        """The nodes of the ranks that have died."""
        of_ranks = self._inner.placement.hosted
        return {node for rank in self._inner.ranks.dead for node in of_ranks[rank]}

    # Pauses.

    def _save_or_stop(self, cycle: int) -> float:
        """Pause if one is due after this cycle."""
        ranks = self._inner.ranks
        if ranks.pause is None and self._wants_pause(cycle):
            pause = cycle + self._cycles_until_pause()
            if pause < self._budget.last_cycle:
                ranks.announce_pause(pause)
        if ranks.pause is None or cycle < ranks.pause:
            return 0.0
        if cycle > ranks.pause:
            text = (
                f"the rank is too busy or was cut off: it was already in cycle {cycle} when it "
                f"was told to pause after cycle {ranks.pause}"
            )
            self._guard(lambda: _fail(text))
            return 0.0
        return self._pause(cycle)

    def _cycles_until_pause(self) -> int:
        """Other ranks must hear of a pause before they get there."""
        if self._inner.size == 1:
            return 0
        late = max(0, self._clock.watch.now() - self._tick)
        return timeouts.cycles_until_pause(self._inner.adapt(), self._clock.period, late)

    def _wants_pause(self, cycle: int) -> bool:
        saver = self._saver
        if saver is not None:
            saver.stopper.owed_s = self.end_of_cycle.owed_s
            self._decision = saver.stopper.decide(cycle, self._leads())
            # Only a run that stops can save a state in place of dead ranks.
            if (self._decision == SAVE and self._inner.ranks.dead) or (
                self._decision in (SAVE, REJOIN) and self._cannot_save
            ):
                self._decision = GO_ON
        return self._decision != GO_ON or self.end_of_cycle.is_full

    @property
    def _cannot_save(self) -> bool:
        """Whether newcomers cannot take the place of dead ranks.

        The victims of the fault plan must stay dead, and the state of a dead rank's attackers is
        lost.
        """
        config = self._config
        has_attack = any(event.kind == Byzantine.name for event in config.fault_events())
        return config.faults.real or (has_attack and bool(self._inner.ranks.dead))

    def _pause(self, cycle: int) -> float:
        """Pause the run to evaluate models, then save the state or stop if that was decided.

        Returns the seconds that saving took. Raises RunFailed or Stopped.
        """
        self._inner.halt()
        if self._inner.ranks.stopped:
            # Another rank has failed in the meantime.
            self._guard.fail_together()
        self._guard(self._driver.finish_trainings)
        self.end_of_cycle.share_kept()
        self._guard(lambda: self._settle(self.end_of_cycle))
        decision, self._decision = self._decision, GO_ON
        if self._saver is not None and self._saver.stopper.outlives_ranks:
            number = signals.ending()
            if not all(self._inner.allgather(number)) and number and decision == STOP:
                signals.take_course(number)  # the others go on without this rank
        found = self._inner.allgather((decision, self._cannot_save, bool(self._inner.ranks.dead)))
        decision, cannot_save, has_dead = map(max, zip(*found, strict=True))
        if decision == SAVE and has_dead:
            decision = GO_ON
        if decision != GO_ON and cannot_save:
            reason = "" if self._saver is None else self._saver.stopper.reason
            text = (
                f"stopped after cycle {cycle} ({reason}): "
                "the state cannot be saved, since ranks were killed"
            )
            self._guard(lambda: _fail(text))
            self._guard.fail_together()
        return self._checkpointing.end_cycle(cycle, self.state, decision)

    # Checkpoints.

    def state(self) -> dict[str, Any]:
        journal = None if self._journal is None else self._journal.state()
        return super().state() | {
            "schedule": self._driver.state(),
            "real_time": (self._clock.state(), journal),
            "remaining": self._transport.remaining,
        }

    def resume(self, cycle: int, state: dict[str, Any]) -> None:
        """Resume as Host.resume does, and restore the journal, which can raise OSError."""
        mine = self.population.hosted if has_died(state) else state.get("returning", ())
        self._returning = [node for nodes in self._inner.allgather(mine) for node in nodes]
        if has_died(state):
            self._next_cycle, self._tick = cycle + 1, state["tick"]
            self.population.incarnation = state["incarnation"]
            self.population.ids.newcomers = state["newcomers"]
            self._injector.restarts.pending = state["restarts"]
            for node in set(range(self._config.run.nodes)) - state["remaining"]:
                self._transport.crash(node, node in self.population.hosted)
            self._inner.facts.counts.update(state["facts_of_death"])
            if self._ledger is not None:
                self._ledger.restore({})
        else:
            super().resume(cycle, state)
            self._driver.restore(state["schedule"])
        self._injector.restarts.lose_states(self._returning)
        if self._journal is not None:
            self._journal.restore(state["real_time"][1])
            for node in mine:
                life = self.population.incarnation[node]
                node_id = self.population.ids.id_at(node)
                self._journal.put(Code.RETURNED, node, self._tick, [life, node_id])


def state_of_dead(
    state: dict[str, Any], journal: tuple[int, int] | None, facts: Mapping[str, Any]
) -> dict[str, Any]:
    """The state with which a rank that has died can resume.

    - state: that of a surviving host
    - journal: the length of the dead rank's journal; None if the run has no journal
    - facts: facts about its death, for the results
    """
    return {
        "tick": state["tick"],
        "remaining": state["remaining"],
        "restarts": state["restarts"],
        "incarnation": state["population"]["incarnation"],
        "newcomers": state["population"]["newcomers"],
        "real_time": (state["real_time"][0], journal),
        "facts_of_death": dict(facts),
    }


def _fail(text: str) -> None:
    raise RunFailed(text)
