"""Applies each load to the copies of the weights that a loop keeps outside its model.

Otherwise the next step would overwrite the team's average, as from the master weights of mixed
precision. No optimizer declares such copies, so a Peer infers them (optimizers.py says where):

    the copies                         recognized by                   the change of a load
    in an optimizer's state            optimizer_state.py              is added to them
    masters that an optimizer trains   the model rounds from them      is added to them
    other masters of a 16-bit model    the same, in two steps          is added to them
    any others                         they undo the first load        is redone after each step

That a step goes back to the values before a load proves nothing by itself: when two peers pull in
opposite directions, each plain step does so. A parameter that an optimizer trains is never
repaired. Until a step has shown which case holds, the change is kept (pending_change.py): at most
one model. A loop that undoes its loads all the same gets a warning (overwrite_detector.py).
"""

import contextlib
import logging
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

import torch
from torch.optim import Optimizer

from healmpi.peer.training.model.carried.carried_state import Tensors
from healmpi.peer.training.model.optimizers.master_weights import MasterSearch, Place, memory_of
from healmpi.peer.training.model.optimizers.optimizer_state import StateWeights, distance
from healmpi.peer.training.model.optimizers.optimizers import Optimizers, parameters_of
from healmpi.peer.training.model.optimizers.overwrite_detector import OverwriteDetector
from healmpi.peer.training.model.optimizers.pending_change import PendingChange
from healmpi.peer.training.model.optimizers.step_hook import stepping_optimizers
from healmpi.peer.training.model.vector.blocks import Block, blocks
from healmpi.peer.training.model.vector.staging import Staging
from healmpi.peer.training.model.vector.tensor_kinds import is_ordinary

LOG = logging.getLogger("healmpi.peer")

SEARCH_STEPS = 4
"""A parameter has no master if none shows in so many steps that follow a load."""

SEARCH_STEPS_IF_OVERWRITTEN = 16
"""The search for the master of an overwritten parameter ends after so many steps."""

IDLE_STEPS = 16
"""Loads that so many steps have left alone are kept only if the process may have a copy of the
parameter. That is looked at once in so many steps."""

IDLE_SCANS = 3
"""A pending change is kept for good once so many scans have seen what may be a copy."""

MOST_SCANS = 8
"""Largest number of searches among all tensors that could be masters."""

UNDO_TOLERANCE = 0.05
"""A step has undone a load if it takes all of it back, give or take this share."""

RESIDUAL_SHARE = 0.5
"""An undoing step leaves less than this share of the load, and of the values' spread."""

WARN_AFTER_SUSPECT_STEPS = 2
"""The user is warned after so many steps that may have undone a load. None of them is repaired."""

LEAST_SUSPECT_VALUES = 4
"""A parameter with fewer values is never suspect, since other tensors have them by chance."""

OVERWRITTEN = (
    "your loop overwrites %s from a copy that the Peer cannot find, so the team's changes are added "
    "again in each peer.step(). The copy lacks them: weight decay on it is inexact, and a checkpoint "
    "of it is not the team's model. Train the copy with a torch optimizer"
)

MAY_BE_OVERWRITTEN = (
    "your loop seems to overwrite %s from a float32 copy that it makes anew in each step. If that "
    "copy does not begin with the model's values, it undoes the team's averages: change it in place"
)

OVERWRITTEN_LATE = (
    "your loop has overwritten %s from a copy that the Peer cannot find, after many steps that left "
    "it alone. That has undone the team's model. Call peer.step() only after steps that train, or "
    "train the copy with a torch optimizer"
)

KEEPS_UNDOING = (
    "your loop keeps overwriting the team's averages in %s, so this peer learns nothing from the "
    "others. It seems to compute the weights from a state of its own, as dual averaging and FTRL do. "
    "Use an optimizer that adds its step to the model's present values"
)


@dataclass(frozen=True, slots=True)
class _Candidate:
    """A place outside all optimizers that has looked like a master, and its values' sum then."""

    owner: weakref.ref[torch.Tensor]
    start: int
    total: float

    @staticmethod
    def of(place: Place) -> _Candidate:
        total = float(place.values.cpu().double().sum())
        return _Candidate(weakref.ref(place.owner), place.start, total)

    def is_at(self, place: Place) -> bool:
        """Whether a place has this tensor and this start.

        The start counts, since a long tensor may have each value of a small parameter somewhere.
        """
        return self.owner() is place.owner and self.start == place.start


@dataclass(slots=True, eq=False)
class _Weight:
    """What is known about one trained parameter.

    - pending: the loads that a master, if there is one, has not had
    - idle_steps: steps in a row that have left it alone since then
    - trials: steps so far that have changed it after a load
    - is_plain: it has no master
    - is_overwritten: it has a master, but that has not been found
    """

    name: str
    tensor: torch.Tensor
    master: Place | None = None
    pending: PendingChange | None = None
    idle_steps: int = 0
    trials: int = 0
    is_plain: bool = False
    is_overwritten: bool = False
    candidates: list[_Candidate] = field(default_factory=list)

    @property
    def pending_change(self) -> torch.Tensor | None:
        pending = self.pending  # `before_step` asks from any thread
        return None if pending is None else pending.change

    def follow(self, tensor: torch.Tensor) -> None:
        """Track the present tensor: the loop may have replaced the parameter, or moved it."""
        self.tensor = tensor
        if self.pending is not None:
            self.pending.follow(tensor)

    def forget_loads(self) -> None:
        self.pending = None
        self.idle_steps = 0

    def take_as_master(self, places: list[Place]) -> None:
        """Accept a single match as the master. Equal layers differ after a few steps."""
        if len(places) == 1:
            self.master = places[0]
        else:
            self.is_overwritten = True

    def awaits_load(self) -> bool:
        """Whether only a further load can show if the parameter has a master."""
        return self.pending is None and self.master is None and not self.is_plain

    def has_gone_back(self) -> bool:
        return self.pending is not None and self.pending.has_gone_back(self.tensor)


class WeightCopies:
    """Finds and updates the copies of one model's parameters, from its first load until `close`."""

    def __init__(self, trained: Tensors, watched: Optimizers, staging: Staging):
        self._staging = staging
        self._watched = watched
        self._weights = [
            _Weight(name, tensor) for name, tensor in trained.items() if tensor.numel()
        ]
        self._by_name = {weight.name: weight for weight in self._weights}
        self.detector = OverwriteDetector(self._by_name)
        self._seen = weakref.WeakSet[Optimizer]()
        # The optimizers that have made their first step, in any thread, with the thread's id.
        self._arrivals = deque[tuple[weakref.ref[Optimizer], StateWeights, int]]()
        self._optimizers = weakref.WeakKeyDictionary[Optimizer, StateWeights]()
        self._are_states_judged = False  # since the last step
        self._has_state_weights = False
        self._has_started = False
        self._steps = 0
        self._is_in_first_load = False  # it may have many spans, and ends with the next step
        self._has_jumped = False  # the first load has changed the model, and no step has since
        self._has_warned = False
        self._scans = 0
        self._doubts = 0  # steps that went back to a new tensor: a master, or an interim result

    def close(self) -> None:
        self._watched.hook.remove(self)
        self.detector.remove_hooks()
        self._has_started = True
        for weight in self._weights:
            if weight.is_overwritten and weight.pending is not None:
                self._warn(OVERWRITTEN, weight)

    # Loads

    def before_load(self, is_exact: bool) -> None:
        """Prepare a load. is_exact: it replaces the model by a team's, instead of averaging."""
        if not self._has_started:
            self._has_started = True
            self._is_in_first_load = is_exact or self._steps == 0
            self._watched.hook.add(self)
        if not self._are_states_judged:
            self._judge_states()

    def ignores(self, name: str, tensor: torch.Tensor) -> bool:
        """Whether a load into this tensor may skip `loading`."""
        weight = self._by_name.get(name)
        if weight is None:
            return True
        has_no_copies = weight.is_plain and not self._has_state_weights
        return has_no_copies and weight.tensor is tensor

    @contextlib.contextmanager
    def loading(self, name: str, tensor: torch.Tensor, block: Block) -> Iterator[None]:
        """Surrounds the load of a block, and gives the copies of that block the same change."""
        weight = self._by_name[name]
        weight.follow(tensor)
        if weight.is_plain and not self._has_state_weights:
            yield
            return
        loaded = block.of(tensor)
        earlier = loaded.to(torch.float32, copy=True)
        yield
        change = earlier.neg_().add_(loaded)
        if change.any():
            self._pass_on(weight, block, change)

    def _pass_on(self, weight: _Weight, block: Block, change: torch.Tensor) -> None:
        if weight.is_plain or weight.master is not None:
            for kept in self._copies_of(weight):
                _move(block.of(kept), change, instead=block.of(weight.tensor))
            return
        if weight.pending is None:
            weight.pending = PendingChange(weight.tensor, self._staging)
        change.nan_to_num_(nan=0.0, posinf=0.0, neginf=0.0)
        weight.pending.add(weight.tensor, block, change)
        if self._is_in_first_load:
            self._has_jumped = True

    def _copies_of(self, weight: _Weight) -> list[torch.Tensor]:
        """The known copies of a parameter, as views of its shape."""
        place = weight.master or Place(weight.tensor, 0, weight.tensor.shape)
        copies = {} if weight.master is None else {id(place.owner): place.owner}
        for optimizer, state in self._optimizers.items():  # a wrapper may share its state
            copies.update((id(kept), kept) for kept in state.of(optimizer, place.owner))
        return [place.within(kept) for kept in copies.values()]

    # Optimizers

    def before_step(self, optimizer: Optimizer) -> None:
        """Note an optimizer's first step. Any thread may call this, for any model's optimizer."""
        self._are_states_judged = False
        self.detector.before_step(optimizer)
        if optimizer in self._seen:
            return
        for stepping in (optimizer, *stepping_optimizers()):
            if stepping not in self._seen:
                self._seen.add(stepping)
                state = StateWeights()
                self._catch_up(stepping, state)
                self._arrivals.append((weakref.ref(stepping), state, threading.get_ident()))

    def _catch_up(self, optimizer: Optimizer, state: StateWeights) -> None:
        """Add the pending changes to weights that were in an optimizer's state before the loads."""
        own_ids = {id(parameter) for parameter in parameters_of(optimizer)}
        behind = [
            (weight.tensor, change)
            for weight in self._weights
            if id(weight.tensor) in own_ids and (change := weight.pending_change) is not None
        ]
        if not behind:
            return
        state.judge(optimizer, {id(tensor): pending for tensor, pending in behind})
        for tensor, pending in behind:
            for kept in state.of(optimizer, tensor):
                if distance(kept, tensor.detach().cpu() - pending) < distance(kept, tensor):
                    _move(Place(tensor, 0, tensor.shape).within(kept), pending, instead=tensor)

    def _admit_optimizers(self) -> None:
        own_ids = {id(weight.tensor) for weight in self._weights}
        while self._arrivals:
            reference, state, thread = self._arrivals.popleft()
            optimizer = reference()
            if optimizer is None:
                continue
            has_own = any(id(parameter) in own_ids for parameter in parameters_of(optimizer))
            if has_own or thread == threading.get_ident():
                self._optimizers[optimizer] = state
                for weight in self._weights:  # a new optimizer may have new masters
                    weight.master = None
                    weight.is_plain = False
                    weight.trials = 0

    def _judge_states(self) -> None:
        for optimizer, state in self._optimizers.items():
            state.judge(optimizer, {})
        self._has_state_weights = any(state.keys for state in self._optimizers.values())
        self._are_states_judged = True

    def _optimized(self) -> list[torch.Tensor]:
        return [tensor for optimizer in self._optimizers for tensor in parameters_of(optimizer)]

    # Steps

    def after_step(self, tensors: Callable[[], Tensors]) -> None:
        """Repair what the step has undone. tensors: returns the model's present ones."""
        self._are_states_judged = False
        self._repair_step(tensors)
        self.detector.after_step()
        if self.detector.is_proven:
            self._warn(KEEPS_UNDOING, self._by_name[self.detector.name])

    def _repair_step(self, tensors: Callable[[], Tensors]) -> None:
        self._steps += 1
        self._is_in_first_load = False
        is_new = bool(self._arrivals)
        if is_new:
            self._admit_optimizers()
            self._judge_states()
        if not is_new and all(weight.pending is None for weight in self._weights):
            return
        present = tensors()
        optimized = {memory_of(tensor) for tensor in self._optimized()}
        changed = []
        idle = []
        for weight in self._weights:
            weight.follow(present[weight.name])
            if memory_of(weight.tensor) in optimized:
                _mark_plain(weight)
            elif weight.pending is None:
                continue
            elif weight.pending.is_as_written(weight.tensor):
                weight.idle_steps += 1
                idle.append(weight)
            else:
                weight.idle_steps = 0
                weight.trials += 1
                changed.append(weight)
        if self._steps % IDLE_STEPS == 0:
            self._free_memory(idle)
        if changed:
            self._examine(changed)
            for weight in changed:
                self._repair(weight)
        if changed or all(weight.pending is None for weight in self._weights):
            self._has_jumped = False

    def _free_memory(self, idle: list[_Weight]) -> None:
        """Drop the pending changes of parameters that no step trains, if they can have no copy."""
        due = [
            weight
            for weight in idle
            if 1 <= weight.idle_steps // IDLE_STEPS <= IDLE_SCANS
            and weight.pending_change is not None
            and not weight.is_overwritten
        ]
        if not due:
            return
        search = self._search_among(self._possible_masters())
        for weight in due:
            if weight.pending is not None and not search.has_room_for(weight.tensor):
                weight.pending.keep_sample_only()

    def _possible_masters(self) -> list[torch.Tensor]:
        padded_size = 2 * sum(weight.tensor.numel() for weight in self._weights)
        return self._watched.possible_masters(padded_size)

    def _search_among(self, tensors: list[torch.Tensor]) -> MasterSearch:
        """A search that skips the hook's models, their pending changes, and known masters."""
        listeners = self._watched.hook.listeners()
        models = [listener for listener in listeners if isinstance(listener, WeightCopies)]
        weights = [weight for model in models for weight in model._weights]
        known = {memory_of(weight.tensor) for weight in weights}
        for pending in filter(None, [weight.pending for weight in weights]):
            known.update(map(memory_of, pending.tensors()))
        candidates = [
            tensor for tensor in tensors if is_ordinary(tensor) and memory_of(tensor) not in known
        ]
        masters = [weight.master for weight in weights]
        return MasterSearch(candidates, claimed=filter(None, masters))

    def _examine(self, changed: list[_Weight]) -> None:
        """Look for masters. The parameters have the values that the loop has given them."""
        sought = [weight for weight in changed if _is_due(weight.trials)]
        if not sought:
            return
        search = self._search_among(self._optimized())
        unexplained = []
        for weight in sought:
            if places := search.places_of(weight.tensor):
                weight.take_as_master(places)
            else:
                unexplained.append(weight)
        self._scan([weight for weight in unexplained if _has_low_precision(weight.tensor)])
        if self._has_jumped:
            for dtype in {weight.tensor.dtype for weight in unexplained}:
                if _have_undone([weight for weight in unexplained if weight.tensor.dtype == dtype]):
                    self._mark_overwritten(dtype)

    def _mark_overwritten(self, dtype: torch.dtype) -> None:
        """Mark all undecided parameters of a dtype as overwritten.

        A loop treats them alike, also those that the load did not change.
        """
        for weight in self._weights:
            if weight.tensor.dtype == dtype and not weight.is_plain and weight.master is None:
                weight.is_overwritten = True

    def _scan(self, weights: list[_Weight]) -> None:
        """Search for masters beyond the parameters of the optimizers that have stepped.

        A master has changed in place between two scans, and has rounded to its parameter in both.
        """
        if not weights or self._scans >= MOST_SCANS:
            return
        self._scans += 1
        search = self._search_among(
            [tensor for tensor in self._possible_masters() if not _has_low_precision(tensor)]
        )
        # Scans are few, so each serves the parameters too whose spans have not been loaded now.
        waiting = [
            weight
            for weight in self._weights
            if weight in weights or (_has_low_precision(weight.tensor) and weight.awaits_load())
        ]
        doubted = []
        for weight in waiting:
            places = search.places_of(weight.tensor)
            # A copy that was taken from the model has no more digits than the model.
            places = [place for place in places if distance(place.values, weight.tensor) > 0]
            if self._compare_candidates(weight, places):
                doubted.append(weight)
        if doubted:
            self._doubts += 1
            if self._doubts == WARN_AFTER_SUSPECT_STEPS:
                self._warn(MAY_BE_OVERWRITTEN, doubted[0])

    def _compare_candidates(self, weight: _Weight, places: list[Place]) -> bool:
        """Take as master a match that has changed in place. Returns whether the step is suspect."""
        earlier = weight.candidates
        weight.candidates = [_Candidate.of(place) for place in places]
        totals = {candidate.total for candidate in earlier}
        changed = [place for place in places if _Candidate.of(place).total not in totals]
        lasting = [place for place in changed if any(seen.is_at(place) for seen in earlier)]
        is_telling = bool(earlier and changed) and weight.tensor.numel() >= LEAST_SUSPECT_VALUES
        if lasting:
            weight.take_as_master(lasting)
            return False
        return is_telling and not weight.is_overwritten and weight.has_gone_back()

    def _repair(self, weight: _Weight) -> None:
        pending = weight.pending
        assert pending is not None
        parameter = weight.tensor.detach()
        if pending.change is None:
            if weight.is_overwritten and weight.has_gone_back():
                self._warn(OVERWRITTEN_LATE, weight)
            weight.forget_loads()
        elif weight.master is not None:
            if weight.has_gone_back():
                for kept in self._copies_of(weight):
                    _move(kept, pending.change, instead=parameter)
                parameter.copy_(weight.master.values)
            weight.is_overwritten = False
            weight.forget_loads()
        elif weight.is_overwritten and weight.has_gone_back():
            _move(parameter, pending.change, instead=parameter)
            pending.written = pending.sample_of(parameter)
        elif weight.is_overwritten or weight.trials < SEARCH_STEPS:
            weight.forget_loads()
        else:
            _mark_plain(weight)
        if weight.is_overwritten and weight.trials >= SEARCH_STEPS_IF_OVERWRITTEN:
            self._warn(OVERWRITTEN, weight)

    def _warn(self, message: str, weight: _Weight) -> None:
        if not self._has_warned:
            self._has_warned = True
            LOG.warning(message, weight.name)


def _has_low_precision(tensor: torch.Tensor) -> bool:
    """Whether a tensor has a lower precision than float32."""
    return tensor.itemsize < torch.float32.itemsize


def _mark_plain(weight: _Weight) -> None:
    weight.is_plain = True
    weight.is_overwritten = False
    weight.forget_loads()


def _is_due(trials: int) -> bool:
    """Whether to search in this step. Searches get rarer, since each may read all masters."""
    return trials <= SEARCH_STEPS or (
        trials <= SEARCH_STEPS_IF_OVERWRITTEN and trials.bit_count() == 1
    )


def _move(values: torch.Tensor, change: torch.Tensor, instead: torch.Tensor) -> None:
    """Add the change. What is not finite then takes the model's values, so a peer can recover."""
    for block in blocks(values.shape, 0, values.numel()):
        moved = block.of(values) + block.of(change).to(values.device)
        block.of(values).copy_(torch.where(moved.isfinite(), moved, block.of(instead).to(moved)))


def _have_undone(weights: list[_Weight]) -> bool:
    """Whether the first step has gone back to the values that the loop began with.

    A loop that only pulls hard ends at its optimum, which knows nothing of these values.
    """
    along = 0.0
    squared_load = 0.0
    squared_step = 0.0
    squared_spread = 0.0
    for weight in weights:
        pending = weight.pending
        assert pending is not None
        start = pending.written - pending.sampled
        step = pending.sample_of(weight.tensor) - start
        along += float((step * pending.sampled).sum())
        squared_load += float(pending.sampled.square().sum())
        squared_step += float(step.square().sum())
        squared_spread += float((start - start.mean()).square().sum())
    is_back = (
        abs(along) < UNDO_TOLERANCE * squared_load
        and squared_step < RESIDUAL_SHARE**2 * squared_load
    )
    if squared_spread == 0:  # values that are all equal have no pattern to recognize
        return is_back and any(weight.candidates for weight in weights)
    return is_back and squared_step < RESIDUAL_SHARE**2 * squared_spread
