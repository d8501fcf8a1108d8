"""One stage in one process: a Session while its team trains, and its result once it has ended."""

import contextlib
import io
import logging
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from healmpi.learning.privacy.options import NONE, SAMPLE
from healmpi.peer.arguments import Arguments
from healmpi.peer.checkpoint.file_format import Damaged, LaterVersion, read_snapshot
from healmpi.peer.checkpoint.folder import read_latest_head
from healmpi.peer.checkpoint.resume import check_fit
from healmpi.peer.options import Plan
from healmpi.peer.protocol.description import StageId
from healmpi.peer.protocol.membership.other_stages import StagePassed
from healmpi.peer.protocol.training_history import DECLARED, SAVED, UNKNOWN, Training
from healmpi.peer.session import Session
from healmpi.peer.shared_state import Place
from healmpi.peer.shutdown import SHUTDOWN
from healmpi.peer.stages.end import End, Result
from healmpi.peer.stages.ended import EndedStage
from healmpi.peer.stages.interlude import serve_results
from healmpi.peer.stages.numbering import Numbering
from healmpi.peer.stages.store import Store
from healmpi.peer.training.initial_state import count_in, model_info_of, steps_in
from healmpi.peer.training.last_steps import ModelAccess
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.samples import needs_samples
from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")


class Standing(NamedTuple):
    """What all ranks know of their stage.

    - is_over, change_at, team_end, trainers: as in Course
    - is_founder: this peer has begun the stage's team with the model that it was given
    - must_turn: `turn` has something to do
    """

    number: int
    is_over: bool
    change_at: int | None
    team_end: int
    is_founder: bool
    must_turn: bool
    trainers: int = 1


class _Found(Exception):
    """The folders have the stage's result, so it needs no Session."""

    def __init__(self, result: Result):
        self.result = result


class Stage:
    """The next stage of a script. It also has all attributes of a Session. Raises UsageError.

    - own: describes the model
    - store: None without `checkpoint`
    - training: to which a team that this peer founds would belong
    - most_awaited: the most peers for which it waits before its first step; 0: any number
    """

    def __init__(
        self, model: BorrowedModel, plan: Plan, given: Arguments, access: ModelAccess | None = None
    ):
        self._model = model
        self._given = given
        self._is_site = access is not None
        self._new_session = lambda: Session(model, plan, given, self, access)
        self.unit = plan.config.privacy.unit
        self.local = plan.config.model.local
        self.needs_samples = needs_samples(plan.config)
        self.in_site = Place()
        trial = count_in("trial", given.trial, "a whole number")
        number = None if given.stage is None else count_in("stage", given.stage, "a whole number")
        self._numbering = Numbering(given, trial)
        self._count = self._numbering.begin(model.module, number)
        if given.resumed_stages and self._count.number == given.resumed_stages[0]:
            self._count = self._count._replace(number=given.resumed_stages[1])
        self.id = StageId(trial, self._count.number)
        is_new = not (self._numbering.has_had_team or _has_made_key(given))
        self.own = model_info_of(model, plan, self.id)._replace(is_new=is_new)
        self.store: Store | None = None
        self.training = self._inherited_training()
        self.most_awaited = self._count.trainers
        self._plan = 0
        self._trains_on = False
        self._makes_change = False
        self._has_closed = False
        self._has_told_of_end = False
        self._open()

    def __getattr__(self, name: str) -> Any:
        return getattr(vars(self).get("_part"), name)

    def _inherited_training(self) -> Training:
        launch = self._given.launch
        number = self._count.training
        if launch and not (self.id.number or self._given.progress or self._given.global_step):
            number = launch.training
        return Training() if number == UNKNOWN else Training(number, DECLARED if launch else SAVED)

    # With a team, or with a result.

    def _open(self) -> None:
        self._part: Session | EndedStage
        try:
            self._part = self._new_session()
        except _Found as found:
            self._take(found.result)
        except StagePassed as passed:
            self._take_sent(passed)
        if self.store and isinstance(self._part, Session):
            self.store.open_again()
        self._count = self._count._replace(has_ended=False, may_move_on=False)
        self._numbering.note(self._count)

    def locate(self, address: str, key: str) -> None:
        """The Session calls this once it knows what `{peer}` stands for, and its key's fingerprint."""
        given = self._given
        if given.checkpoint is None:
            return
        self.store = Store(given.checkpoint, self.id, address, given.are_ranks, key)
        if given.launch and not given.launch.resumes:
            _check_key(self.store)
        if given.launch:
            top = self.store.top()
            given.launch.claim(top.first, top.firsts_beside)
        result = None if self._trains_on else self.store.result(self.training.id)
        # Whoever starts a loop again by hand wants it to train on. DP-SGD cannot begin later.
        is_repeated = given.is_managed and self.unit != SAMPLE
        if result and (is_repeated or result.is_final or result.end.change_at is not None):
            check_fit(result.snapshot, self.own)
            if result.snapshot.folder != self.store.folder:
                self.store.keep(result)
            raise _Found(result)

    def settles_for(self, record: str, progress: int) -> bool:
        """Whether a member with so many steps takes a result that is not final. Any thread may ask."""
        with contextlib.suppress(ValueError):  # the sender is faulty
            end = End.from_json(record)
            trains_on = self._trains_on or self._plan > end.plan or self.unit == SAMPLE
            return self._given.is_managed and progress <= end.progress and not trains_on
        return False

    def _take(self, result: Result, reached: int | None = None) -> None:
        """reached: as in EndedStage; None unless the loop has just trained in this stage."""
        folder = self.store.folder if self.store and reached is None else None
        first = steps_in(self._given.global_step, "global_step") or 0
        self._part = EndedStage(
            self._model, result, self._given.optimizer, first, reached or 0, folder
        )
        if not self._is_site:
            SHUTDOWN.add(self._part)

    def _tell_of_end(self) -> None:
        """Not before the first step or the close, since the script's plan may open the stage again."""
        if isinstance(self._part, Session) or self._has_told_of_end:
            return
        self._has_told_of_end = True
        _, end, is_final = self._part.result
        if end.has_steps and end.change_at is None:
            text = (
                "stage %d has ended at step %d, so this peer takes its model and does not train%s"
            )
            cure = "" if is_final else ". To train on, raise its steps or epochs"
            LOG.info(text, self.id.number, end.global_step, cure)

    def _take_sent(self, passed: StagePassed, reached: int | None = None) -> None:
        try:
            end = End.from_json(passed.end)._replace(epsilon=passed.epsilon)
            snapshot = read_snapshot(io.BytesIO(passed.checkpoint))
        except (ValueError, Damaged, LaterVersion) as error:
            why = f"has a damaged result of stage {self.id.number} ({error})"
            raise UsageError(f"the peer at {passed.sender} {why}") from None
        check_fit(snapshot, self.own)
        result = Result(snapshot._replace(position=None), end, passed.is_final)
        self._take(result, reached)
        self._count = self._count._replace(trainers=1)  # the others are ahead, and do not wait
        if self.store:
            self.store.keep(result)

    @contextlib.contextmanager
    def _until_passed(self) -> Iterator[None]:
        """Inside, the team may turn out to have left this stage."""
        try:
            yield
        except StagePassed as passed:
            session = self._part
            assert isinstance(session, Session)
            session.give_up(passed)
            self._take_sent(passed, reached=0)

    @property
    def standing(self) -> Standing:
        part = self._part
        if isinstance(part, Session):
            shared = part.shared
            must_turn = part.is_open and shared.change_at is not None
            figures = shared.plan, part.is_founder, must_turn, shared.finishers
            return Standing(self.id.number, False, None, *figures)
        end = part.result.end
        must_turn = part.is_outrun and self._may_open_again(part.result)
        return Standing(
            self.id.number, end.change_at is None, end.change_at, end.plan, False, must_turn
        )

    @staticmethod
    def _may_open_again(result: Result) -> bool:
        return not result.is_final and result.end.change_at is None

    def _train_on(self) -> None:
        assert isinstance(self._part, EndedStage)
        LOG.info("the script has more steps now, so stage %d goes on", self.id.number)
        SHUTDOWN.remove(self._part)
        self._trains_on = True
        self._open()

    # For the Course. In a site, only the first rank has a Stage.

    def on_first(self, work: Callable[[Stage], Any]) -> Any:
        """This and the next two are as in Site."""
        return work(self)

    def exchange(self, value: Any) -> list[Any]:
        return [value]

    def conclude(self) -> None:
        pass

    def plan(self, end: int, is_shared: bool) -> None:
        self._plan = max(self._plan, end)
        part = self._part
        is_longer = isinstance(part, EndedStage) and part.is_open and end > part.result.end.plan
        if is_longer and self._may_open_again(self.result):
            self._train_on()
        if is_shared and isinstance(self._part, Session):
            self._part.shared.plan = max(self._part.shared.plan, end)

    def step(self, samples: Any) -> None:
        with self._until_passed():
            self._part.step(samples)
        self._tell_of_end()

    def turn(self) -> None:
        """Train on if the loop has outrun an ended stage. End a stage that another peer has ended."""
        session = self._part
        if isinstance(session, EndedStage):
            self._train_on()
            return
        reached = session.global_step
        with self._until_passed():
            session.close()
            self._take(self._keep_result(session), reached)

    def announce_change(self, step: int) -> None:
        """Call this before `close`, if the training goes on from a step with further tensors."""
        self._makes_change = True
        if isinstance(self._part, Session):
            self._part.announce_change(step)

    def close(self) -> None:
        if not self._part.is_open:
            return
        with self._until_passed():
            self._part.close()
        self._part.leave()
        self._tell_of_end()
        part = self._part
        step = part.shared.change_at if isinstance(part, Session) else part.result.end.change_at
        if (step is not None) != self._makes_change:
            who = "this peer's script" if step is None else f"from step {step} on, the team"
            raise UsageError(
                f"in stage {self.id.number}, {who} has begun to train further tensors, but "
                f"{'the team' if step is None else 'this peer'} has not. A peer may skip steps, "
                "so test `step >= N` and not `step == N`"
            )
        self._has_closed = True

    def leave(self) -> None:
        part = self._part
        if part.is_open and self._given.launch is not None:
            self._numbering.note(self._count._replace(may_move_on=len(part.status.members) <= 1))
        part.leave()

    def end(self, generators: list[list[str]], summary: Any) -> tuple[End, int] | None:
        """After `close`, store the end, and count the stage.

        Returns the record and the training's id; None if the stage stays open.
        """
        part = self._part
        count = self._count
        if not self._has_closed:
            return None
        if isinstance(part, EndedStage):
            result = part.result
        elif self._given.is_managed or self._makes_change or self._has_ended_for_all(part):
            result = self._keep_result(part, generators, summary)
            count = count._replace(trainers=part.shared.finishers)
        else:
            self._numbering.note(count._replace(may_move_on=part.shared.steps > 0))
            return None
        training = result.snapshot.training.id
        self._numbering.note(count._replace(training=training, has_ended=True))
        if self.store and not self._makes_change:
            serve_results(self._given, self.store, self.id, result)
        return result.end, training

    def _has_ended_for_all(self, session: Session) -> bool:
        """Otherwise the peer has only visited its team, and may do so again."""
        has_restarted = self.store is not None and session.status.progress > 0
        is_trainer = bool(session.shared.steps or self._plan or has_restarted)
        return is_trainer and not session.shared.leaves_early

    def _keep_result(
        self, session: Session, generators: list[list[str]] | None = None, summary: Any = None
    ) -> Result:
        shared = session.shared
        snapshot = session.last_snapshot()
        end = End(
            progress=snapshot.progress,
            global_step=session.global_step,
            plan=max(self._plan, shared.plan),
            change_at=shared.change_at,
            is_common=not shared.leaves_early,
            has_steps=session.global_step > 0,
            epsilon=None if self.unit == NONE else session.status.epsilon,
            generators=[] if shared.had_company else generators or [],
            summary=summary,
        )
        result = Result(snapshot, end, is_final=False)
        writer = session.writer
        # A signal's handler may have cut the loop short.
        if self.store and writer and not (writer.error or session.has_had_signal):
            self.store.keep(result, is_saved=writer.saved is not None)
        return result


def _has_made_key(given: Arguments) -> bool:
    """The launcher's first peer also calls the members that it remembers, whoever is there now."""
    launch = given.launch
    return launch is not None and launch.is_first and len(launch.place.get("join", ())) == 1


def _check_key(store: Store) -> None:
    """A script may name a folder of its own, which the launcher does not know."""
    head = read_latest_head(store.first, "checkpoint") if store.first.is_dir() else None
    if head and head.key and head.key != store.key:
        why = (
            "it has the training of a team with another key. To go on from it, give `healmpi "
            "launch` --resume; to begin anew, name another folder"
        )
        raise UsageError("checkpoint", str(store.first), why)
