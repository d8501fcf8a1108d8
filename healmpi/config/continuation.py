"""Gives a run the defaults that it began with, if they have changed since."""

from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

from healmpi.config.configuration import Config
from healmpi.config.identity import MAY_CHANGE, Identity, defaults_in
from healmpi.files.stored_options import Table, by_name, with_values
from healmpi.settings import UsageError


def kept_defaults(config: Config, stored: Identity) -> dict[str, Any]:
    """The values that make a configuration that of a stored run, for `Config.with_defaults`.

    They are those that the user has set in neither. There are none if more than these differ.
    """
    # The automatic number of nodes is that of a job's ranks, see `OutputPath.nodes`.
    usual_names = config.chosen.usual_names
    fixed = {usual_names.get(name, name) for name in config.given | stored.given} | {"run.nodes"}
    try:
        config, kept = _with_stored(config, stored.config, fixed)
    except UsageError:
        return {}
    return {} if kept and config.identity().difference(stored, MAY_CHANGE) else kept


def resolved(
    stored: Table, folder: Path | None, ranks: int = 1, needs_samples: bool = True
) -> Config:
    """Resolve a stored configuration. Raises UsageError.

    - folder: where its relative paths start
    - needs_samples: if False, the files of `data.local` are not looked for
    """
    # Some options are refused where they have no effect, unless they are at today's default.
    former = {
        option: today for option, value, first, today in defaults_in(stored) if value == first
    }
    config = Config.from_table(with_values(stored, former), folder)
    config = (config if needs_samples else config.without_local_files()).resolve(ranks)
    return _with_stored(config, stored, by_name(stored).keys() - former.keys())[0]


def _with_stored(
    config: Config, stored: Table, fixed: Collection[str]
) -> tuple[Config, dict[str, Any]]:
    """The configuration with each stored value that has an effect, and these values.

    - fixed: the options that stay as they are
    """
    there, values = Identity(stored, {}), config.identity({}).values_in(stored)
    common = values.keys() & by_name(config.to_table()).keys()
    kept: dict[str, Any] = {}
    # A value can give another option an effect, or another automatic value.
    while more := config.identity({}).differing(there).keys() & common - {*fixed, *kept}:
        kept |= {option: values[option] for option in sorted(more)}
        config = config.with_defaults(kept)
    return config, kept


def described(kept: Mapping[str, Any]) -> str:
    """Values by their options, for a message."""
    return ", ".join(f"{option} = {value!r}" for option, value in kept.items())
