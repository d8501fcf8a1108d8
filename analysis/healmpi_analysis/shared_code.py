"""Load folders of healmpi as packages of the analysis, without importing healmpi.

The analysis opens, checks and replaces files with the same code as healmpi: `results/` and
`files/`. These folders are in the checkout, or are installed beside this package. The wheel of the
analysis alone contains copies, which Python prefers to `results.py` and `files.py`. A symbolic link
would not survive a checkout on Windows.
"""

import importlib.util
import sys
from pathlib import Path


def replace_by_folder(module_name: str) -> None:
    """Replace the module healmpi_analysis.NAME, while it is imported, by the folder healmpi/NAME."""
    folder = module_name.rpartition(".")[2]
    for parent in Path(__file__).resolve().parents[1:3]:
        file = parent / "healmpi" / folder / "__init__.py"
        if file.is_file():
            spec = importlib.util.spec_from_file_location(module_name, file)
            assert spec is not None and spec.loader is not None
            sys.modules[module_name] = module = importlib.util.module_from_spec(spec)
            spec.loader.exec_module(module)
            return
    raise ImportError(
        f"healmpi/{folder} is missing: install the analysis with `pip install ./analysis`"
    )
