"""What a checkpoint stores beside plain data: the usual containers, tensors, further generators.

These are the `parts` and `make` of state.py. The names here are part of the file format.
"""

import sys
from collections import Counter, OrderedDict, defaultdict, deque
from typing import Any

import numpy as np

DEFAULTS = {kind.__name__: kind for kind in (int, float, list, dict, set, deque)}
"""What a defaultdict may create for a missing key. A function could not be restored."""


def taken_apart(value: Any) -> tuple[Any, ...] | None:
    """Return a name for the type of a value, and its parts; None if it cannot be stored."""
    kind = type(value)
    if kind is deque:
        return "deque", list(value), value.maxlen
    if kind is defaultdict and value.default_factory in DEFAULTS.values():
        return "defaultdict", dict(value), value.default_factory.__name__
    if kind is OrderedDict:
        return "OrderedDict", dict(value.items()), vars(value)  # a state_dict has attributes
    if kind is Counter:
        return "Counter", dict(value)
    if kind is complex:
        return "complex", value.real, value.imag
    if kind is range:
        return "range", value.start, value.stop, value.step
    if kind is np.random.RandomState:
        state = value.get_state(legacy=False)
        return ("RandomState", state) if state["bit_generator"] == "MT19937" else None
    if "torch" not in sys.modules:  # then there is no tensor, and importing it takes seconds
        return None
    from healmpi.learning import saved_tensors

    parts = saved_tensors.taken_apart(value)
    return None if parts is None else ("torch", *parts)


def put_together(*parts: Any) -> Any:
    """The reverse of `taken_apart`. Raises ValueError, TypeError or LookupError for other parts."""
    match parts:
        case "deque", list(items), longest:
            return deque(items, longest)
        case "defaultdict", dict(table), str(default):
            return defaultdict(DEFAULTS[default], table)
        case "OrderedDict", dict(table), dict(attributes):
            ordered = OrderedDict(table)
            vars(ordered).update(attributes)
            return ordered
        case "Counter", dict(counts):
            return Counter(counts)
        case "complex", float(real), float(imaginary):
            return complex(real, imaginary)
        case "range", int(start), int(stop), int(step):
            return range(start, stop, step)
        case "RandomState", dict(state):
            generator = np.random.RandomState(0)
            generator.set_state(state)
            return generator
        case "torch", str(name), np.ndarray() as array:
            from healmpi.learning import saved_tensors

            return saved_tensors.put_together(name, array)
    raise ValueError("a saved value has an unknown type")
