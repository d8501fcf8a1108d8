"""Write a folder of files so that the old content stays until the new one is complete.

    with Folder(out, ".manifest") as folder:        # nothing in `out` changes yet
        folder.save("figures/a.png", data)
        folder.swap()                               # replaces the files of the previous call

New files are written to a hidden folder in `out`, on the same file system, and then renamed. So
`out` may be a link or the current directory, and other files in it stay. The manifest lists the
files that were written by earlier calls. Only these are replaced or removed. If a new file would
overwrite any other file, an error is raised before anything is replaced.
"""

import contextlib
import os
import shutil
import signal
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.files import atomic

_UNFINISHED = ".unfinished-"

_LEFT_BEHIND_S = 24 * 3600.0
"""Unfinished folders that are older than this belong to killed processes."""


class Folder:
    """One replacement of the content of a folder; a context manager.

    `out` stays as it was until `swap` is called.

    first: the main file, such as index.html; the constructor checks that it can be written.
    """

    def __init__(self, out: Path, manifest: str, first: str = ""):
        """Raises AnalysisError if `out` is a file, a dangling link, or cannot be written."""
        self.out, self._manifest = out, manifest
        self._names: list[str] = []
        if out.is_symlink() and not out.exists():
            raise AnalysisError(f"{out} is a dangling link; -o must name a folder")
        if out.exists() and not out.is_dir():
            raise AnalysisError(f"{out} is a file; -o must name a folder")
        nearest = next(place for place in (out, *out.absolute().parents) if place.exists())
        if not os.access(nearest, os.W_OK | os.X_OK):
            raise AnalysisError(
                f"{nearest} cannot be written (Permission denied); choose another folder with -o"
            )
        self._ours = self._listed()
        if first:
            self._check(first)

    def __enter__(self) -> Folder:
        self._made = [place for place in (self.out, *self.out.parents) if not place.exists()]
        try:
            with self._named("made"):
                self.out.mkdir(parents=True, exist_ok=True)
            with self._named("written"):
                self._clear_leftovers()
                new = tempfile.mkdtemp(prefix=self._manifest + _UNFINISHED, dir=self.out)
                self._new = Path(new)
        except BaseException:
            self._remove_made()
            raise
        return self

    def __exit__(self, *_) -> None:
        shutil.rmtree(self._new, ignore_errors=True)
        self._remove_made()

    def _remove_made(self) -> None:
        for place in self._made:
            with contextlib.suppress(OSError):
                place.rmdir()  # fails if it is not empty, which is intended

    def _clear_leftovers(self) -> None:
        for path in self.out.glob(f"{self._manifest}{_UNFINISHED}*"):
            if path.is_dir() and time.time() - path.stat().st_mtime > _LEFT_BEHIND_S:
                shutil.rmtree(path, ignore_errors=True)

    def save(self, name: str, data: bytes | str) -> None:
        """Write a file of the new content. Raises AnalysisError.

        Text is encoded as UTF-8. It may quote file names that are not valid UTF-8; their invalid
        bytes are escaped.
        """
        path = self._new / name
        with self._named("written", name):
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(
                data if isinstance(data, bytes) else data.encode(errors="backslashreplace")
            )
        self._names.append(name)

    @contextlib.contextmanager
    def scratch(self) -> Iterator[Path]:
        """Provide a temporary folder for libraries that write to folders. Raises AnalysisError."""
        with self._named("written"), tempfile.TemporaryDirectory(dir=self._new) as place:
            yield Path(place)

    def swap(self) -> None:
        """Move all new files to their places, in the order of saving, and remove old ones.

        Raises AnalysisError, before anything is changed, if a new file would overwrite a file that
        is not in the manifest.
        """
        for name in self._names:
            self._check(name)
        with self._named("written"):
            # List old and new files, so that the manifest is right if the process is killed while
            # renaming.
            self._write_manifest([*self._names, *sorted(self._ours - set(self._names))])
            # Renaming needs no disk space, and signals are delayed until it is complete.
            with _signals_held():
                self._rename()

    def _rename(self) -> None:
        for name in self._names:
            (self.out / name).parent.mkdir(parents=True, exist_ok=True)
            os.replace(self._new / name, self.out / name)
        for name in self._ours - set(self._names):
            (self.out / name).unlink(missing_ok=True)
        self._write_manifest(self._names)
        folders = {(self.out / name).parent for name in self._ours} - {self.out}
        for folder in sorted(folders, reverse=True):
            with contextlib.suppress(OSError):
                folder.rmdir()

    # The manifest.

    def _write_manifest(self, names: list[str]) -> None:
        with atomic.replacing(self.out / self._manifest, self._new / self._manifest) as new:
            new.write_text("\n".join(names) + "\n", encoding="utf-8", errors="surrogateescape")

    def _listed(self) -> set[str]:
        path, text = self.out / self._manifest, ""
        with self._named("read"):
            if path.is_file():
                text = path.read_text(encoding="utf-8", errors="surrogateescape")
        # A manipulated manifest must not affect files outside the folder.
        out, names = self.out.resolve(), filter(None, text.splitlines())
        return {name for name in names if (self.out / name).resolve().is_relative_to(out)}

    def _check(self, name: str) -> None:
        """Raise AnalysisError if something that is not in the manifest has this name."""
        path = self.out / name
        inside = [one for one in path.parents if one != self.out and one.is_relative_to(self.out)]
        found = [one for one in inside if one.is_symlink() or (one.exists() and not one.is_dir())]
        if path.is_dir() or ((path.exists() or path.is_symlink()) and name not in self._ours):
            found.append(path)
        if found:
            raise AnalysisError(
                f"{found[0]} was not written by healmpi-report and will not be overwritten; "
                "choose another folder with -o"
            )

    @contextlib.contextmanager
    def _named(self, what: str, name: str = "") -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise AnalysisError(
                f"{self.out / name} cannot be {what} ({error.strerror}); choose another folder "
                "with -o"
            ) from None


@contextlib.contextmanager
def _signals_held() -> Iterator[None]:
    """Delay signals that would end the program until the block is complete.

    They are recorded, not blocked: the system would deliver a blocked signal to a thread of a
    numerical library.
    """
    if threading.current_thread() is not threading.main_thread():
        yield  # Python handles signals only in the main thread
        return
    noted: list[int] = []
    handlers = {
        number: signal.signal(number, lambda number, _: noted.append(number))
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    }
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)
        for one in noted:
            signal.raise_signal(one)
