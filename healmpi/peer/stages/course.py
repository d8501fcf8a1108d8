"""One training of a script, on all ranks: a stage, and a further one whenever it trains more tensors.

The peer that sees such a change ends its stage, and tells the others at which step. They end it too,
and drop their steps until their own scripts make the change. So do restarts and newcomers. All then
meet in the next stage, whose counts go on from that step.
"""

from collections.abc import Callable, Sequence
from typing import Any

from healmpi.learning.privacy.options import NONE
from healmpi.peer.arguments import Arguments
from healmpi.peer.board import Board
from healmpi.peer.integrations.site import Site
from healmpi.peer.shared_state import NO_POSITION
from healmpi.peer.stages import generators as sources
from healmpi.peer.stages.end import End
from healmpi.peer.stages.stage import Stage
from healmpi.peer.stages.tensors import TrainedTensors
from healmpi.peer.training.model.vector.plain_names import listed
from healmpi.settings import UsageError


class Course:
    """All ranks of a site make the same calls. They raise UsageError.

    - open_stage: makes the stage for the arguments of a Peer
    - session: the present stage
    - tensors: those that it averages
    - position: `Peer.position`, as JSON
    - own_steps: those that this process has made
    - has_divided: whether it has left batches to peers that have the same
    - notes: what `keep_notes` was last given, also before a restart; at first None
    """

    def __init__(
        self, model: Any, open_stage: Callable[[Arguments], Stage | Site], given: Arguments
    ):
        self._model = model
        self._open_stage = open_stage
        self._given = given
        self._plan = 0, False
        self._team_end = 0
        self._has_ended = False
        self._first: Stage | None = None  # only the first rank has it
        self.position = NO_POSITION
        self.own_steps = 0
        self.has_divided = False
        self._open(given)
        self._was_founder: bool | None = None  # of the first stage, once that has ended
        self._has_own_generators = False
        self._store = self.session.store
        self.notes = self.session.on_first(_notes_of)

    def _open(self, given: Arguments) -> None:
        self.session = self._open_stage(given)
        self.session.on_first(self._note_first)
        self.tensors = TrainedTensors(self._model, self.session.local)
        saved = self.session.status.restart.position
        self.note_position(self.position if saved == NO_POSITION else saved)

    def _note_first(self, stage: Stage) -> None:
        self._first = stage

    @property
    def board(self) -> Board | None:
        """None on further ranks, and in a stage that had ended."""
        shared = getattr(self._first, "shared", None)
        return None if shared is None else shared.board

    @property
    def is_private(self) -> bool:
        return self.session.unit != NONE

    @property
    def is_writer(self) -> bool:
        """Whoever comes to an ended stage writes, since a crash may have kept the writer from it."""
        board = self.board
        return self._first is not None if board is None else board.is_writer

    def note_loss(self, loss: Any) -> None:
        """loss: of one step, as a number or a detached tensor. A private peer's has no noise."""
        if (board := self.board) and not self.is_private:
            board.note_loss(loss)

    def note_position(self, position: str) -> None:
        self.position = position
        self.session.note_position(position)

    def keep_notes(self, notes: Any) -> None:
        """Save a value for JSON at once, beside the checkpoint. No other peer sees it."""
        self.notes = notes
        if self._store is not None:
            self._store.keep_notes(notes)

    @property
    def is_over(self) -> bool:
        """Whether the training has ended earlier or elsewhere. The model then has its result."""
        return self.session.standing.is_over

    @property
    def change_at(self) -> int | None:
        """The step from which the team trains further tensors, while this script does not yet."""
        return self.session.standing.change_at

    @property
    def team_end(self) -> int:
        """The longest of the plans that peers have shared."""
        return max(self._team_end, self.session.standing.team_end)

    @property
    def trainers(self) -> int:
        """Once the peer is closed, how many peers have ended the training together."""
        return self.session.standing.trainers

    @property
    def summary(self) -> Any:
        """What `end` was given, if the training is over."""
        return self.session.on_first(_summary_of)

    @property
    def keeps_generators(self) -> bool:
        """Whether this is the one peer that has the random numbers of the script alone."""
        was_founder = self._was_founder
        return self.session.standing.is_founder if was_founder is None else was_founder

    def plan(self, end: int, is_shared: bool = False) -> None:
        """Say at which step the loop would end. A training that had fewer steps is opened again."""
        self._plan = end, is_shared
        self.session.on_first(lambda stage: stage.plan(end, is_shared))

    def step(self, samples: Any) -> None:
        step = self.session.global_step
        self.follow_model()
        if self.session.global_step > step and not self.is_over:
            return  # the next stage's model has replaced this step
        self.session.step(samples)
        self.own_steps += self.session.global_step > step
        if self.session.standing.must_turn and self.session.is_open:
            self.session.on_first(Stage.turn)
            self.session.note_position(self.position)

    def follow_model(self, step: int | None = None) -> None:
        """Go on in the next stage if the script trains further tensors.

        - step: the global step that the script has reached, if it is still catching up
        """
        if self.is_over or not self.session.is_open:
            return
        if not self._given.for_trainer:
            self._part_generators()
        while not self.is_over and (names := self.tensors.further()):
            if self.is_private:
                why = "a private peer averages only what was trained when it was made"
                raise UsageError(f"the loop has begun to train {listed(names)}, but {why}")
            self._go_on(self.session.global_step if step is None else step)

    def _part_generators(self) -> None:
        """All machines may have the same random numbers, which would give them the same batches."""
        if not (self.keeps_generators or self._has_own_generators):
            self._has_own_generators = True
            sources.reseed([self.session.status.seed], self.session.exchange)

    def _go_on(self, step: int) -> None:
        session = self.session
        self._was_founder = self.keeps_generators
        self._team_end = self.team_end
        session.on_first(lambda stage: stage.announce_change(step))
        session.close()
        fields, _ = session.on_first(lambda stage: stage.end([], None))
        end = End(*fields)
        number = session.standing.number + 1
        given = self._given._replace(stage=number, progress=end.progress, global_step=end.change_at)
        with self.tensors.all_thawed():
            self._open(given)
        self.plan(*self._plan)

    def end(self, summary: Any = None, generators: Sequence[Any] = ()) -> None:
        """Once the peer is closed, store the end, and give all machines the same random numbers.

        - summary: a small value for JSON, which goes with the result
        - generators: torch's of the script, beside the global ones
        """
        if self._has_ended:
            return
        self._has_ended = True
        session = self.session
        states = session.exchange(sources.states_of(generators)) if self.keeps_generators else []
        ended = session.on_first(lambda stage: stage.end(states, summary))
        if ended is not None:
            fields, training = ended
            if stored := End(*fields).generators:
                sources.restore(stored[session.in_site.rank % len(stored)], generators)
            else:
                sources.reseed([training, session.standing.number], session.exchange, generators)
        session.conclude()


def _notes_of(stage: Stage) -> Any:
    return stage.store.notes() if stage.store else None


def _summary_of(stage: Stage) -> Any:
    return stage.result.end.summary if stage.standing.is_over else None
