"""Asks the kernel how often files are opened."""

from __future__ import annotations

import ctypes
import os
import struct
from collections import Counter
from pathlib import Path

IN_CLOSE, IN_OPEN, IN_MODIFY = 0x18, 0x20, 0x2


class Opens:
    """Counts how often the files of a folder are opened, by Python or by HDF5."""

    def __init__(self, folder: Path):
        libc = ctypes.CDLL(None)
        self._events = libc.inotify_init1(os.O_NONBLOCK)
        # Equal events in a row count as one, so closing is watched too.
        events = IN_OPEN | IN_CLOSE | IN_MODIFY
        assert libc.inotify_add_watch(self._events, bytes(folder), events) >= 0

    def until_locked(self) -> Counter[str]:
        """The counts until a run has written to the lock file, or else until now."""
        data, found = os.read(self._events, 2**20), Counter[str]()
        os.close(self._events)
        while data:
            _, mask, _, length = struct.unpack_from("iIII", data)
            name, data = data[16 : 16 + length].rstrip(b"\0").decode(), data[16 + length :]
            if name == "lock" and mask & IN_MODIFY:
                break
            found[name] += bool(mask & IN_OPEN)
        return found
