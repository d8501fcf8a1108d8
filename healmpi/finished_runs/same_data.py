"""Reads the data of a finished run again, and refuses if they are now read differently.

Its models fit only the features, the split, the scaling and the classes that they were trained with.
"""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from healmpi.config.configuration import Config
from healmpi.datasets import corrections
from healmpi.results.schema import MEMORY_FORMAT, UNRECORDED
from healmpi.runs import computation, stored_reading
from healmpi.runs.preparation import Prepared, without_clock
from healmpi.settings import UsageError

WAY_OUT = "healmpi 0.6.0 reads the data as the run did, and can export and replay it"


def prepared(
    results: Path, provenance: Mapping[str, Any], rebuilt: Callable[[], Config]
) -> Prepared:
    """All nodes of the run, with their data. rebuilt: returns its configuration. Raises UsageError."""
    version = provenance.get("computation") or UNRECORDED
    way_out = WAY_OUT if version < computation.VERSION else "its own version of healmpi can read it"
    with corrections.recording() as made:
        try:
            config = rebuilt()
            stored_reading.keep_label(config, stored_reading.label_of(provenance))
            run = without_clock(config)
        except UsageError as error:
            if version >= computation.VERSION or error.args[0] == "OUT.h5":
                raise
            # Readers refuse some files that earlier versions have misread.
            raise UsageError(f"{error}. If the files are unchanged, {WAY_OUT}") from error
    changes = [correction.text for correction in sorted(made) if correction.since > version]
    if why := "; ".join(changes) or stored_reading.difference(provenance, run.data):
        allowed = f"its data are now read differently ({why}); {way_out}"
        raise UsageError("OUT.h5", str(results), allowed)
    if run.learner is not None:
        run.learner.keep_memory_format(provenance.get(MEMORY_FORMAT, ""))
    return run
