"""Refuses a table that is too large before it is parsed. Its size counts after decompression."""

from pathlib import Path

from . import packed


def read_within(path: Path, largest_mb: int) -> bytes:
    """The unpacked bytes of a file. Raises ValueError with a sentence, and OSError."""
    with packed.opened(path) as stream:
        data = stream.read(largest_mb * 10**6 + 1)
    if len(data) > largest_mb * 10**6:
        raise ValueError(f"it has more than {largest_mb} MB; keep only the part that you need")
    return data
