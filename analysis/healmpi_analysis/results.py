"""Load the folder healmpi/results under this module's name, without importing healmpi.

The analysis opens and checks results files with the same code as healmpi. That folder is in the
checkout, or is installed beside this package. The wheel of the analysis alone contains a copy as
`results/`, which Python prefers to this file. A symbolic link would not survive a checkout on
Windows.
"""

from __future__ import annotations

import importlib.util
import sys
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from healmpi.results import *  # noqa: F403
    from healmpi.results import parts as parts
    from healmpi.results import peer_log as peer_log
    from healmpi.results import reader as reader


def _replace_this_module() -> None:
    for parent in Path(__file__).resolve().parents[1:3]:
        file = parent / "healmpi" / "results" / "__init__.py"
        if file.is_file():
            spec = importlib.util.spec_from_file_location(__name__, file)
            assert spec is not None and spec.loader is not None
            sys.modules[__name__] = module = importlib.util.module_from_spec(spec)
            spec.loader.exec_module(module)
            return
    raise ImportError(
        "healmpi/results is missing: install the analysis with `pip install ./analysis`"
    )


_replace_this_module()
