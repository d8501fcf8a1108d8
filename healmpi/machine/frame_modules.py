"""Makes `inspect` find the module of a stack frame without asking the file system.

While torch is imported, it calls `inspect.getframeinfo` for its operators. To find the frame's
module, `inspect.getmodule` resolves the path of each loaded module, folder by folder. That makes
17,000 calls on paths in each rank, more than all else in its start, and on a cluster they go to a
shared file system. Yet the frame's global variables already name the module.
"""

import inspect
import sys
from types import FrameType, ModuleType

_search_by_path = inspect.getmodule


def find_by_name() -> None:
    """Replace `inspect.getmodule` for the rest of this process. Its results stay the same."""
    inspect.getmodule = _getmodule


def _getmodule(object: object, _filename: str | None = None) -> ModuleType | None:
    if isinstance(object, FrameType):
        module = sys.modules.get(object.f_globals.get("__name__", ""))
        if getattr(module, "__file__", None) == object.f_code.co_filename:
            return module
    return _search_by_path(object, _filename)
