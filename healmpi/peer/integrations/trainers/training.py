"""One training of a callback: its peer, its step in the team's plan, and its position."""

import logging
import math
import socket
from collections.abc import Mapping, Sequence
from typing import Any

from torch import nn

from healmpi.peer.checkpoint.migrations import in_first_training
from healmpi.peer.checkpoint.resume import LONGEST_POSITION
from healmpi.peer.integrations.trainers.output_folder import own_folder
from healmpi.peer.integrations.trainers.position import (
    NO_SEED,
    Epochs,
    Position,
    warn_of_lost_position,
)
from healmpi.peer.integrations.trainers.schedule import GLOBAL_STEP
from healmpi.peer.launch.settings import launched
from healmpi.peer.peer import SharingPeer, TrainerPeer
from healmpi.peer.training.division import Division
from healmpi.peer.training.model.optimizers.optimizers import unwrapped
from healmpi.peer.training.reseeding import (
    Reseeding,
    generator_states,
    generators_of,
    set_generator_states,
)
from healmpi.settings import plural

LOG = logging.getLogger("healmpi.peer")

LONGEST_STATES = LONGEST_POSITION - 2000
"""Those of a dozen generators. With more, a restart does not repeat the order of its epoch."""

OWN_PASSES = (
    "a site that counts its own epochs cannot leave any to others. Shuffle the loader, or leave "
    "`count` and `follow_team` at their defaults"
)


def counts_at(count: str, saved: Position, steps: int) -> dict[str, int]:
    """The arguments of Peer for a trainer's checkpoint with so many steps."""
    if count == GLOBAL_STEP:
        global_step = max(saved.global_step, steps)
        return {"progress": max(saved.progress, global_step), "global_step": global_step}
    progress = max(saved.progress, steps)
    return {"progress": progress, "global_step": saved.global_step or progress}


class Training:
    """Making it joins the team of the next stage. All ranks of a site make the same calls.

    - count: that of the callback
    - defaults, given: the arguments of Peer from the trainer and from the user. `end` removes from
      `given` those that hold for one training only
    - resumed: the position that the trainer has restored
    - name: of the site, for its folders
    """

    def __init__(
        self,
        model: nn.Module,
        count: str,
        defaults: Mapping[str, Any],
        given: dict[str, Any],
        resumed: Position | None,
    ):
        counts = "progress", "global_step"
        if any(name in given for name in counts):  # the two belong together
            defaults = {name: value for name, value in defaults.items() if name not in counts}
        self.arguments = {**defaults, **given}
        self._given = given
        self.model = model
        self.follows_fastest = count == GLOBAL_STEP
        self.position = resumed or Position()
        self._reseeding = Reseeding()
        self._shared_plan = 0
        self._stretched_step = 0
        self.peer = TrainerPeer(model, **self.arguments)
        self.course = self.peer.course
        self._in_site = self.course.session.in_site
        launch = launched()
        self.name = launch.name if launch else self._site

    def may_go_on(self, model: nn.Module, optimizer: Any) -> bool:
        """Whether the open peer fits a training that begins again after an exception."""
        earlier = self.arguments.get("optimizer")
        if model is not self.model or earlier is None or not self.course.session.is_open:
            return False
        return unwrapped(earlier)[-1] in unwrapped(optimizer)

    def release(self) -> None:
        """Give the script's loaders and samplers their own seeds back."""
        self._reseeding.undo()

    def end(self, loaders: Sequence[Any], summary: Any = None) -> None:
        self.release()
        self.course.end(summary, generators_of(loaders))
        for name in "progress", "global_step", "stage":
            self._given.pop(name, None)

    def share_model(self, rank: int) -> bool:
        """After `end`, give all sites one model, in a stage without steps. Says if it is this one's.

        - rank: the highest wins
        """
        if self._in_site.rank == 0:
            LOG.info("the next stage has no steps: it gives all sites one model")
        skipped = "optimizer", "log", "stage", "resumed_stages"
        arguments = {name: one for name, one in self.arguments.items() if name not in skipped}
        arguments |= {"progress": rank, "global_step": 0, "min_peers": self.course.trainers}
        with self.course.tensors.all_thawed():
            peer = SharingPeer(self.model, **arguments)
            peer.close()
            is_own = peer.course.keeps_generators
            peer.course.end()
        return is_own

    @property
    def _site(self) -> str:
        name, *_ = self.exchange(str(self.arguments.get("listen") or socket.gethostname()))
        return name

    def exchange(self, value: Any) -> list[Any]:
        """The value of each rank."""
        return self.course.session.exchange(value)

    # Files and figures.

    def own_folder(self, folder: str) -> str:
        """Where this site writes what its script wants in a folder."""
        own = folder
        if self._in_site.rank == 0:
            own = own_folder(folder, self.name, is_restart=self.peer.global_step > 0)
            if own != folder:
                LOG.info("another site writes in %s, so this one writes in %s", folder, own)
        own, *_ = self.exchange(own)
        return own

    @property
    def has_had_company(self) -> bool:
        """Whether other sites may run this script now. A restart after the end cannot know."""
        board = self.course.board
        return board is None or self.course.trainers > 1 or len(board.contributions) != 1

    def team_figures(self) -> dict[str, float]:
        """For the trainer's loggers. Only the first rank has any, and only in company."""
        if self.course.board is None or self.course.session.place.size == 1:
            return {}
        status = self.peer.status()
        members = status["members"]
        intervals = [member["interval_steps"] for member in members if member["interval_steps"]]
        figures = {
            "team_loss": status["loss"],
            "team_peers": self.course.session.place.size,
            "team_steps": status["progress"],
            "team_steps_between_averages": max(intervals, default=None),
        }
        return {name: value for name, value in figures.items() if value is not None}

    # The plan.

    def plan(self, end: float, is_shared: bool) -> None:
        """Say at which step the trainer would end. Call this first.

        - is_shared: epochs set that step. The team then makes the longest plan of its sites
        """
        self.course.plan(int(end) if math.isfinite(end) else 0, is_shared)
        self._shared_plan = int(end) if is_shared else 0
        self._stretched_step = 0

    @property
    def team_end(self) -> int:
        """A site that restarts may be the first, so its position keeps what it has heard."""
        if not self._shared_plan:
            return 0
        saved = self.position.team_end if self.position.plan == self._shared_plan else 0
        return max(self.course.team_end, saved, self._shared_plan)

    @property
    def is_stretched(self) -> bool:
        """Whether the site makes more steps than it counts, since another has a longer plan."""
        return self.team_end > self._shared_plan

    @property
    def team_step(self) -> int:
        """How far the team is, as a step of this site's plan."""
        steps = self.peer.global_step if self.follows_fastest else self.peer.progress
        if not self._shared_plan:
            return steps
        stretched = steps * self._shared_plan // self.team_end
        self._stretched_step = max(self._stretched_step, stretched)  # the team's end can grow
        return self._stretched_step

    def follow_model(self, step: int) -> None:
        """Call this before each forward pass. step: how many the trainer's callbacks have seen."""
        if self._shared_plan:
            step = math.ceil(step * self.team_end / self._shared_plan)
        self.course.follow_model(min(step, self.peer.global_step) if self.follows_fastest else None)

    # The position.

    def restore(self, epochs: Epochs) -> None:
        """Go on from the position in `checkpoint`, unless the trainer's is further."""
        own = self.position
        saved = Position.parse(in_first_training(self.peer.position, epochs.limit))
        if saved is None:
            if not own.steps and not self.course.is_over:
                self._begin_without_position(epochs)
        elif saved.reach >= own.reach:
            self.position = saved._replace(site=self._site)
        reached = self.position
        if epochs.limit is not None and (reached.epoch, reached.batches) > (epochs.limit, 0):
            last_step = min(reached.steps, epochs.limit * epochs.steps)
            self.position = reached.at(int(last_step), epochs.limit)
        self._stretched_step = 0  # the position may know of a later end

    def _begin_without_position(self, epochs: Epochs) -> None:
        restart = self.course.session.status.restart
        given, *_ = self.exchange(int(self.arguments.get("progress") or 0))
        steps = max(restart.steps_without_position, given)
        if steps > 0 and epochs.limit is not None and math.isfinite(epochs.batches):
            self.position = self.position.after(steps, epochs)
            effect = f"it goes on as if it had made all {steps} steps itself"
            warn_of_lost_position("its checkpoint has none", effect)
        elif not epochs.is_shuffled or epochs.limit is not None:
            self._warn_of_beginning("it has no `checkpoint` of its own with a position")

    def begin_again(self, epochs: Epochs, cause: str) -> None:
        """In place of `restore`, for a trainer that makes all its steps again: say what that means."""
        if self.course.is_over:
            return
        restart = self.course.session.status.restart
        has_restarted = self.peer.position or restart.steps_without_position
        if has_restarted and self.team_step > 0 and not self.position.steps:
            LOG.warning(
                "this site goes on from a model with %d steps, but begins its schedule and its "
                "data again, since %s",
                self.team_step,
                cause,
            )
        elif not epochs.is_shuffled:
            self._warn_of_beginning(cause)

    def _warn_of_beginning(self, cause: str) -> None:
        if self.team_step > 0 and not self.position.steps and self._may_have_returned():
            LOG.warning(
                "the team has made %d steps, but this site reads its data from the beginning, "
                "since %s. If it has trained before, it repeats those samples",
                self.team_step,
                cause,
            )

    def _may_have_returned(self) -> bool:
        """Whether the team has steps of a peer that has left. Only the first rank knows that."""
        if self._in_site.rank > 0:
            return False
        members = self.peer.status()["members"]
        progress = max((member["progress"] for member in members), default=0)
        return progress > sum(member["steps"] for member in members)

    def begin_epoch(
        self, epoch: int, epochs: Epochs, loaders: Sequence[Any], sizes: str, states: str = ""
    ) -> int:
        """Seed an epoch, and return how many of its batches the site has had before a restart.

        The founder of a team seeds nothing. It notes the generators' states, to repeat its order.

        - sizes: of its batches, in words
        - states: the `generator_states` from which the script draws this order, if it is the founder
        """
        ranks = self._in_site.size
        batching, *_ = self.exchange(
            f"{epochs.batches} batches of {sizes} on {plural(ranks, 'rank')}"
        )
        site = self._site
        before = self.position
        is_founder = self.course.keeps_generators
        batches = 0
        if before.epoch == epoch:
            batches = _batches_to_skip(before, epochs, batching, site, is_founder)
        seed = self.peer.seed
        has_order = batches > 0 and before.seed != NO_SEED
        if has_order and not before.generators:
            seed, states = before.seed, ""
        elif has_order and not (is_founder and states):
            states = before.generators
            self.release()
            set_generator_states(loaders, states)
        else:
            states = (states or generator_states(loaders)) if is_founder else ""
        if not states:
            self._reseeding.reseed(loaders, (seed, epoch), self.exchange, ranks)
        elif len(states) > LONGEST_STATES:
            seed, states = NO_SEED, ""
        self.position = before._replace(
            epoch=epoch, batches=batches, seed=seed, generators=states, batching=batching, site=site
        )
        return batches

    def division_of(self, loaders: Sequence[Any], epochs: Epochs) -> Division:
        has_own_passes = math.isfinite(epochs.batches) and not self.follows_fastest
        obstacle = OWN_PASSES if has_own_passes else ""
        return Division(self.course, loaders, epochs.accumulation, obstacle)

    def step(
        self, samples: int | None, steps: int, batches: int, marks: str, ends_epoch: bool
    ) -> None:
        """Make the peer's step. steps, batches, marks: as in the Position after it."""
        position = self.position._replace(
            steps=steps,
            batches=batches,
            marks=marks,
            plan=self._shared_plan,
            team_end=self.team_end,
        )
        if ends_epoch:
            position = position.at(steps, position.epoch + 1)
        self.peer.position = position._asdict()
        self.peer.step(samples)
        self.position = position._replace(
            progress=self.peer.progress, global_step=self.peer.global_step
        )


def _batches_to_skip(
    position: Position, epochs: Epochs, batching: str, site: str, is_founder: bool
) -> int:
    if not position.batches:
        return 0
    if position.batching not in ("", batching):
        cause = f"an epoch had {position.batching}, and now has {batching}"
        warn_of_lost_position(cause, "it begins this epoch again")
        return 0
    if is_founder:
        return position.batches
    if epochs.is_shuffled and epochs.limit is None:
        # Several sites may resume from one checkpoint of a trainer, and must not share its order.
        return position.batches if position.seed != NO_SEED and position.site == site else 0
    if epochs.is_shuffled and position.seed == NO_SEED:
        effect = "the rest of this epoch repeats some samples, and leaves out others"
        warn_of_lost_position("its order was not saved", effect)
    return position.batches
