"""The extra output of a real-time run: journals, deferred evaluations, and ranks that have died."""

import contextlib
import socket
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from healmpi.clocks.realtime import incidents
from healmpi.clocks.realtime.deferred_evaluation import DeferredEvaluation
from healmpi.clocks.realtime.host import state_of_dead
from healmpi.clocks.realtime.incidents import Death, Observations
from healmpi.clocks.realtime.journal import Code, Journal, entries, length_of, write_head
from healmpi.faults.boundary import CRASH
from healmpi.job.process import say
from healmpi.job.ranks import Ranks
from healmpi.results.folder import PartsFolder
from healmpi.results.parts import examine
from healmpi.results.rows import CycleRows, FaultRow, GroupRow
from healmpi.results.schema import ResultsError
from healmpi.results.writer import DeadPart, PartWriter
from healmpi.runs.preparation import Prepared
from healmpi.transport.clock import TICKS_IN_S

RankFacts = dict[str, int | float | str]

BACK = "; back in cycle "


class RealTimeRun:
    """Passes one rank's rows to the writer, and rewrites them once the models are evaluated.

    Models are evaluated later, while the clock is stopped. Their accuracies are then added to the
    rows. All ranks create this object together. Raises OSError.

    - journal: records the events of the nodes; None if they are not recorded
    - observed: what this rank observes of the others
    - resumed: whether the run continues from a checkpoint
    - absent: the facts about the death of each rank that has stayed dead since before it
    - inherit_lock: takes the lock on the parts, if the rank that held it has died
    """

    def __init__(
        self,
        prepared: Prepared,
        ranks: Ranks,
        folder: PartsFolder,
        run_id: str,
        writer: PartWriter,
        observed: Observations,
        resumed: bool,
        absent: Mapping[int, RankFacts],
        inherit_lock: Callable[[], None],
    ):
        self._hosts = ranks.of_all(socket.gethostname())
        self._prepared, self._ranks, self._writer = prepared, ranks, writer
        self._folder = folder
        self._rows: list[tuple[CycleRows, list[GroupRow], list[FaultRow]]] = []
        self._position, self._evaluated = writer.mark(), 0  # where the unevaluated rows begin
        self._written = 0  # number of cycles that were passed to the writer
        self._absent = absent
        self._reported = [*absent]  # ranks whose deaths were printed
        self._inherit_lock = inherit_lock
        self._own_observations = observed
        self._observed: dict[int, Observations] = {}  # of each survivor, see `_share`
        self.journal: Journal | None = None
        config = prepared.config
        if config.results.journal_mb:
            if ranks.rank == 0:
                write_head(self._folder.journals, config.to_json(), run_id, prepared.clock.pace)
            size = round(1e6 * config.results.journal_mb)
            self.journal = Journal(self._folder.journal(ranks.rank), size, resumed)

    def __call__(self, rows: CycleRows, groups: list[GroupRow], faults: list[FaultRow]) -> None:
        """Take the rows of a cycle. They are written once the rank is idle.

        Writing them now would delay all nodes that begin their next cycle.
        """
        self.write()
        self._rows.append((rows, groups, faults))
        if self._prepared.config.faults.real:
            self.write()  # the next cycle may begin with the death of this rank
        if self._ranks.dead and self._ranks.leads:
            self._lead()

    def _lead(self) -> None:
        """On the first live rank: print new deaths, and take the lock that rank 0 has held."""
        for rank in self._ranks.dead:
            if rank not in self._reported:
                say(f"{self._named(rank)} has died; the run continues without its nodes")
        self._reported = self._ranks.dead
        self._inherit_lock()

    def write(self) -> bool:
        """Write the rows of the last cycle. Returns False if that is done already."""
        if self._written == len(self._rows):
            return False
        self._written += 1
        self._writer.append(*self._rows[-1])
        if self._ranks.job is not None and self._ranks.job.WORLD == "tcp":
            self._writer.sync()  # this host may die with everything in its cache
        return True

    def evaluate(self, end_of_cycle: DeferredEvaluation) -> None:
        """Evaluate models while the clock is stopped. Raises OSError."""
        self.write()
        if end_of_cycle.evaluate_kept():
            self._writer.write_again(self._position, self._rows[self._evaluated :])
        self._position, self._evaluated = self._writer.mark(), len(self._rows)

    def end(self, end_of_cycle: DeferredEvaluation) -> RankFacts:
        """Complete the journal and the evaluation, on all ranks together.

        Returns facts about this rank for the results. Raises OSError.
        """
        self._share()
        if self.journal is not None:
            if self.journal.full:
                journal = f"the journal of rank {self._ranks.rank}"
                say(f"note: {journal} is full, so `healmpi replay` will be incomplete")
            self.journal.close()
        self.evaluate(end_of_cycle)
        return self._silence()

    # Ranks that were silent or have died.

    def _share(self) -> None:
        """Collect the observations of all live ranks, on all of them together."""
        self._observed = dict(self._ranks.allgather((self._ranks.rank, self._own_observations)))

    def _named(self, rank: int) -> str:
        return f"rank {rank} on {self._hosts[rank].partition('.')[0][:24]}"

    def _cycle_at(self, tick: int) -> int:
        """The cycle of the run in which this tick lies."""
        return tick // self._prepared.clock.period + 1 - self._prepared.config.run.warmup_cycles

    def _silence(self) -> RankFacts:
        """Facts about the longest silence of this rank, as the others have observed it."""
        length, since = incidents.silence(self._observed, self._ranks.rank)
        if not length:
            return {}
        unheard = incidents.unheard(self._observed, self._ranks.rank, length, since)
        what = f"lost contact with {self._named(unheard[0])}" if unheard else "was silent"
        what += f" for {length / TICKS_IN_S:.1f} s, from cycle {self._cycle_at(since)} on"
        return {"silent_us": length, "incident": f"{self._named(self._ranks.rank)} {what}"}

    def complete_dead(self, end_of_cycle: DeferredEvaluation, faults: Sequence[str]) -> None:
        """Complete the parts of the ranks that have died.

        One rank calls this after all survivors have finished their parts. Raises OSError.
        """
        size = self._prepared.whole_size if self._prepared.config.results.save_models else 0
        complaints = end_of_cycle.complaints + list(faults)
        for rank in self._ranks.dead:
            # The merge reports a part that cannot be read, and keeps the others.
            with contextlib.suppress(ResultsError, FileNotFoundError):
                if not examine(self._folder.part(rank)).attrs.get("finished"):
                    part, facts = self._filled(rank)
                    part.finish(facts | {"killed": 1}, complaints, end_of_cycle.audited, size)

    def states_of_dead(self, state: dict[str, Any], dead: list[int]) -> dict[int, dict[str, Any]]:
        """The states with which dead ranks can resume, see StateSaver.of_dead.

        Raises ResultsError and OSError.
        """
        self._share()
        found = {}
        for rank in dead if self._ranks.leads else ():
            part, facts = self._filled(rank)
            facts["incident"] = f"{facts['incident']}{BACK}{state['cycle'] + 1}"
            journal = length_of(self._folder.journal(rank)) if self.journal else None
            host = state_of_dead(state["host"], journal, facts | {"returned": 1})
            found[rank] = state | {"host": host, "rows": part.rows}
        return found

    def _filled(self, rank: int) -> tuple[DeadPart, RankFacts]:
        """Add the missing cycles to the part of a dead rank. Also returns facts about its death."""
        rows = [row for row, _, _ in self._rows]
        if rank in self._absent:
            part = DeadPart(self._folder.part(rank), rows[0].cycle - 1)
            part.fill(rows, [])
            # Its state was saved for the case that it returns.
            facts = {name: one for name, one in self._absent[rank].items() if name != "returned"}
            return part, facts | {"incident": str(facts["incident"]).rpartition(BACK)[0]}
        planned = {dead: tick for dead in self._ranks.dead if (tick := self._planned_death(dead))}
        death = incidents.deaths(self._observed, planned).get(rank)
        last = rows[-1].cycle if death is None else self._cycle_at(death.died) - 1
        part = DeadPart(self._folder.part(rank), max(last, rows[0].cycle - 1))
        cycle = part.last_cycle + 1
        # The fault plan has recorded its own victims.
        crashes = [
            FaultRow(cycle, death.died, node, CRASH, "rank died")
            for node in part.live_nodes
            if death is not None and rank not in planned
        ]
        part.fill(rows, crashes)
        return part, {"host": self._hosts[rank]} | self._course(rank, cycle, death)

    def _planned_death(self, rank: int) -> int:
        """The tick in which the fault plan has killed a rank; 0 if its journal does not say so."""
        is_recorded = self.journal is not None and self._prepared.config.faults.real
        journal = entries(self._folder.journal(rank)) if is_recorded else ()
        return next((event.tick for event in journal if event.code is Code.DIED), 0)

    def _course(self, rank: int, cycle: int, death: Death | None) -> RankFacts:
        """Facts about the death of a rank. death: None if it died while the clock was stopped."""
        if death is None:
            what = f"died after cycle {cycle - 1}, while the clock was stopped"
            return {"incident": f"{self._named(rank)} {what}"}
        facts: RankFacts = {"died_us": death.died, "noticed_us": death.noticed}
        text = f"died in cycle {cycle}; noticed after {(death.noticed - death.died) / 1000:.0f} ms"
        config = self._prepared.config
        if death.healed is not None:
            facts["healed_us"] = death.healed
            text += f", healed after {(death.healed - death.died) / 1000:.0f} ms"
        elif config.hubs_wanted and self._prepared.learner and not config.chosen.rule.sends_slices:
            text += ", not healed"
        return facts | {"incident": f"{self._named(rank)} {text}"}
