"""Keeps a load from being undone by weights that the loop has outside its model.

    the loop's own weights                      known by                      what a load does
    in an optimizer's state                     state_weights.py              moves them too
    masters that an optimizer trains            the model rounds from them    moves them too
    masters of a 16-bit model, trained by hand  the same, in two steps        moves them too
    any others                                  they undo the first load      is added after each step

That a step goes back to the values before a load proves nothing by itself: when two peers pull in
opposite directions, each plain step does so. A parameter that an optimizer trains is never suspected.
"""

from __future__ import annotations

import contextlib
import logging
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field

import torch
from torch.optim import Optimizer

from healmpi.learning.masters import Place, Search, is_ordinary, living_tensors, memory_of
from healmpi.learning.state_weights import StateWeights, distance
from healmpi.learning.step_hook import STEP_HOOK, stepping_optimizers

LOG = logging.getLogger("healmpi.peer")

TRIALS = 4
"""A parameter has no master if none shows in so many steps that follow a load."""

TRIALS_IF_OVERWRITTEN = 16
"""The search for the master of an overwritten parameter ends after so many steps."""

MOST_SCANS = 8
"""Largest number of searches among all tensors of the process."""

UNDONE = 0.05
"""A step has undone a load if it takes all of it back, give or take this share."""

DOUBTS = 2
"""After so many doubtful steps the user is told. Nothing is changed on a doubt."""

TELLING_VALUES = 4
"""A parameter with fewer values raises no doubt, since other tensors have them by chance."""

OVERWRITTEN = (
    "your loop overwrites %s from a copy that the Peer cannot find, so the team's changes are added "
    "again in each peer.step(). The copy lacks them: weight decay on it is inexact, and a checkpoint "
    "of it is not the team's model. Train the copy with a torch optimizer"
)

MAY_BE_OVERWRITTEN = (
    "your loop seems to overwrite %s from a float32 copy that it makes anew in each step. If that "
    "copy does not begin with the model's values, it undoes the team's averages: change it in place"
)

Tensors = Mapping[str, torch.Tensor]


@dataclass(frozen=True, slots=True)
class _Sighting:
    """A place of no optimizer that has looked like a master, and the sum of its values then."""

    owner: weakref.ref[torch.Tensor]
    start: int
    total: float

    @staticmethod
    def of(place: Place) -> _Sighting:
        return _Sighting(weakref.ref(place.owner), place.start, float(place.values.double().sum()))

    def is_at(self, place: Place) -> bool:
        """A long tensor may have each value of a small parameter somewhere, so the start counts."""
        return self.owner() is place.owner and self.start == place.start


@dataclass(slots=True, eq=False)
class _Weight:
    """What is known about one trained parameter.

    - missed: the change by loads that a master, if there is one, has not had
    - written: the parameter's values after the last of these loads
    - trials: steps so far that have changed it after a load
    - is_plain: it has no master
    - is_overwritten: it has a master, but that has not been found
    - doubts: steps that went back to a new tensor, which is a master or only an interim result
    """

    name: str
    tensor: torch.Tensor
    master: Place | None = None
    missed: torch.Tensor | None = None
    written: torch.Tensor | None = None
    trials: int = 0
    is_plain: bool = False
    is_overwritten: bool = False
    sightings: list[_Sighting] = field(default_factory=list)
    doubts: int = 0

    def forget_loads(self) -> None:
        self.missed = None
        self.written = None

    def take_as_master(self, places: list[Place]) -> None:
        """Among equal places none is chosen yet. Equal layers differ after a few steps."""
        if len(places) == 1:
            self.master = places[0]
        else:
            self.is_overwritten = True

    def has_gone_back(self) -> bool:
        """Whether it is nearer to its values without the missed change than to those with it."""
        assert self.written is not None and self.missed is not None
        without = self.written - self.missed
        return distance(self.tensor, without) < distance(self.tensor, self.written)


class OwnWeights:
    """Follows the trained parameters of one model, from its first load until `close`."""

    def __init__(self, trained: Tensors):
        self._weights = [
            _Weight(name, tensor) for name, tensor in trained.items() if tensor.numel()
        ]
        self._seen = weakref.WeakSet[Optimizer]()
        # The optimizers that have made their first step, in any thread, with the thread's id.
        self._arrivals = deque[tuple[weakref.ref[Optimizer], StateWeights, int]]()
        self._optimizers = weakref.WeakKeyDictionary[Optimizer, StateWeights]()
        self._has_started = False
        self._has_jumped = False  # the first load has changed the model, and no step has since
        self._has_warned = False
        self._scans = 0

    def close(self) -> None:
        STEP_HOOK.remove(self)
        self._has_started = True
        for weight in self._weights:
            if weight.is_overwritten and weight.missed is not None:
                self._warn(OVERWRITTEN, weight)

    # Loads

    @contextlib.contextmanager
    def loading(self, tensors: Tensors) -> Iterator[None]:
        """Surrounds a load of these tensors, and gives the loop's own weights the same change."""
        is_first = not self._has_started
        if is_first:
            self._has_started = True
            STEP_HOOK.add(self)
        self._follow(tensors)
        self._judge_states()
        has_state = any(state.keys for state in self._optimizers.values())
        followed = [weight for weight in self._weights if has_state or not weight.is_plain]
        earlier = [weight.tensor.detach().clone() for weight in followed]
        yield
        for weight, values in zip(followed, earlier, strict=True):
            if not torch.equal(weight.tensor, values):
                self._pass_on(weight, weight.tensor.detach().float() - values.float())
        if is_first:
            self._has_jumped = any(weight.missed is not None for weight in self._weights)

    def _follow(self, tensors: Tensors) -> None:
        """The loop may have replaced a parameter, or moved it to another device."""
        for weight in self._weights:
            weight.tensor = tensors[weight.name]
            if weight.missed is not None and weight.written is not None:
                weight.missed = weight.missed.to(weight.tensor.device)
                weight.written = weight.written.to(weight.tensor)

    def _pass_on(self, weight: _Weight, change: torch.Tensor) -> None:
        if weight.is_plain or weight.master is not None:
            self._move_copies(weight, change)
            return
        change = change.nan_to_num(0.0, 0.0, 0.0)
        weight.missed = change if weight.missed is None else weight.missed + change
        weight.written = weight.tensor.detach().clone()

    def _move_copies(self, weight: _Weight, change: torch.Tensor) -> None:
        place = weight.master or Place(weight.tensor, 0, weight.tensor.shape)
        copies = {} if weight.master is None else {id(place.owner): place.owner}
        for optimizer, state in self._optimizers.items():  # a wrapper may share its state
            copies.update((id(kept), kept) for kept in state.of(optimizer, place.owner))
        for kept in copies.values():
            _move(place.within(kept), change, instead=weight.tensor)

    # Optimizers

    def before_step(self, optimizer: Optimizer) -> None:
        """Note an optimizer's first step. Any thread may call this, for any model's optimizer."""
        if optimizer in self._seen:
            return
        for stepping in (optimizer, *stepping_optimizers()):
            if stepping not in self._seen:
                self._seen.add(stepping)
                state = StateWeights()
                self._catch_up(stepping, state)
                self._arrivals.append((weakref.ref(stepping), state, threading.get_ident()))

    def _catch_up(self, optimizer: Optimizer, state: StateWeights) -> None:
        """Weights that were put into the state before a load get its change now."""
        own_ids = {id(parameter) for parameter in _parameters_of(optimizer)}
        behind = [
            (weight.tensor, weight.missed)
            for weight in self._weights
            if id(weight.tensor) in own_ids and weight.missed is not None
        ]
        if not behind:
            return
        state.judge(optimizer, {id(tensor): missed for tensor, missed in behind})
        for tensor, missed in behind:
            for kept in state.of(optimizer, tensor):
                if distance(kept, tensor.detach() - missed) < distance(kept, tensor):
                    _move(Place(tensor, 0, tensor.shape).within(kept), missed, instead=tensor)

    def _admit_optimizers(self) -> None:
        own_ids = {id(weight.tensor) for weight in self._weights}
        while self._arrivals:
            reference, state, thread = self._arrivals.popleft()
            optimizer = reference()
            if optimizer is None:
                continue
            has_own = any(id(parameter) in own_ids for parameter in _parameters_of(optimizer))
            if has_own or thread == threading.get_ident():
                self._optimizers[optimizer] = state
                for weight in self._weights:  # a new optimizer may have new masters
                    weight.master = None
                    weight.is_plain = False
                    weight.trials = 0

    def _judge_states(self) -> None:
        for optimizer, state in self._optimizers.items():
            state.judge(optimizer, {})

    def _optimized(self) -> list[torch.Tensor]:
        return [tensor for optimizer in self._optimizers for tensor in _parameters_of(optimizer)]

    # Steps

    def after_step(self, tensors: Callable[[], Tensors]) -> None:
        """Repair what the step has undone. tensors: returns the model's present ones."""
        is_new = bool(self._arrivals)
        if is_new:
            self._admit_optimizers()
            self._judge_states()
        if not is_new and all(weight.missed is None for weight in self._weights):
            return
        self._follow(tensors())
        optimized = {memory_of(tensor) for tensor in self._optimized()}
        changed = []
        for weight in self._weights:
            if memory_of(weight.tensor) in optimized:
                _acquit(weight)
            elif weight.written is not None and not torch.equal(weight.tensor, weight.written):
                weight.trials += 1
                changed.append(weight)
        if changed:
            self._examine(changed)
            for weight in changed:
                self._repair(weight)
        if changed or all(weight.missed is None for weight in self._weights):
            self._has_jumped = False

    def _examine(self, changed: list[_Weight]) -> None:
        """Look for masters. The parameters have the values that the loop has given them."""
        sought = [weight for weight in changed if _is_due(weight.trials)]
        if not sought:
            return
        search = _search_among(self._optimized())
        unexplained = []
        for weight in sought:
            if places := search.places_of(weight.tensor):
                weight.take_as_master(places)
            else:
                unexplained.append(weight)
        self._scan([weight for weight in unexplained if weight.tensor.itemsize < 4])
        if self._has_jumped:
            for dtype in {weight.tensor.dtype for weight in unexplained}:
                if _have_undone([weight for weight in unexplained if weight.tensor.dtype == dtype]):
                    self._convict(dtype)

    def _convict(self, dtype: torch.dtype) -> None:
        """A loop treats its parameters of one type alike, also those that the load did not change."""
        for weight in self._weights:
            if weight.tensor.dtype == dtype and not weight.is_plain and weight.master is None:
                weight.is_overwritten = True

    def _scan(self, weights: list[_Weight]) -> None:
        """Take as a master what has changed in place, and has rounded to a parameter both times."""
        if not weights or self._scans >= MOST_SCANS:
            return
        self._scans += 1
        padded_size = 2 * sum(weight.tensor.numel() for weight in self._weights)
        search = _search_among([*living_tensors(padded_size)])
        for weight in weights:
            places = search.places_of(weight.tensor)
            # A copy that was taken from the model has no more digits than the model.
            places = [place for place in places if distance(place.values, weight.tensor) > 0]
            self._compare_sightings(weight, places)

    def _compare_sightings(self, weight: _Weight, places: list[Place]) -> None:
        earlier = weight.sightings
        weight.sightings = [_Sighting.of(place) for place in places]
        totals = {sighting.total for sighting in earlier}
        changed = [place for place in places if _Sighting.of(place).total not in totals]
        lasting = [place for place in changed if any(seen.is_at(place) for seen in earlier)]
        is_telling = bool(earlier and changed) and weight.tensor.numel() >= TELLING_VALUES
        if lasting:
            weight.take_as_master(lasting)
        elif is_telling and not weight.is_overwritten and weight.has_gone_back():
            weight.doubts += 1
            if weight.doubts == DOUBTS:
                self._warn(MAY_BE_OVERWRITTEN, weight)

    def _repair(self, weight: _Weight) -> None:
        assert weight.missed is not None
        parameter = weight.tensor.detach()
        if weight.master is not None:
            if weight.has_gone_back():
                self._move_copies(weight, weight.missed)
                parameter.copy_(weight.master.values)
            weight.is_overwritten = False
            weight.forget_loads()
        elif weight.is_overwritten and weight.has_gone_back():
            parameter.copy_(parameter + weight.missed)
            weight.written = parameter.clone()
        elif weight.is_overwritten or weight.trials < TRIALS:
            weight.forget_loads()
        else:
            _acquit(weight)
        if weight.is_overwritten and weight.trials >= TRIALS_IF_OVERWRITTEN:
            self._warn(OVERWRITTEN, weight)

    def _warn(self, message: str, weight: _Weight) -> None:
        if not self._has_warned:
            self._has_warned = True
            LOG.warning(message, weight.name)


def _search_among(tensors: list[torch.Tensor]) -> Search:
    """It leaves out the models of this process, and the masters of other parameters."""
    weights = [weight for listener in STEP_HOOK.listeners() for weight in listener._weights]
    in_models = {memory_of(weight.tensor) for weight in weights}
    candidates = [
        tensor for tensor in tensors if is_ordinary(tensor) and memory_of(tensor) not in in_models
    ]
    masters = [weight.master for weight in weights]
    return Search(candidates, claimed=filter(None, masters))


def _parameters_of(optimizer: Optimizer) -> list[torch.Tensor]:
    groups = getattr(optimizer, "param_groups", ())
    return [parameter for group in groups for parameter in group["params"]]


def _acquit(weight: _Weight) -> None:
    weight.is_plain = True
    weight.is_overwritten = False
    weight.forget_loads()


def _is_due(trials: int) -> bool:
    """A search may read all masters for each parameter, so searches get rarer."""
    return trials <= TRIALS or (trials <= TRIALS_IF_OVERWRITTEN and trials.bit_count() == 1)


def _move(values: torch.Tensor, change: torch.Tensor, instead: torch.Tensor) -> None:
    """Add the change. What is not finite then takes the model's values, so a peer can recover."""
    moved = values + change.to(values.device)
    values.copy_(torch.where(moved.isfinite(), moved, instead.detach().to(moved)))


def _have_undone(weights: list[_Weight]) -> bool:
    """Whether the first step has gone back to the values that the loop began with.

    A loop that only pulls hard ends at its optimum, which knows nothing of these values.
    """
    along = 0.0
    squared_load = 0.0
    squared_step = 0.0
    squared_spread = 0.0
    for weight in weights:
        assert weight.written is not None and weight.missed is not None
        start = weight.written - weight.missed
        step = weight.tensor.detach() - start
        along += float((step * weight.missed).sum())
        squared_load += float(weight.missed.square().sum())
        squared_step += float(step.square().sum())
        squared_spread += float((start - start.mean()).square().sum())
    is_back = abs(along) < UNDONE * squared_load and 4 * squared_step < squared_load
    if squared_spread == 0:  # values that are all equal have no pattern to recognize
        return is_back and any(weight.sightings for weight in weights)
    return is_back and 4 * squared_step < squared_spread
