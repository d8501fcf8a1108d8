"""What the callbacks report: a trainer's figures, and why a site ends before its team."""

from __future__ import annotations

import contextlib
import logging
import threading
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")


def record_figures(record: Callable[..., None], figures: Mapping[Any, Any]) -> None:
    """Give `Peer.record` those that it takes. Trainers also log texts, tables and long names."""
    for name, value in figures.items():
        with contextlib.suppress(UsageError):
            record(**{str(name): value})


@contextlib.contextmanager
def naming_cause(stops_early: bool, counts_epochs: bool) -> Iterator[None]:
    """Add the cause to the warning of `close`, which alone knows whether the models agree."""
    thread = threading.get_ident()

    def add_cause(record: logging.LogRecord) -> bool:
        if threading.get_ident() == thread and "may not be the team's" in record.msg:
            if stops_early:
                record.msg = f"early stopping ends only this site's training, and {record.msg}"
            elif counts_epochs:
                record.msg += ". Each site makes its own epochs; with `max_steps`, all end together"
        return True

    LOG.addFilter(add_cause)
    try:
        yield
    finally:
        LOG.removeFilter(add_cause)
