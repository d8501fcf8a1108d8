"""Finds the user's own files that custom code imports, directly or through other files.

It reads the source and imports nothing. So it also finds what a function imports when it is called,
and the answer does not depend on what else the process has loaded. Installed packages do not count.
"""

import ast
import functools
import importlib.util
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from types import ModuleType
from typing import NamedTuple

from healmpi.plugins import objects
from healmpi.plugins.digests import LIBRARIES, is_installed_file
from healmpi.plugins.finding import PREFIX, Source, file_source, importable_here, module_of
from healmpi.settings import UsageError

_NOT_OWN = LIBRARIES | {"__main__", "healmpi_analysis"}
_IMPORTERS = ("import_module", "__import__")


class Module(NamedTuple):
    """A module's name, and its file."""

    name: str
    file: Path


def imported_by(option: str, text: str) -> dict[str, Source]:
    """The own modules that the code named "module:Name" can load, by name. Raises UsageError.

    - option: the option that names it
    """
    offer = objects.offer_of(text)
    with importable_here():
        if offer and offer.sha256:  # its digest covers what is loaded already
            waiting = [one for name in offer.imports for one in _absolute(name, Path.cwd())]
        else:
            waiting = [*_as_own(module_of(option, text))]
        found: dict[str, Source] = {}
        while waiting:
            module = waiting.pop()
            if module.name not in found:
                source = found[module.name] = file_source(module.file)
                if _is_outdated(module, source):
                    why = f"{module.file} has been edited since this process imported it"
                    raise UsageError(option, text, f"{why}; reload it, or start Python again")
                waiting += _imports_of(module, source)
    return dict(sorted(found.items()))


def _as_own(module: ModuleType) -> Iterator[Module]:
    """A loaded module and the packages around it, unless they are installed."""
    name, file = module.__name__, getattr(module, "__file__", None)
    if file and name.partition(".")[0] not in _NOT_OWN and not is_installed_file(file):
        yield Module(name.removeprefix(PREFIX), Path(file))
    if package := sys.modules.get(name.rpartition(".")[0]):
        yield from _as_own(package)


def _imports_of(module: Module, source: Source) -> Iterator[Module]:
    """The own modules that a module imports."""
    folder, is_package = module.file.parent, module.file.stem == "__init__"
    packages = module.name.split(".")[: None if is_package else -1]
    for name in _names_in(source):
        parts, level = name.lstrip(".").split("."), len(name) - len(name.lstrip("."))
        if not level:
            yield from _absolute(name, folder)
        elif level <= len(packages):
            outer = packages[: len(packages) - level + 1]
            yield from _inside([module.file.parents[level - 1]], outer, parts)


def _absolute(name: str, beside: Path) -> Iterator[Module]:
    """The own modules that `import name` loads.

    - beside: where to look if Python does not find it yet, since code may extend `sys.path`
    """
    top, *inner = name.split(".")
    if top in _NOT_OWN:
        return
    try:
        spec = None if top == "*" else importlib.util.find_spec(top)
    except ValueError:  # a module that code has made has no file
        return
    if spec is None:
        yield from _inside([beside], [], [top, *inner])
        return
    origin = Path(spec.origin or "")
    if origin.suffix == ".py" and not is_installed_file(origin):
        yield Module(top, origin)
    yield from _inside(map(Path, spec.submodule_search_locations or ()), [top], inner)


def _inside(folders: Iterable[Path], outer: list[str], parts: Sequence[str]) -> Iterator[Module]:
    """The modules on the way from a package to its member `parts`; '*' stands for any.

    - folders, outer: those of the package, and the parts of its name
    """
    for folder in folders if parts and parts[0] else ():
        if is_installed_file(folder):
            continue
        for file in (*folder.glob(f"{parts[0]}.py"), *folder.glob(f"{parts[0]}/__init__.py")):
            name = file.stem if file.parent == folder else file.parent.name
            if name != "__init__":
                yield Module(".".join([*outer, name]), file)
        yield from _inside([folder / parts[0]], [*outer, parts[0]], parts[1:])


@functools.lru_cache(maxsize=4096)
def _names_in(source: Source) -> tuple[str, ...]:
    """The names that a file imports. Relative ones begin with dots."""
    try:
        waiting: list[ast.AST] = [ast.parse(Path(source.file).read_bytes())]
    except OSError, SyntaxError, ValueError:  # Python reports it, if the file is ever imported
        return ()
    names = []
    while waiting:
        match node := waiting.pop():
            case ast.If(test=test) if ast.unparse(test) == "__name__ == '__main__'":
                waiting += node.orelse
                continue
            case ast.Import():
                names += [one.name for one in node.names]
            case ast.ImportFrom():
                package = "." * node.level + (f"{node.module}." if node.module else "")
                names += [package + one.name for one in node.names]
            case ast.Call(func=ast.Name(id=called) | ast.Attribute(attr=called), args=[first, *_]):
                names += [_name_from(first)] if called in _IMPORTERS else []
        waiting += ast.iter_child_nodes(node)
    return tuple(names)


def _name_from(argument: ast.expr) -> str:
    """The name that an expression gives. One that is computed may be any module of its package."""
    match argument:
        case ast.Constant(value=str(name)) if all(
            map(str.isidentifier, name.lstrip(".").split("."))
        ):
            return name
        case (
            ast.JoinedStr(values=[ast.Constant(value=str(start)), *_])
            | ast.BinOp(left=ast.Constant(value=str(start)))
        ):
            return re.match(r"\.*(\w+\.)*", start)[0] + "*"  # type: ignore[index]
    return "*"


_SEEN: dict[Path, tuple[str, object]] = {}
"""File -> its digest when it was last read, and the spec of its module if that was loaded then."""


def _is_outdated(module: Module, source: Source) -> bool:
    """Whether a module was loaded before an edit. Its results would pass for those of the file."""
    named = (sys.modules.get(prefix + module.name) for prefix in (PREFIX, ""))
    loaded = next((one for one in named if getattr(one, "__file__", None) == source.file), None)
    spec = loaded and loaded.__spec__  # a reload makes a new one
    digest, earlier = _SEEN.get(module.file, (source.sha256, None))
    may_be_old = digest != source.sha256 and (earlier is None or earlier is spec)
    if loaded and may_be_old and not objects.is_current(vars(loaded), module.file):
        return True
    _SEEN[module.file] = source.sha256, spec
    return False
