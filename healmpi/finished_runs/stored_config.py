"""Rebuilds the configuration of a finished run from what its results file stores."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from healmpi.config.catalogue import DIGEST
from healmpi.config.configuration import Config
from healmpi.config.identity import Identity
from healmpi.settings import UsageError


def rebuilt(
    results: Path,
    identity: Identity,
    folder: Path | None,
    ranks: int = 1,
    sections: Mapping[str, Any] | None = None,
    needs_samples: bool = True,
) -> Config:
    """The resolved configuration. Raises UsageError if an input file of the run has changed.

    - folder: where the relative paths of the configuration start
    - sections: tables that replace those of the run
    - needs_samples: if False, the files of `data.local` are not looked for
    """
    table = {title: dict(values) for title, values in identity.config.items()}
    config = Config.from_table({**table, **(sections or {})}, folder)
    config = (config if needs_samples else config.without_local_files()).resolve(ranks)
    sources = dict(config.identity().sources)
    if config.data.local and not needs_samples:
        sources.pop(f"samples{DIGEST}", None)
    if changed := Identity(identity.config, sources).difference(identity):
        allowed = f"the run's input files must be unchanged, but {changed}"
        raise UsageError("OUT.h5", str(results), allowed)
    return config
