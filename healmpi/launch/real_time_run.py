"""The extra output of a real-time run: journals, deferred evaluations, parts of killed ranks."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from healmpi.hosting.end_of_cycle import EndOfCycle
from healmpi.launch.preparation import Prepared
from healmpi.launch.process import Ranks, say
from healmpi.realtime.journal import Code, Journal, entries, write_head
from healmpi.results.folder import PartsFolder
from healmpi.results.rows import CycleRows, FaultRow, GroupRow
from healmpi.results.writer import PartWriter, finish_dead_rank


class RealTimeRun:
    """Passes one rank's rows to the writer, and rewrites them once the models are evaluated.

    Models are evaluated later, while the clock is stopped. Their accuracies are then added to the
    rows. Raises OSError.

    - journal: records the events of the nodes; None if they are not recorded
    - resumed: whether the run continues from a checkpoint
    """

    def __init__(
        self,
        prepared: Prepared,
        ranks: Ranks,
        out: Path,
        run_id: str,
        writer: PartWriter,
        resumed: bool,
    ):
        self._prepared, self._ranks, self._writer = prepared, ranks, writer
        self._folder = PartsFolder(out)
        self._rows: list[tuple[CycleRows, list[GroupRow], list[FaultRow]]] = []
        self._position, self._evaluated = writer.mark(), 0  # where the unevaluated rows begin
        self.journal: Journal | None = None
        config = prepared.config
        if config.results.journal_mb:
            if ranks.rank == 0:
                write_head(self._folder.journals, config.to_json(), run_id, prepared.clock.pace)
            size = round(1e6 * config.results.journal_mb)
            self.journal = Journal(self._folder.journal(ranks.rank), size, resumed)

    def __call__(self, rows: CycleRows, groups: list[GroupRow], faults: list[FaultRow]) -> None:
        self._rows.append((rows, groups, faults))
        self._writer.append(rows, groups, faults)

    def evaluate(self, end_of_cycle: EndOfCycle) -> None:
        """Evaluate models while the clock is stopped. Raises OSError."""
        if end_of_cycle.evaluate_kept():
            self._writer.write_again(self._position, self._rows[self._evaluated :])
        self._position, self._evaluated = self._writer.mark(), len(self._rows)

    def end(self, end_of_cycle: EndOfCycle) -> None:
        """Complete the journal and the evaluation. Raises OSError."""
        if self.journal is not None:
            if self.journal.full:
                journal = f"the journal of rank {self._ranks.rank}"
                say(f"note: {journal} is full, so `healmpi replay` will be incomplete")
            self.journal.close()
        self.evaluate(end_of_cycle)

    def complete_killed(self, end_of_cycle: EndOfCycle, faults: Sequence[str]) -> None:
        """Complete the parts of killed ranks.

        One rank calls this after all survivors have finished their parts. Raises ResultsError and
        OSError.
        """
        size = self._prepared.model_size if self._prepared.config.results.save_models else 0
        rows = [row for row, _, _ in self._rows]
        complaints = end_of_cycle.complaints + list(faults)
        for rank in self._ranks.dead:
            facts = {"killed": 1}
            # The time of death is known if the events were recorded.
            journal = entries(self._folder.journal(rank)) if self.journal else ()
            died = [event.tick for event in journal if event.code is Code.DIED]
            if died:
                facts["died_us"] = died[0]
            part = self._folder.part(rank)
            finish_dead_rank(part, rows, facts, complaints, end_of_cycle.audited, size)
