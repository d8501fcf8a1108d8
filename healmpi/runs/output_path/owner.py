"""The owner of an output path. A run uses it in this order:

    check       refuse a path that cannot be written, before the data are loaded
    look        what is there; also `nodes`, `continued`
    plan        what the run does, and the state from which this rank continues
    locked      take the lock, and clear what the plan does not need
    finish      merge the parts into the results file

The first rank reads the results file, the index and its own part, once. It reads them again only if
they have changed. Each rank checks its own state and part.

With `data.local`, hosts may have folders of their own. The first rank that sees such a folder locks
and clears it, and its parts go to rank 0 at the end.
"""

import contextlib
import socket
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from healmpi.config.configuration import Config
from healmpi.config.continuation import described
from healmpi.config.identity import MAY_CHANGE
from healmpi.config.sections import REALTIME
from healmpi.engine.checkpoints import checkpoint
from healmpi.engine.checkpoints.checkpoint import Index
from healmpi.engine.stop_conditions import stop_path
from healmpi.job.process import note
from healmpi.job.ranks import Ranks, Refused
from healmpi.results import merge, preflight
from healmpi.results.folder import PartsFolder, refusal, refusing
from healmpi.results.parts import Part
from healmpi.runs import conversion, stored_reading
from healmpi.runs.conversion import Conversion
from healmpi.runs.options import Options
from healmpi.runs.output_path import contents, disks
from healmpi.runs.output_path.contents import Contents
from healmpi.runs.output_path.plan import Plan, to_resume
from healmpi.runs.preparation import Prepared
from healmpi.settings import UsageError

State = dict[str, Any]


class OutputPath:
    """A results file and everything that a run keeps beside it.

    Creating this object does not access the file system. Methods that take `ranks` are called on
    all ranks together, and raise Refused instead of UsageError.

    - is_read_by_all: all ranks open the results file after the run
    """

    def __init__(self, path: Path, is_read_by_all: bool = False):
        self.path, self._is_read_by_all = path, is_read_by_all
        self.folder = PartsFolder(path)
        self.stop_file = stop_path(path)
        self.disks = disks.Disks()
        self._found: Contents | None = None
        self._stamp: list[object] = []
        self._is_verified = False
        self._lock = contextlib.ExitStack()
        self._has_lock = self._sends_journals = False
        self._holder = b""  # what the lock file said when the run began
        self._index: Index | None = None

    # What is there.

    def check(self, config: Config, ranks: Ranks, options: Options) -> None:
        """Refuse a path that cannot be written, or that not all ranks see."""

        def on_first() -> None:
            # Create only the last folder, so that a misspelt path is still reported.
            with contextlib.suppress(OSError):
                self.path.parent.mkdir()
            # With `resume`, the plan decides about existing files.
            preflight.check_output(self.path, options.force or options.resume, 0)

        ranks.of_first(on_first)
        self.disks = disks.found_at(self.path.parent, ranks, self._why_shared(config, ranks))
        self._sends_journals = config.clock.kind == REALTIME and bool(config.results.journal_mb)

    def _why_shared(self, config: Config, ranks: Ranks) -> str | None:
        """The end of the message for hosts without a shared folder; None if the run needs none."""
        if not config.data.local:
            return ""
        if config.chosen.has_ledger:
            return "; the ledger is kept there"
        if ranks.job is not None and ranks.job.tolerates_deaths():
            return "; if a host dies, the others complete its part there; plain mpirun needs none"
        return (
            "; all ranks read the results; `healmpi run` needs none"
            if self._is_read_by_all
            else None
        )

    def look(self, verify: bool = True) -> Contents:
        """What is there now. verify: whether to check the digests of the results file."""
        stamp = contents.stamp(self.folder)
        if self._found is None or stamp != self._stamp or (verify and not self._is_verified):
            self._found, self._stamp = contents.read(self.folder, verify), stamp
            self._is_verified = verify or self._found.results is None
        return self._found

    def nodes(self, config: Config, ranks: int) -> int:
        """The number of nodes that a checkpoint of this run has, if run.nodes = 0; else `ranks`.

        Such a run took the number from the ranks of its first job, and keeps it on any others.

        - config: not resolved
        """
        # What is wrong with the configuration is reported later.
        with contextlib.suppress(UsageError):
            if not config.run.nodes and (index := self.look().index) is not None:
                there = index.identity
                nodes = max(ranks, int(there.config["run"]["nodes"]))
                mine = config.resolve(nodes)
                if self.look().kept_defaults(mine) or not mine.identity().difference(
                    there, MAY_CHANGE
                ):
                    return nodes
        return ranks

    def nodes_of_checkpoint(self) -> int:
        """The number of nodes in the checkpoint; 0 if there is none."""
        index = self.look().index
        return 0 if index is None else int(index.identity.config["run"]["nodes"])

    def continued(self, config: Config, ranks: Ranks) -> Config:
        """The configuration with which the run continues: it keeps the defaults that it began with."""
        kept = ranks.of_first(lambda: self.look().kept_defaults(config))
        if kept:
            values = described(kept)
            note(f"{self.path} goes on as it began, with {values}; a new run has other defaults")
            config = config.with_defaults(kept)
        stored_reading.keep_label(config, ranks.of_first(lambda: self.label_of(config)))
        return config

    def label_of(self, config: Config) -> stored_reading.Label:
        """The label column that this run has begun with, if no option names it; else ''."""
        if not stored_reading.lacks_label(config):
            return ""
        found = self.look(verify=False)
        if found.running or found.last_run is None:
            return ""
        label = stored_reading.label_of(contents.provenance(found, self.folder))
        is_same_run = label and not config.identity().difference(found.last_run, MAY_CHANGE)
        return label if is_same_run else ""

    # What the run does.

    def plan(
        self, prepared: Prepared, ranks: Ranks, options: Options
    ) -> tuple[Plan, State | Conversion | None]:
        """Decide what the run does, and read this rank's state. All ranks continue, or none."""
        if not options.resume:
            return Plan(replaces=options.force, discards=options.force), None
        plan = ranks.of_first(lambda: self._to_resume(prepared, ranks.size, options))
        if plan.index is None:
            return plan, None
        try:
            if not plan.converts:
                return plan, self._state(plan.index, ranks)
            with ranks.refuse_together():
                if self.disks.apart:
                    why = "without a shared folder, it needs the ranks and version that wrote it"
                    raise checkpoint.Unusable(self.folder.path, why)
                return plan, conversion.read(prepared, self.folder, plan.index, self._examined())
        except Refused:
            if options.force:
                return replace(plan, index=None, converts=False), None
            raise

    def _to_resume(self, prepared: Prepared, size: int, options: Options) -> Plan:
        self.folder.refuse_running()
        with self.folder.alone(), refusing(self.path):
            self.folder.adopt_converted()
        found = contents.with_all_parts(self.look(), self.folder, prepared.identity)
        return to_resume(found, self.folder, prepared.identity, size, options)

    def _state(self, index: Index, ranks: Ranks) -> State:
        """Read the state of this rank, and check that its part has the rows of that state."""
        self._index = index
        with ranks.refuse_together():
            saved = checkpoint.read_state(self.folder, index, ranks.rank)
        with ranks.refuse_together():
            known = self._examined().get(self.folder.part(ranks.rank))
            checkpoint.part_of(self.folder, index, ranks.rank, saved["rows"], known)
        return saved

    def _examined(self) -> Mapping[Path, Part]:
        """The parts that this rank has examined when it last looked."""
        return self._found.parts.examined if self._found and self._found.parts else {}

    def facts_of_absent(self, ranks: Ranks) -> dict[int, dict[str, Any]]:
        """After `plan`: what the checkpoint says about the death of each absent rank."""
        found = {}
        for rank in ranks.absent:
            assert self._index is not None, "ranks are absent only when others have returned"
            saved = checkpoint.read_state(self.folder, self._index, rank)
            found[rank] = saved["host"]["facts_of_death"]
        return found

    # Changes.

    @contextlib.contextmanager
    def locked(
        self, prepared: Prepared, ranks: Ranks, options: Options, plan: Plan
    ) -> Iterator[None]:
        """Context manager: keep other runs out, and clear the parts that the plan does not need."""
        self._has_lock = ranks.rank == ranks.first
        with self._lock:
            with ranks.refuse_together():
                if self._has_lock:
                    with self.folder.alone():
                        self._clear(plan, needed_bytes(prepared, ranks))
                        self._lock.enter_context(self.folder.hold(options.force))
                elif self.disks.keeps_other(ranks.rank):
                    self._lock_other(prepared, ranks, options, plan)
            self._holder = b"" if self._has_lock else self._lock_text()
            yield

    def _lock_text(self) -> bytes:
        try:
            return self.folder.lock.read_bytes()
        except OSError:
            return b""

    def _lock_other(self, prepared: Prepared, ranks: Ranks, options: Options, plan: Plan) -> None:
        """Clear and lock a folder that rank 0 does not see. Raises UsageError."""
        try:
            if plan.index is not None or plan.only_merges:
                self.folder.path.mkdir(exist_ok=True)
            else:
                if options.resume:  # what lies here may belong to another run
                    plan = replace(self._to_resume(prepared, ranks.size, options), index=None)
                with self.folder.alone():
                    self._clear(plan, needed_bytes(prepared, ranks))
            self._lock.enter_context(self.folder.hold(options.force))
        except UsageError as error:
            raise refusal(self.path, f"on {socket.gethostname()}: {error.args[-1]}") from None

    def _clear(self, plan: Plan, size: int) -> None:
        """Check that the plan is still possible, and only then delete. Raises UsageError."""
        may_have_parts = plan.discards or plan.index is not None
        preflight.check_output(self.path, plan.replaces, size, may_have_parts, plan.other)
        if plan.index is None and not plan.only_merges:
            self.folder.prepare(plan.discards)
        elif plan.index is not None and plan.index != self.look().index:
            raise refusal(self.path, "another process has continued the run in the meantime")

    def inherit_lock(self) -> None:
        """Inside `locked`, on the first live rank: take the lock that a dead rank has held."""
        if not self._has_lock and self.folder.is_running() and self._lock_text() == self._holder:
            # A rank that is frozen or cut off keeps its lock, but never writes results.
            with contextlib.suppress(OSError):
                self.folder.lock.unlink()
        if not self._has_lock and not self.folder.is_running():
            with contextlib.suppress(UsageError):
                self._has_lock = bool(self._lock.enter_context(self.folder.hold()))

    def finish(
        self, ranks: Ranks, options: Options, plan: Plan, own: Part | None = None
    ) -> Path | None:
        """Merge the parts. Returns the results file on the first live rank. Raises RunFailed.

        - own: the part of this rank, if it is still in memory
        """
        keep, folder, results = options.limits.keep, self.folder, None
        if not plan.only_merges:
            self.disks.send_to_first(ranks, folder.part)
            if self._sends_journals:
                self.disks.send_to_first(ranks, folder.journal)
        with ranks.fail_together():
            if ranks.leads:
                results = merge.merge(
                    self.path, remove_parts=not keep, force=plan.replaces, note=note, known=own
                )
        # The results are written, so a file that cannot be deleted does no harm.
        with contextlib.suppress(OSError):
            if keep and ranks.rank == 0:
                for rank in self.disks.apart:  # these ranks will continue their own parts
                    folder.part(rank).unlink()
            elif not keep and self.disks.keeps_other(ranks.rank):
                folder.remove()
                for journal in folder.journals_there():
                    journal.unlink()
                folder.journals.rmdir()
        return results

    def remove_merged_parts(self, config: Config, verify: bool) -> None:
        """Remove the parts of a run that is done. Raises OSError.

        They are left if it is killed after merging them. Parts of another run, for example of a
        longer one that was killed, are kept.
        """
        found = self.look(verify)
        if found.running:
            return
        parts = found.parts and contents.with_all_parts(found, self.folder, config.identity()).parts
        if not self.folder.leftovers() or (
            parts is not None and parts.ended and not config.identity().difference(parts.identity)
        ):
            self.folder.remove()


def needed_bytes(prepared: Prepared, ranks: Ranks) -> int:
    """Estimate what the parts and the results file of a run take on the disk."""
    config, chosen = prepared.config, prepared.config.chosen
    return preflight.estimate_bytes(
        nodes=config.run.nodes,
        cycles=prepared.known_cycles or 1 + config.run.warmup_cycles,
        kinds=len(chosen.kinds),
        ranks=ranks.size,
        model_size=prepared.whole_size,
        view_width=chosen.topology.view_size,
        static=chosen.topology.static,
        views_every=config.results.views_every,
        save_models=config.results.save_models,
        classes=len(prepared.learner.tested) if prepared.learner else 0,
    )
