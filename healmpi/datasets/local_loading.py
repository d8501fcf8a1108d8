"""Loads a data set of which this rank has only its own files, or none.

Nodes are numbered in the order of their owners' names. There is no accuracy by class. Delta Lake,
`data.owner`, `data.test_samples`, backdoor attacks, padded tokens and custom tasks with `prepare`
are refused, and overlapping windows need a test file. `healmpi export-model` needs no data.
"""

from collections.abc import Callable
from dataclasses import replace

import numpy as np

from healmpi.datasets.data import Dataset
from healmpi.datasets.ranks import Peers
from healmpi.settings import UsageError


def loaded(peers: Peers, load: Callable[[], Dataset], has_files: bool) -> Dataset:
    """The data set with this rank's samples. All ranks raise the same UsageError, or none does.

    - load: reads and checks this rank's files; it is not called on a rank without files, which gets
      a data set without samples
    """
    if not has_files:
        # This rank gets what the readers of the others send, so it must know their records.
        import healmpi.datasets.arrays.files
        import healmpi.datasets.tables.cells
        import healmpi.datasets.tables.questions
        import healmpi.datasets.tables.summary  # noqa: F401

    data = None
    with peers.together(is_idle=not has_files):
        if has_files and (data := load()).census is None:
            raise UsageError(
                "data.local",
                True,
                f"the data set {data.name!r} must be made by split or dataset with `sites`",
            )
    with peers.together():
        hollow = next(filter(None, peers.gather("description", data and _without_samples(data))))
    if data is None:
        assert hollow.sites is not None
        return replace(hollow, sites=hollow.sites._replace(peers=peers))
    return data


def _without_samples(data: Dataset) -> Dataset:
    """What is the same on all ranks."""
    assert data.sites is not None
    x = np.zeros((0, *data.train_x.shape[1:]), data.train_x.dtype)
    y = np.zeros((0, *data.train_y.shape[1:]), data.train_y.dtype)
    extras = {name: extra[:0].copy() for name, extra in data.train_extras.items()}
    return replace(
        data,
        train_x=x,
        train_y=y,
        test_x=x,
        test_y=y,
        owners=np.zeros(0, np.int64),
        test_owners=np.zeros(0, np.int64),
        train_extras=extras,
        test_extras=extras,
        train_gaps=None if data.train_gaps is None else np.zeros(x.shape, bool),
        augment=None,
        sites=data.sites._replace(peers=Peers()),
    )
