"""Makes the actions of a node comparable with `==`, although they hold arrays."""

import numpy as np


def plain(value):
    """Return the value with lists in place of arrays, and tuples in place of named tuples."""
    if isinstance(value, np.ndarray):
        return value.tolist()
    if isinstance(value, tuple):
        return tuple(plain(item) for item in value)
    if isinstance(value, list):
        return [plain(item) for item in value]
    return value
