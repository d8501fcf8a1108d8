"""The training loop's side of averaging: it submits updates, and loads the team's averages.

The model is one vector, cut into fragments as in Streaming DiLoCo. When the background thread
requests a fragment, the loop submits its values and trains on. When that thread offers the team's
values, the loop continues from them, plus the steps that it has not submitted yet. The loop waits
only to join, to end, and after a request that says so or leaves it to wait_budget.py. loop_fragment.py
has the states of a fragment, and peer/shared_state.py what the two threads exchange.
"""

import contextlib
import logging
import math
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.algorithms.codecs.changes import BFLOAT16, norm_of_bfloat16, widened
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.shared_state import Offer, Rate, SharedState, SyncRequest, Update
from healmpi.peer.training.damping import Damping
from healmpi.peer.training.loop_fragment import Event, LoopFragment
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.team_statistics import TeamStatistics
from healmpi.peer.training.team_step import TeamStep
from healmpi.peer.training.update_guard import UpdateGuard
from healmpi.peer.training.wait_budget import WaitBudget
from healmpi.transport.clock import TICKS_IN_S

LOG = logging.getLogger("healmpi.peer")

SYNC_REQUEST_POLL_S = 0.001

OFFER_TIMEOUT_S = 600.0
"""Longest wait of a step for the next fragment of its average. Another peer may be validating."""

CANCEL_POLL_S = 0.05
"""How often a step that waits looks for a reason to stop. An offer wakes it at once."""

FIRST_CAPTURED_STEPS = 2
"""These steps show which frozen parameters the loop changes, before or after it calls its peer.
A newcomer that differs in those must not be refused, even if no round has begun."""

WARMUP_AFTER_STEPS = 100
"""A loop that joins a team with at least so many steps gets a warm-up (model/steps/warmup.py)."""

NS_IN_S = 10**9


class _ShortWait(NamedTuple):
    """A wait that the budget pays for, and the time of a step."""

    begun_ns: int
    deadline_ns: int
    step_ns: int


class Loop:
    """Keeps the user's model in sync with the team. Raises the background thread's failure.

    - wake: makes the background thread look at the shared state
    - guard: adds the noise of a private peer, which has only one fragment
    - clock_ns: measures how long averaging holds up the loop
    - global_step: as in `Peer`
    - epoch: that of the team whose model it has, as in peer/shared_state.py
    - loads: how often values have been loaded into the model
    - is_interrupted: an exception has come while the model was being loaded or submitted
    - is_hurried: the last fragments wait for no sync request. Any thread may set it
    """

    def __init__(
        self,
        model: BorrowedModel,
        layout: Layout,
        shared: SharedState,
        wake: Callable[[], None],
        guard: UpdateGuard | None,
        clock_ns: Callable[[], int] = time.monotonic_ns,
    ):
        self._model = model
        self._layout = layout
        self._shared = shared
        self._wake = wake
        self._guard = guard
        self._clock_ns = clock_ns
        self._statistics = TeamStatistics(model, shared)
        self._team_step = TeamStep(model.adjuster, layout, shared)
        self._damping = Damping(layout, model.read)
        self._budget = WaitBudget()
        self._short_wait: _ShortWait | None = None
        self.global_step = 0
        self.loads = 0
        self.is_interrupted = False
        self.is_hurried = False
        self.epoch = 0
        self._serial = 0
        self._cost_ns = 0
        self._has_diverged = False
        self._is_ending = False
        self._is_batching = False
        self._batch: list[Update] = []
        self._last_taken = 0
        self._other_steps = 0
        self._has_taken_training = False  # in place of the weights that the user has given
        self._has_told_of_load = False
        self._position = shared.position  # after the last step
        self._fragments: list[LoopFragment] = []  # empty until it is in a team

    @property
    def is_in_team(self) -> bool:
        return bool(self.epoch)

    @property
    def is_waiting(self) -> bool:
        """Whether averages must be loaded before the next step."""
        return any(fragment.is_awaited for fragment in self._fragments)

    @property
    def progress(self) -> int:
        """The steps of the team whose model the loop has.

        The background thread may be in another team already.
        """
        others = self._shared.progress
        if others.epoch == self.epoch:
            self._other_steps = others.steps
        return self._other_steps + self._shared.steps

    @property
    def unsent_steps(self) -> int:
        """The number of steps that have not been submitted in all fragments."""
        return self._shared.steps - min(fragment.submitted_step for fragment in self._fragments)

    def join(self, timeout_s: float) -> bool:
        """Wait for a team's model, as long as pieces of it arrive. Returns whether it has come."""
        shared = self._shared
        pieces = -1
        while pieces < shared.pieces and not shared.has_joined.is_set():
            pieces = shared.pieces
            shared.has_joined.wait(timeout_s)
        self._raise_failure()
        self._offers()
        self._catch_up()
        return self.is_in_team

    def step(self, samples: int, note_step: Callable[[], bool] = bool) -> None:
        """Count a step of the optimizer, load what is offered, and submit what is requested.

        It does not block. If `is_waiting` afterwards, call `await_averages` or `load_awaited`.

        - note_step: called when the model has the result of the step, and no new average yet.
          It returns whether the step has begun from weights that the loop has loaded
        """
        shared = self._shared
        self._raise_failure()
        self._model.after_step()
        if note_step():
            self._refuse_loaded()
        self._statistics.after_step()
        if self._guard:
            self._guard.step(self._fragments[0].float_base)
        else:
            self._team_step.after_step()
        # A later request could be for the step after this one, or newer than the offers.
        sync_request = shared.sync_request
        shared.samples += samples
        shared.steps += 1
        shared.rate = Rate(self.global_step, self._model.adjuster.rate)
        self._count_step()
        self._budget.count_step()
        self._position = shared.position
        if shared.steps <= FIRST_CAPTURED_STEPS:
            self._model.captured.renew(self._model)
        if shared.awaits_step:
            self._wake()
        offers = self._offers()
        if sync_request and (
            not self._is_current(sync_request) or shared.steps < sync_request.step
        ):
            sync_request = None
        if not (offers or sync_request):
            return
        waits = sync_request is not None and sync_request.waits
        step_time = sync_request.step_time if sync_request and self._budget.longest_wait else 0
        is_awaited = waits or bool(step_time)
        if not is_awaited and self._model.wants_pause():  # it would put waiting peers out of step
            return
        due = sync_request.fragments if sync_request else ()
        not_due = [index for index in offers if index not in due]
        shared.is_waiting = is_awaited  # before the thread can have an answer
        with self._syncing():
            self._follow_reset()
            for index in not_due[: shared.portion]:
                self._take(index, offers[index])
                self._last_taken = index
            for index in due:
                self._submit(index, offers.get(index), is_awaited=is_awaited)
            if len(self._layout.fragments) - 1 in due:
                self._model.captured.renew_if_due(self._model)
        if is_awaited:
            for index in due:
                self._fragments[index].advance(Event.WAIT_BEGAN)
        if step_time:
            self._begin_short_wait(step_time * NS_IN_S // TICKS_IN_S)

    def _begin_short_wait(self, step_ns: int) -> None:
        now_ns = self._clock_ns()
        deadline_ns = now_ns + round(self._budget.longest_wait * step_ns)
        self._short_wait = _ShortWait(now_ns, deadline_ns, step_ns)

    @property
    def wait_left_s(self) -> float:
        """Until a short wait ends without its averages; infinite for any other."""
        if self._short_wait is None:
            return math.inf
        return max(0, self._short_wait.deadline_ns - self._clock_ns()) / NS_IN_S

    def _end_wait(self) -> None:
        """Later steps load what is missing."""
        self._shared.is_waiting = False
        for fragment in self._fragments:
            fragment.advance(Event.WAIT_ENDED)
        if wait := self._short_wait:
            is_late = not self.wait_left_s
            self._short_wait = None
            waited_ns = self._clock_ns() - wait.begun_ns
            self._budget.spend(math.inf if is_late else waited_ns / wait.step_ns)

    def _refuse_loaded(self) -> None:
        """Drop weights that the loop has loaded, if they would undo the steps of others."""
        if self._shared.steps:
            if self._shared.place.size == 1:
                return
            is_refused = self.progress > self._shared.steps
        else:
            is_refused = self._has_taken_training
        effect = "They count as one step, so the team gets only this peer's share of them"
        if is_refused:
            effect = "They would replace the team's training, so this peer has dropped them"
            with self._syncing():
                self._reset(0)
        if not self._has_told_of_load:
            self._has_told_of_load = True
            LOG.warning(
                "other weights were loaded into the model after Peer(...). %s. Load a checkpoint "
                "before Peer(...), and pass its steps as global_step=",
                effect,
            )

    def _count_step(self) -> None:
        self.global_step += 1
        self._catch_up()

    def _catch_up(self) -> None:
        """Skip the steps by which the fastest peer is ahead."""
        team = self._shared.progress
        if team.epoch == self.epoch:
            change_at = self._shared.change_at  # the script may make its change in the step before
            goal = team.global_step if change_at is None else min(team.global_step, change_at - 1)
            self.global_step = max(self.global_step, goal)

    def load_awaited(self) -> None:
        """Load the awaited averages that have come, or a new team's model. It does not block."""
        self._raise_failure()
        with self._syncing():
            for index, offer in self._offers().items():
                if self._model.needs_pause():  # the next step loads it
                    self._fragments[index].advance(Event.WAIT_ENDED)
                elif self._fragments[index].is_awaited:
                    self._follow_reset()
                    self._take(index, offer)
        if not (self.is_waiting and self.wait_left_s):
            self._end_wait()

    def await_averages(self, is_cancelled: Callable[[], bool]) -> None:
        """Block while `is_waiting`. If the wait is cut short, later steps load what is missing."""
        try:
            while self.is_waiting and self._await_fragment(is_cancelled):
                pass
        finally:
            self._end_wait()

    def _count_awaited(self) -> int:
        return sum(fragment.is_awaited for fragment in self._fragments)

    def _await_fragment(self, is_cancelled: Callable[[], bool]) -> bool:
        """Block until at least one awaited fragment is loaded. Returns False if it gives up."""
        has_offered = self._shared.has_offered
        missing = self._count_awaited()
        deadline = time.monotonic() + OFFER_TIMEOUT_S
        while True:
            has_offered.clear()  # before the offers are read, so that none is missed
            self.load_awaited()
            if self._count_awaited() < missing:
                return True
            if is_cancelled():
                return False
            if time.monotonic() >= deadline:
                LOG.warning(
                    "peer.step() has waited %.0f s for its average, and goes on without it; "
                    "check the links, and whether all peers still make steps",
                    OFFER_TIMEOUT_S,
                )
                return False
            has_offered.wait(min(CANCEL_POLL_S, self.wait_left_s))

    @contextlib.contextmanager
    def _syncing(self) -> Iterator[None]:
        """Count the time inside. After an exception, `is_interrupted` stays set.

        Updates are handed over at the end, so that their fragments share messages.
        """
        self._model.await_devices()  # that is no cost of averaging
        begun_ns = self._clock_ns()
        self.is_interrupted = True
        self._is_batching = True
        try:
            yield
        finally:
            self._is_batching = False
            self._hand_over()
        self.is_interrupted = False
        self._cost_ns += self._clock_ns() - begun_ns

    def flush(self) -> None:
        """Submit all fragments without waiting for a sync request."""
        self._model.captured.renew(self._model)
        self.is_interrupted = True
        for index in range(len(self._layout.fragments)):
            self._submit(index, self._new_offers().get(index))
        self.is_interrupted = False

    def submit_copy(self, vector: np.ndarray) -> bool:
        """Submit a copy of the model's values, and leave the model alone.

        Returns False, and submits nothing, if they are not finite.
        """
        if self._guard:
            base = self._fragments[0].float_base
            vector = self._guard.release_copy(base, vector, self.unsent_steps)
        with np.errstate(over="ignore", invalid="ignore"):
            if not is_finite(vector):
                return False
        self._model.captured.renew(self._model)
        for index, (start, stop) in enumerate(self._layout.fragments):
            self._put_unloaded(index, vector[start:stop], self._shared.steps, linger=None)
        return True

    def capture_skipped(self) -> None:
        """Capture the carried state, if the last round has gone without that."""
        if self._model.captured.is_behind:
            self._model.captured.renew(self._model)

    def end_without_model(self, linger_s: float) -> None:
        """End the loop like `submit_last`, but only with the steps submitted so far."""
        self._raise_failure()
        self._is_ending = True
        last = len(self._layout.fragments) - 1
        for index, fragment in enumerate(self._fragments):
            linger = round(linger_s * TICKS_IN_S) if index == last else None
            self._put_unloaded(index, fragment.float_base, fragment.submitted_step, linger)

    def submit_last(self, linger_s: float, patience_s: float = 0) -> None:
        """Submit all fragments for the last time.

        - linger_s: how long the background thread shall wait for other peers to finish
        - patience_s: longest wait for a fragment's sync request. After that the rest follow at once
        """
        self._raise_failure()
        self.is_interrupted = True
        self._is_ending = True
        last = len(self._layout.fragments) - 1
        for index in range(last + 1):
            if index and not self._await_sync_request(patience_s):
                patience_s = 0
            linger = round(linger_s * TICKS_IN_S) if index == last else None
            # Only the first may enter another team, since the earlier fragments would lack a base.
            offers = self._new_offers() if index else self._offers()
            self._submit(index, offers.get(index), linger=linger)
            if not self._guard:
                self._fragments[index].base = None  # or the last round would need a further model

    def _is_current(self, sync_request: SyncRequest | None) -> bool:
        """Whether the background thread had seen the last update when it made this request."""
        return (
            sync_request is not None
            and sync_request.epoch == self.epoch
            and sync_request.serial == self._serial
        )

    def _await_sync_request(self, patience_s: float) -> bool:
        deadline = time.monotonic() + patience_s
        while not self._is_current(self._shared.sync_request):
            if time.monotonic() >= deadline or self._shared.failure is not None or self.is_hurried:
                return False
            time.sleep(SYNC_REQUEST_POLL_S)
        return True

    def await_end(self) -> str:
        """Wait for the team's last model. Returns what that lacks, or ''."""
        self._shared.has_ended.wait()  # the thread has a deadline for that, and sets it if it fails
        self._raise_failure()
        self._catch_up()
        return self._shared.final_warning or ""

    def take_last(self) -> str:
        """Wait for the team's last model, and load it. Returns what it lacks, or ''."""
        missing = self.await_end()
        for index, offer in self._offers().items():
            self._fragments[index].advance(Event.TAKEN, offer)
            self._fragments[index].base = offer.model
            self._load(index, offer.model, exactly=True)
        if self._shared.settled:
            with self._changing(), contextlib.suppress(ValueError):  # the sender is faulty
                self._model.load_carried(self._shared.settled)
        return missing

    def release(self) -> np.ndarray:
        """The model's values as other peers may see them: with noise, if the peer is private."""
        if self._guard:
            return self._guard.release(self._fragments[0].float_base, self.unsent_steps)
        return self._model.read()

    def _raise_failure(self) -> None:
        if self._shared.failure is not None:
            raise self._shared.failure

    def _changing(self) -> contextlib.AbstractContextManager[None]:
        return self._guard.changing() if self._guard else contextlib.nullcontext()

    def _follow_precision(self, index: int) -> None:
        """The loop may have converted its model."""
        fragment = self._fragments[index]
        is_bfloat16 = not self._guard and self._model.is_bfloat16(self._layout.fragments[index])
        if not is_bfloat16:
            fragment.base = fragment.float_base
        fragment.is_bfloat16 = is_bfloat16

    def _load(self, index: int, values: np.ndarray, exactly: bool = False) -> np.ndarray:
        start, _ = self._layout.fragments[index]
        self.loads += 1
        with self._changing():
            return self._model.load(values, exactly, start)

    # From the team.

    def _offers(self) -> dict[int, Offer]:
        """Enter a new team if there is one, and return `_new_offers`."""
        offers = [*self._shared.offers]
        if offers and offers[0].epoch != self.epoch:
            self._enter(offers)
        return self._new_offers()

    def _new_offers(self) -> dict[int, Offer]:
        """The unseen offers of the loop's team by fragment, in round-robin order."""
        offers = [*self._shared.offers]
        if not offers or offers[0].epoch != self.epoch:
            return {}
        first = self._last_taken + 1
        order = [*range(first, len(offers)), *range(min(first, len(offers)))]
        wanted = [index for index in order if self._fragments[index].wants(offers[index])]
        return {index: offers[index] for index in wanted}

    def _has_trained_unseen(self) -> bool:
        """Whether the loop has changed the model in its team, and has submitted nothing there."""
        if not self.epoch or self._serial or not self.unsent_steps:
            return False
        own = self._model.read(self._layout.fragments[0])
        return not np.array_equal(own, self._fragments[0].float_base)

    def _enter(self, offers: list[Offer]) -> None:
        if self._has_trained_unseen():
            lost = "step is" if self.unsent_steps == 1 else f"{self.unsent_steps} steps are"
            LOG.warning("the last %s lost: another team has won before the hand-over", lost)
        self._fragments = [LoopFragment(offer.model, offer, self._shared.steps) for offer in offers]
        self.epoch = offers[0].epoch
        self.global_step = self._shared.progress.global_step
        self._serial = 0
        self._statistics = TeamStatistics(self._model, self._shared)
        self._damping = Damping(self._layout, self._model.read)
        if not self._shared.steps and self.progress:
            given = self._model.read(self._layout.fragments[0])
            self._has_taken_training |= not np.array_equal(given, offers[0].model)
        for index, offer in enumerate(offers):
            self._fragments[index].base = self._load(index, offer.model, exactly=True)
        with self._changing(), contextlib.suppress(ValueError):  # the sender is faulty
            self._model.load_carried(self._shared.carried)
        self._model.captured.renew(self._model)
        self._shared.taken = [*offers]  # from now on the background thread serves that capture
        if not self._shared.steps and self.progress >= WARMUP_AFTER_STEPS:
            self._team_step.ease_in()

    def _follow_reset(self) -> None:
        """Drop the unsent steps if earlier ones were left out, since they build on those."""
        reset = self._shared.reset
        if reset is None:
            return
        self._shared.reset = None
        if reset.epoch == self.epoch:
            self._statistics = TeamStatistics(self._model, self._shared)
            for index, fragment in enumerate(self._fragments):
                fragment.base = self._load(index, reset.fragments[index], exactly=True)
                fragment.start = None
                fragment.advance(Event.RESET)

    def _take(self, index: int, offer: Offer) -> np.ndarray | None:
        """Load an offer plus the unsent steps.

        Returns the fragment's new parameters with its former buffers; None if `read` gives those.
        """
        fragment = self._fragments[index]
        fragment.advance(Event.TAKEN, offer)
        self._shared.taken[index] = offer
        start, stop = self._layout.fragments[index]
        self._follow_precision(index)
        target = self._damping.target(index, fragment, offer.model, self._shared.steps)
        self._look_ahead(index, offer.model)
        if not self._guard and self._model.rebase(fragment.stored_base, target, start):
            self.loads += 1
            fragment.base = target
            return None
        trained = self._layout.trained_in(index)
        own = self._model.read((start, stop))
        wanted = own - fragment.stored_base
        wanted[:trained] += target[:trained]
        wanted[trained:] = target[trained:]
        stored = self._load(index, wanted)
        self._statistics.note_average(start, own, stored)
        fragment.base = target
        if stored is not wanted and not self._guard:  # rounding is no progress
            fragment.base = target + (stored - wanted)
        return stored if trained == len(own) else np.concatenate((stored[:trained], own[trained:]))

    def _look_ahead(self, index: int, head: np.ndarray) -> None:
        """Nesterov's momentum: the load shall add a part of the team's move, as a step of the loop."""
        fragment = self._fragments[index]
        start = fragment.start
        fragment.start = None
        if start is not None and not self._is_ending:
            move = head - (widened(start) if start.dtype == BFLOAT16 else start)
            move[self._layout.trained_in(index) :] = 0
            fragment.base = fragment.float_base - self._team_step.momentum * move

    # To the team.

    def _submit(
        self, index: int, offer: Offer | None, linger: int | None = None, is_awaited: bool = False
    ) -> None:
        """Submit a fragment, after loading `offer`."""
        values = None if offer is None else self._take(index, offer)
        self._follow_precision(index)
        fragment = self._fragments[index]
        if fragment.is_bfloat16 and self._submit_bfloat16(index, linger, is_awaited):
            return
        if self._guard:
            values = self.release()
        elif values is None:
            values = self._model.read(self._layout.fragments[index])
        base = fragment.float_base
        norm = math.sqrt(np.vdot(values, values))
        if self._diverges(values, base, norm):
            values = self._reset(index)
            norm = math.inf
        start, _ = self._layout.fragments[index]
        self._statistics.note_submission(start, values)
        self._put(index, values, base, self._shared.steps, linger, is_awaited, norm)
        fragment.base = values

    def _submit_bfloat16(self, index: int, linger: int | None, is_awaited: bool) -> bool:
        """Submit a plain copy in bfloat16. Returns False if they are not finite."""
        bits = self._model.read(self._layout.fragments[index], as_bfloat16=True)
        norm = norm_of_bfloat16(bits)
        if not math.isfinite(norm):
            return False
        self._has_diverged = False
        fragment = self._fragments[index]
        self._put(index, bits, fragment.stored_base, self._shared.steps, linger, is_awaited, norm)
        fragment.base = bits
        return True

    def _put_unloaded(self, index: int, own: np.ndarray, step: int, linger: int | None) -> None:
        """Submit these values as if the model had loaded the last offer."""
        base = self._fragments[index].float_base
        values = own
        offer = self._new_offers().get(index)
        if offer is not None:
            trained = self._layout.trained_in(index)
            values = own - base
            values += offer.model
            values[trained:] = own[trained:]
            values.flags.writeable = False
            base = offer.model
        self._put(index, values, base, step, linger)
        self._fragments[index].base = own

    def _put(
        self,
        index: int,
        values: np.ndarray,
        base: np.ndarray,
        step: int,
        linger: int | None,
        is_awaited: bool = False,
        norm: float = math.inf,
    ) -> None:
        """Make an Update for the background thread."""
        if linger is not None:
            self._model.captured.renew_last(self._model)
        fragment = self._fragments[index]
        self._serial += 1
        update = Update(
            epoch=self.epoch,
            serial=self._serial,
            values=values,
            base=base,
            step=step,
            steps=step - fragment.submitted_step,
            cost=self._cost_ns // 1000,
            linger=linger,
            fragment=index,
            is_last=self._is_ending,
            is_awaited=is_awaited,
            norm=norm,
            position=self._position,
            global_step=self.global_step - (self._shared.steps - step),
        )
        fragment.serial = self._serial
        fragment.submitted_step = step
        if self._team_step.momentum and fragment.start is None:
            fragment.start = base
        if self._team_step.damps and not self._is_ending:
            self._damping.note_update(index, values, base)
        fragment.advance(Event.SUBMITTED)
        if index == 0:
            self._cost_ns = 0
        self._batch.append(update)
        if self._is_ending or not self._is_batching:  # a handler may close the peer inside a step
            self._hand_over()

    def _hand_over(self) -> None:
        """Queue the new updates, and wake the background thread."""
        if self._batch:
            while self._batch:
                self._shared.updates.put(self._batch.pop(0))
            self._wake()

    def _diverges(self, values: np.ndarray, base: np.ndarray, norm: float) -> bool:
        with np.errstate(over="ignore", invalid="ignore"):
            has_diverged = not (math.isfinite(norm) or is_finite(values)) and is_finite(base)
        if has_diverged and not self._has_diverged:
            LOG.warning(
                "this peer's model is not finite, so it is reset to the last average; "
                "if the optimizer's state is not finite either, restart the peer"
            )
        self._has_diverged = has_diverged
        return has_diverged

    def _reset(self, index: int) -> np.ndarray:
        """Undo the unsent steps in all fragments, since any would spoil the others.

        Returns the values of fragment `index`.
        """
        for other, fragment in enumerate(self._fragments):
            if other != index and fragment.base is not None:
                self._load(other, fragment.float_base, exactly=True)
        return self._load(index, self._fragments[index].float_base, exactly=True)
