"""Finds the frozen parameters of a peft model that training does not use.

peft trains a copy of each layer in `modules_to_save`, and keeps the original beside it. That of a
new head has random values, which differ between peers and change no result.
"""

import re
from collections.abc import Iterable

TRAINED_COPY = re.compile(r"\.modules_to_save\.[^.]+\.")


def replaced_by(trained: Iterable[str]) -> set[str]:
    """The names of the originals of these parameters."""
    copies = filter(TRAINED_COPY.search, trained)
    return {TRAINED_COPY.sub(".original_module.", name) for name in copies}
