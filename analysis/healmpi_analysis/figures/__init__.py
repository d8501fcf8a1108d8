"""The figures of a report. catalogue.py lists them.

This package imports matplotlib in such a way that neither a matplotlibrc file nor MPLBACKEND can
break or change a report. A matplotlibrc that is not text, or an unknown backend, would end the
import of matplotlib with a traceback. So matplotlib is imported in the folder of its default
configuration. Then the user's configuration is applied as far as possible, for programs that also
draw their own figures.
"""

import contextlib
import importlib.util
import logging
import os
import sys
import warnings
from collections.abc import Iterator
from pathlib import Path


def _import_matplotlib() -> None:
    found = importlib.util.find_spec("matplotlib")
    if "matplotlib" in sys.modules or found is None or not found.submodule_search_locations:
        return
    backend = os.environ.pop("MPLBACKEND", None)
    try:
        # A matplotlibrc in the current directory has priority over all environment variables.
        with _inside(Path(found.submodule_search_locations[0]) / "mpl-data"):
            import matplotlib
    finally:
        if backend is not None:
            os.environ["MPLBACKEND"] = backend
    with _ignoring_errors():
        matplotlib.rc_file(matplotlib.matplotlib_fname())
    # Reading the default backend would import pyplot, so it is left as it is.
    with _ignoring_errors():
        matplotlib.rcParams.update({"backend": backend} if backend else {})


def _inside(folder: Path) -> contextlib.AbstractContextManager:
    """Change to this folder.

    Do nothing if the current directory was deleted, since it contains no matplotlibrc then.
    """
    try:
        Path.cwd()
    except OSError:
        return contextlib.nullcontext()
    return contextlib.chdir(folder)


@contextlib.contextmanager
def _ignoring_errors() -> Iterator[None]:
    """Suppress errors, warnings and log messages about the user's configuration."""
    before = logging.root.manager.disable
    logging.disable(logging.CRITICAL)
    try:
        with warnings.catch_warnings(), contextlib.suppress(Exception):
            warnings.simplefilter("ignore")
            yield
    finally:
        logging.disable(before)


_import_matplotlib()
