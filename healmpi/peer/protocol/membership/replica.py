"""One member's copy of its team's state: the model, the count of steps, and the training's history."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from healmpi.peer import options
from healmpi.peer.protocol.averaging.runner import Runner, RunnerContext, TeamPosition
from healmpi.peer.protocol.averaging.streamed import StreamedRunner, newcomer_for
from healmpi.peer.protocol.description import StageId, schema_hash_of
from healmpi.peer.protocol.environment import Environment
from healmpi.peer.protocol.membership.progress_table import AgedRow
from healmpi.peer.protocol.membership.progress_tracker import ProgressTracker
from healmpi.peer.protocol.messages import Header
from healmpi.peer.protocol.model_info import ModelInfo
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.peer.protocol.training_history import DORMANT, SAVED, UNKNOWN, Training
from healmpi.peer.round.fragment import Fragment
from healmpi.peer.round.newcomer import Newcomer
from healmpi.peer.shared_state import Update

INCARNATION_BITS = 40
"""Of the random number that tells a member's progress from all others', and from its earlier one."""


class Entry(NamedTuple):
    """A team that a member enters, with its state.

    - rows: of the progress table whose total is that of the snapshot
    - through: the member that has sent the last piece; None: this one founds the team
    - addresses: the members to greet first
    - age, cycle: those of the team (messages.py:Header)
    - pulled: the snapshot's fragments with their heads, if they come from the hubs
    """

    team: int
    snapshot: Snapshot
    rows: list[AgedRow]
    through: str | None
    addresses: list[str]
    age: int = 0
    cycle: int = 0
    pulled: Sequence[Fragment] = ()


class Replica:
    """The state that a member has, before its first team and in each one. Times are ticks.

    - start: the state with which it would found a team; None once it is in one
    - team: the id of that team, or 0
    - epoch: how many teams it has entered
    - runner: averages the model, and holds it; None until it is in a team
    - folder: the checkpoint from which it has its training, if any
    - is_founder: its team has begun from the model that its loop was given
    - updates: how many of the loop's updates have had steps that count
    """

    def __init__(
        self,
        model: ModelInfo,
        start: Snapshot | None,
        context: RunnerContext,
        environment: Environment,
    ):
        self.model = model
        self._context = context
        self._new_runner = _runner_class(context.plan)
        self._address = environment.transport.address
        self._shared = environment.shared
        self.schema_hash = schema_hash_of(model.schema.description)
        self.stage = StageId.of(model.schema.description)
        self.begins_later_stage = self.stage.number > 0 and not (start and start.folder)
        self.start = start
        self.team = 0
        self.epoch = 0
        self.entered_at = 0
        self._founded_at = 0
        self.runner: Runner | None = None
        total = start.progress if start else 0
        self.progress = ProgressTracker(
            self._address, self._shared, epoch=0, incarnation=0, total=total, rows=[], now=0
        )
        self.origin = start.origin if start else ""
        self.keeps_mean = start.keeps_mean if start else False
        self.training = start.training if start else Training()
        self.folder = start.folder if start else None
        self.is_founder = False
        self.updates = 0
        # By fragment: the last step that the loop has submitted, and its position then.
        self._positions = [(0, self._shared.position)] * len(model.layout.fragments)
        self._has_position = start is None or start.folder is None or start.position is not None
        self._branch = 0  # on which the loop makes its steps (training_history.py)

    def enter(self, entry: Entry, now: int) -> Runner:
        """Replace the state by that of a team. Returns the new runner."""
        snapshot = entry.snapshot
        self.is_founder = entry.through is None and snapshot.folder is None
        self._adopt(snapshot.training)
        self.origin = snapshot.origin
        self.keeps_mean = snapshot.keeps_mean
        self.start = None
        self.team = entry.team
        self._branch = entry.team
        self._founded_at = now - entry.age
        self.entered_at = now
        self.epoch += 1
        self._shared.carried = snapshot.carried
        incarnation = self._context.random_bits(INCARNATION_BITS)
        self.progress = ProgressTracker(
            self._address,
            self._shared,
            self.epoch,
            incarnation,
            snapshot.progress,
            entry.rows,
            now,
            snapshot.global_step,
        )
        position = TeamPosition(
            self.epoch,
            snapshot.fragments,
            snapshot.momentum,
            entry.cycle,
            snapshot.round,
            entry.pulled,
            snapshot.keeps_mean,
        )
        self.runner = self._new_runner(self._context, position, now)
        return self.runner

    def newcomer(self) -> Newcomer | None:
        """What pulls another team's model; None if the round has no hubs to pull from."""
        return newcomer_for(self._context, self.start) if self._context.plan.streamed else None

    def _adopt(self, training: Training) -> None:
        if training.id == UNKNOWN and self.training.source in (SAVED, DORMANT):
            training = training.merged_with(self.training.id, SAVED)
        if training.id != self.training.id:
            self.folder = None
        self.training = training

    def apply(self, update: Update, is_alone: bool, now: int) -> None:
        """Give an update of the loop to the runner, and count it, unless it is for an earlier team."""
        if self.runner is None or update.epoch != self.epoch:
            return
        self.runner.trained(update if self.runner.takes_bfloat16 else update.widened(), now)
        branch = self.team ^ (self._context.node + 1) if is_alone else self.team
        if update.steps and branch != self._branch:
            self.renew_history()
            self._branch = branch
        self.progress.submitted(update)
        if update.steps:
            self._positions[update.fragment] = update.step, update.position
        if update.steps and self.progress.has_learnt:
            self.updates += 1

    def renew_history(self) -> None:
        """Add the steps so far to the training's history."""
        if self.runner is not None:
            self.training = self.training.advanced(self._branch, self.progress.total)

    @property
    def plain_header(self) -> Header:
        """That of a member without a team."""
        trial, stage = self.stage
        return Header(self._address, self.schema_hash, trial=trial, stage=stage)

    def header(self, now: int, has_finished: bool) -> Header:
        if (runner := self.runner) is None:
            header = self.plain_header._replace(has_finished=has_finished)
            return self.with_start(header) if self.stage.number else header
        change_at = self._shared.change_at
        return Header(
            self._address,
            self.schema_hash,
            team=self.team,
            age=now - self._founded_at,
            round=runner.round,
            cycle=runner.cycle,
            work=runner.work(now),
            has_finished=has_finished,
            progress=self.progress.total,
            speed=self.progress.speed,
            training=self.training.id,
            source=self.training.source,
            trial=self.stage.trial,
            stage=self.stage.number,
            plan=self._shared.plan,
            changes_in=0 if change_at is None else change_at + 1,
        )

    def hear_stage(self, header: Header) -> None:
        """Take what a member of the team says about the end of the stage."""
        shared = self._shared
        if header.plan > shared.plan:
            shared.plan = header.plan
        if header.changes_in:
            shared.note_change(header.changes_in - 1)

    def with_start(self, header: Header) -> Header:
        """The header with the fields that a member without a team does not send in stage 0."""
        if self.start is None:
            return header
        return header._replace(
            progress=self.start.progress, training=self.training.id, source=self.training.source
        )

    def carried(self) -> bytes:
        """The team's carried state. The loop's model has another until it has loaded this team's."""
        taken = self._shared.taken
        is_loaded = bool(taken) and taken[0].epoch == self.epoch
        if is_loaded or not self._shared.carried:
            return self.model.carried()
        return self._shared.carried

    def version(self) -> tuple[int, ...] | None:
        """A value that changes with the state; None while there is nothing to save."""
        if (runner := self.runner) is None or not self.progress.total:
            return None
        return self.epoch, self.progress.total, self.updates, runner.round, runner.heard_at

    def snapshot(self, is_last: bool = False) -> Snapshot:
        """The present state. The last one also has the member's steps that are still under way."""
        runner = self.runner
        assert runner is not None
        self.renew_history()
        step, position = min(self._positions)
        return Snapshot(
            schema=self.model.schema,
            progress=self.progress.total,
            global_step=self.progress.global_step,
            round=runner.round,
            fragments=runner.last_values() if is_last else runner.model,
            momentum=[*runner.momentum],
            head_ids=tuple(runner.head_ids),
            carried=self.carried(),
            digests=self.model.frozen_digests(),
            configs=self.model.configs,
            origin=self.origin,
            keeps_mean=self.keeps_mean,
            training=self.training.merged_with(self.team, SAVED),
            position=position if step or self._has_position else None,
        )


def _runner_class(plan: options.Plan) -> Callable[[RunnerContext, TeamPosition, int], Runner]:
    if plan.streamed:
        return StreamedRunner
    # Only this runner needs the hub groups of healmpi/transport.
    from healmpi.peer.protocol.averaging.by_rule import RuleRunner

    return RuleRunner
