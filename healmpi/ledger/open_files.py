"""Appends to the files of a ledger, and keeps as many of them open as `ulimit -n` allows."""

import os
import resource
from pathlib import Path

OTHER_FILES = 256
"""Room for the descriptors that a process has opened before those of its ledger."""


def wanted_limit(nodes: int, ranks: int) -> int:
    """The limit of open files with which a rank keeps both files of each of its nodes open."""
    return (2 * nodes + 2 * ranks + OTHER_FILES) * 4 // 3 + 1


def usable_descriptors(ranks: int) -> int:
    """The number below which a ledger may keep descriptors.

    A quarter of the limit, and two sockets for each rank, are left for the rest of the process.
    """
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0] * 3 // 4 - 2 * ranks


class OpenFiles:
    """The files to which a rank appends. Its methods raise OSError.

    - usable: a file stays open if its descriptor is below this number. The system hands out the
      lowest free one, so the other files of the process count too.

    The first files stay open, and the others are opened for each write. Nodes write in turn, so
    closing the file that was used longest ago would close the one that is needed next.
    """

    def __init__(self, usable: int = 0):
        self._usable = usable
        self._kept: dict[Path, tuple[int, os.stat_result]] = {}

    def append(self, path: Path, *pieces: bytes | memoryview) -> None:
        """Append bytes to an existing file. Afterwards other machines can read them."""
        file = self._descriptor(path)
        try:
            for piece in pieces:
                rest = memoryview(piece).cast("B")
                while rest:
                    rest = rest[os.write(file, rest) :]
        finally:
            # NFS sends the data to its server whenever any descriptor of the file is closed.
            os.close(file)

    def _descriptor(self, path: Path) -> int:
        """A descriptor of the file that now has this name. The caller closes it."""
        if path in self._kept:
            file, opened = self._kept[path]
            # Records would be lost in a file that has been removed or replaced.
            if os.path.samestat(opened, os.stat(path)):
                return os.dup(file)
            os.close(self._kept.pop(path)[0])
        file = os.open(path, os.O_WRONLY | os.O_APPEND)
        if file >= self._usable:
            return file
        self._kept[path] = file, os.fstat(file)
        return os.dup(file)

    def close(self) -> None:
        while self._kept:
            _, (file, _) = self._kept.popitem()
            os.close(file)
