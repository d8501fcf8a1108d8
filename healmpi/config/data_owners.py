"""Counts the owners in the data: the only fact about a configuration that needs its samples."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from healmpi.config.resolution.draft import Draft
from healmpi.config.resolution.learning import resolve_data, resolve_model, resolve_task
from healmpi.config.sections import split_seed_of
from healmpi.learning import lack_of_memory
from healmpi.plugins.finding import file_source

_KNOWN: dict[str, int] = {}
"""Earlier counts, since a command may resolve a configuration several times."""


def count_owners(sections: Mapping[str, Any]) -> int:
    """Load the data set and return its number of owners; 0 if it has none. Raises UsageError."""
    draft = Draft(sections)
    seed = split_seed_of(sections)
    data = resolve_data(draft)
    resolve_model(draft, data, resolve_task(draft, data))
    with draft.choices["data"].called(f"load({seed})", OSError, MemoryError):
        files = [file_source(path).sha256 for path in map(Path, data.files())]
        mark = repr(
            (type(data), sections["data"], data.settings, data.wanted, data.pretrained, files)
        )
        if mark not in _KNOWN or not files:
            with lack_of_memory.of_samples(data):
                _KNOWN[mark] = len(data.load(seed).owner_names)
    return _KNOWN[mark]
