"""Loads data sets with `data.local` on ranks that are threads, each with a folder of its own."""

from __future__ import annotations

import shutil
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import numpy as np

from healmpi.datasets.data import Dataset
from healmpi.datasets.local_loading import loaded
from healmpi.datasets.ranks import Peers
from healmpi.datasets.splits import soundness
from healmpi.datasets.user_files import UserData
from healmpi.learning.task import Task
from healmpi.learning.tasks.classification import Classification
from healmpi.settings import NoSettings, UsageError
from healmpi.transport import plain


def on_ranks(count: int, work: Callable[[int, Peers], Any], sent: list | None = None) -> list:
    """What each rank returns, or its UsageError. sent: gets all that the ranks exchange."""
    barrier, slots = threading.Barrier(count, timeout=60), [b""] * count

    def rank(number: int) -> Any:
        def exchange(value: Any) -> list:
            slots[number] = plain.pack(value)
            if sent is not None:
                sent.append(value)
            barrier.wait()
            found = [*map(plain.unpack, slots)]
            barrier.wait()
            return found

        try:
            return work(number, Peers(exchange))
        except UsageError as error:
            return error
        except threading.BrokenBarrierError:
            return None  # another rank has raised an error, or has never come
        except BaseException:
            barrier.abort()
            raise

    with ThreadPoolExecutor(count) as pool:
        return [*pool.map(rank, range(count))]


class Folder:
    """A folder with the files of all owners, and a reader for it."""

    def __init__(
        self,
        kind: type[UserData],
        path: Path,
        task: Task | None = None,
        validation: float = 0.0,
        seed: int = 3,
        **options: object,
    ):
        self.kind, self.path, self.options = kind, path, options
        self.task, self.validation, self.seed = (
            task or Classification(NoSettings()),
            validation,
            seed,
        )

    def shared(self) -> Dataset:
        """The data set of a process that reads all files."""
        return self._validated(self._checked(self._reader(self.path)))

    def local(self, rank_of: Sequence[int], ranks: int = 0, sent: list | None = None) -> list:
        """The data set or the error of each rank. rank_of: the rank of each owner."""
        found = self._reader(self.path).found()

        def work(rank: int, peers: Peers) -> Dataset:
            home, files = self.path.with_name(f"{self.path.name}-{rank}"), []
            shutil.rmtree(home, ignore_errors=True)
            for one in found.files:
                path = home / one.path.relative_to(self.path)
                if is_here := rank_of[found.owners.index(one.owner)] == rank:
                    path.parent.mkdir(parents=True, exist_ok=True)
                    shutil.copy(one.path, path)
                files.append(one._replace(path=path, is_here=is_here))
            data = self._reader(home)
            data.peers = peers
            data.of_all_ranks = found._replace(files=tuple(files))
            return self._validated(loaded(peers, lambda: self._checked(data), rank in rank_of))

        return on_ranks(ranks or max(rank_of) + 1, work, sent)

    def refusal(self, rank_of: Sequence[int]) -> str:
        """The message of the error, which must be the same on all ranks."""
        errors = self.local(rank_of)
        assert all(isinstance(one, UsageError) for one in errors), errors
        (message,) = {*map(str, errors)}
        return message

    def assert_agrees(self, rank_of: Sequence[int], ranks: int = 0) -> Dataset:
        """Check that each rank has its part of the shared data set, which is returned."""
        whole = self.shared()
        for rank, own in enumerate(self.local(rank_of, ranks)):
            assert isinstance(own, Dataset), own
            owners = np.flatnonzero(np.array(rank_of) == rank)
            train = np.isin(whole.owners, owners)
            test = np.isin(whole.test_owners, [*owners, -1]) & bool(len(owners))
            for rows, names in (
                (train, ("train_x", "train_y", "owners")),
                (test, ("test_x", "test_y", "test_owners")),
            ):
                for name in names:
                    _assert_same(getattr(own, name)[:], getattr(whole, name)[:][rows], name)
            for name in ("mean", "std", "origin"):
                _assert_same(getattr(own, name), getattr(whole, name), name)
            for name in ("classes", "labels", "features", "input_shape", "owner_names", "sizes"):
                assert getattr(own, name) == getattr(whole, name), name
            assert own.summary() == whole.summary()
            assert self._facts(own) == self._facts(whole)
        return whole

    def _facts(self, data: Dataset) -> dict:
        self.task.prepare(data)
        return self.task.facts()

    def _reader(self, path: Path) -> UserData:
        data = self.kind(self.kind.Settings(folder=str(path), **self.options))
        data.wanted = self.task.targets
        return data

    def _checked(self, data: UserData) -> Dataset:
        found = data.load(self.seed)
        try:
            return soundness.checked(found, self.task)
        except ValueError as error:
            raise data.refused(str(error)) from error

    def _validated(self, data: Dataset) -> Dataset:
        return data.with_validation(self.validation, self.seed) if self.validation else data


def _assert_same(one: Any, other: Any, name: str) -> None:
    one, other = np.asarray(one), np.asarray(other)
    assert (one.dtype, one.shape, one.tobytes()) == (other.dtype, other.shape, other.tobytes()), (
        name
    )
