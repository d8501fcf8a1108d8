"""Rebuilds the configuration of a finished run from what its results file stores."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from healmpi.config import continuation
from healmpi.config.catalogue import DIGEST
from healmpi.config.configuration import Config
from healmpi.config.identity import Identity
from healmpi.files.stored_options import with_values
from healmpi.settings import UsageError


def rebuilt(
    results: Path,
    identity: Identity,
    folder: Path | None,
    ranks: int = 1,
    options: Mapping[str, Any] | None = None,
    needs_samples: bool = True,
    edited: Sequence[str] = (),
) -> Config:
    """The resolved configuration. Raises UsageError if an input file of the run has changed.

    - folder: where the relative paths of the configuration start
    - options: values that replace those of the run, by 'section.field'
    - needs_samples: if False, the data files may be absent or changed
    - edited: the value of `run.edited_files`
    """
    table = with_values(identity.config, {**(options or {}), "run.edited_files": [*edited]})
    config = continuation.resolved(table, folder, ranks, needs_samples)
    require_same_files(results, config, identity, needs_samples)
    return config


def require_same_files(
    results: Path, config: Config, identity: Identity, with_samples: bool = True
) -> None:
    """Raise UsageError if an input file of a configuration differs from that of a finished run."""
    mine = config.identity()
    sources = dict(mine.sources)
    if not with_samples:
        sources.pop(f"samples{DIGEST}", None)
    if changed := Identity(identity.config, sources, edited=mine.edited).difference(identity):
        allowed = f"the run's input files must be unchanged, but {changed}"
        raise UsageError("OUT.h5", str(results), allowed)
