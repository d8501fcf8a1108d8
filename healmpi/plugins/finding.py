"""Finds the classes that options name: shipped ones by name, custom ones as "module:Name".

    discover(package, Base)           classes in the modules of a package, by name
    find(field, "tree:Tree")          from tree.py in the current folder, or an installed package
    find(field, "~/w/tree.py:Tree")   from this file
    find(field, text)                 an object that `objects.offered` has given this text

Files and packages in the current folder take precedence over installed ones with the same name.
Their names in `sys.modules` get a prefix, so a file called test.py does not hide Python's module
`test` from other code.
"""

import contextlib
import functools
import hashlib
import importlib
import importlib.machinery
import importlib.util
import inspect
import os
import pkgutil
import sys
import traceback
import zlib
from collections.abc import Callable, Collection, Iterator
from contextvars import ContextVar
from dataclasses import fields
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

from healmpi.plugins import global_generators, objects
from healmpi.settings import Section, UsageError, can_be_option, hints_of

_BESIDE: ContextVar[Path | None] = ContextVar("beside", default=None)

PREFIX = "healmpi_own_"
"""Prefix of the module names of files from the current folder."""


class Source(NamedTuple):
    """The file of a custom class or function, and its SHA-256 in hexadecimal; '': unknown."""

    file: str
    sha256: str


NO_SOURCE = Source("", "")


@contextlib.contextmanager
def beside(folder: Path | None) -> Iterator[None]:
    """Context manager: look in `folder` for files that are not in the current folder.

    `folder` contains the configuration that names these files.
    """
    token = _BESIDE.set(folder)
    try:
        yield
    finally:
        _BESIDE.reset(token)


def path_of(text: str) -> Path:
    """Resolve a path that the user has given.

    '~' is the home folder. A relative path starts from the current folder or, if it does not exist
    there, from the folder of the configuration.
    """
    path, folder = Path(os.path.expanduser(text)), _BESIDE.get()
    if folder is None or not text or path.is_absolute() or path.exists():
        return path
    return folder / path if (folder / path).exists() else path


def discover[Base](
    package: ModuleType, base: type[Base], skipped: Collection[str] = ()
) -> dict[str, type[Base]]:
    """Return the classes in a package, at any depth, that derive from `base` and have a name.

    They are sorted by name.

    - skipped: modules without such a class that are not to be imported
    """
    found: dict[str, type[Base]] = {}
    for entry in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        if entry.name in skipped:
            continue
        module = importlib.import_module(entry.name)
        for value in vars(module).values():
            if not (
                isinstance(value, type)
                and issubclass(value, base)
                and value.__module__ == module.__name__
            ):
                continue
            name = str(getattr(value, "name", ""))
            assert name not in found, f"{name} is declared twice"
            if name:
                found[name] = value
    return dict(sorted(found.items()))


def find(field: str, text: str, base: type | None = None) -> Any:
    """Return the class or function that "module:Name" names. Raises UsageError.

    - base: required base class; None: any callable is accepted
    """
    derived = f"derived from {_public_name(base)}" if base else ""
    if offer := objects.offer_of(text):
        if base is not None and not (
            isinstance(offer.value, type) and issubclass(offer.value, base)
        ):
            raise UsageError(field, text, f"expected a class {derived}")
        return offer.value
    if objects.is_of_session(text):
        raise UsageError(field, text, objects.why_missing(text))
    module_name, colon, name = text.rpartition(":")
    if not (colon and module_name and name):
        raise UsageError(field, text, "expected 'module:Name' or 'file.py:Name'")
    module = _module(field, text, module_name)
    found = getattr(module, name, None)
    where = getattr(module, "__file__", None) or module_name
    if base is not None and not (isinstance(found, type) and issubclass(found, base)):
        raise UsageError(field, text, f"{where} must have a class {name} {derived}")
    if not callable(found):
        raise UsageError(field, text, f"{where} must have a function or class {name}")
    return found


def module_of(field: str, text: str) -> ModuleType:
    """Return the module in which `find` has found "module:Name"."""
    name = text.rpartition(":")[0]
    return sys.modules[name] if objects.offer_of(text) else _module(field, text, name)


def _public_name(kind: type) -> str:
    """The name under which the manual shows a class: that in its package, if it is there too."""
    package = kind.__module__.rpartition(".")[0]
    is_exported = getattr(sys.modules.get(package), kind.__name__, None) is kind
    return f"{package if is_exported else kind.__module__}.{kind.__qualname__}"


def _module(field: str, text: str, name: str) -> ModuleType:
    path, relative = _file(name), f"{name.replace('.', '/')}.py"
    # Python imports a package in the current folder, but not a file beside the configuration.
    is_beside = not Path(relative).is_file() and path_of(relative).is_file()
    if path is None and is_beside and _is_missing(name):
        name, path = str(path_of(relative)), path_of(relative).absolute()
    if path is not None and not path.is_file():
        raise UsageError(field, text, f"the file {path} does not exist")
    file = path or Path.cwd() / relative
    where = f"cannot import {path}"
    if path is None:
        where = f"cannot import module {name!r}, and there is no file {file}"
    try:
        with importable_here(), global_generators.while_imported():
            return _loaded(name, path) if path else importlib.import_module(name)
    except (Exception, SystemExit) as error:
        what = f"{type(error).__name__}: {error}{_line(error, file)}"
        raise UsageError(field, text, f"{where} ({what})") from error


def _file(name: str) -> Path | None:
    """Return the custom file that a module name refers to.

    None means that the caller must search the installed packages, then the current folder.
    """
    if name.endswith(".py"):
        return Path(os.path.abspath(path_of(name)))
    path = Path.cwd() / f"{name}.py"
    return path if path.is_file() else _hidden_file(name)


def _is_missing(name: str) -> bool:
    """Whether no installed package has this name."""
    try:
        return importlib.util.find_spec(name.split(".")[0]) is None
    except ImportError, ValueError:
        return False


def _hidden_file(name: str) -> Path | None:
    """Return a module's file in a local folder that an installed package of the same name hides.

    healmpi itself cannot be replaced in this way.
    """
    top, *inner = name.split(".")
    folder = Path.cwd() / top
    if top == "healmpi" or not all((top, *inner)) or not folder.is_dir():
        return None
    spec = importlib.util.find_spec(top)
    if spec is None or str(folder) in (spec.submodule_search_locations or ()):
        return None
    place = folder.joinpath(*inner)
    files = (place / "__init__.py", place.with_name(f"{place.name}.py"))
    return next(filter(Path.is_file, files), None)


def _line(error: BaseException, path: Path) -> str:
    """Return ", line N" for the line of `path` that raised the error; '' if there is none."""
    frames = traceback.extract_tb(error.__traceback__)
    lines = [frame.lineno for frame in frames if frame.filename == str(path)]
    return f", line {lines[-1]}" if lines else ""


def _loaded(name: str, path: Path) -> ModuleType:
    """Return the module of a file. Each file is loaded only once."""
    here = path.parent == Path.cwd()
    if name.endswith(".py"):
        # Files with the same name in different folders are different modules.
        name = path.stem if here else f"{path.stem}_{zlib.crc32(os.fsencode(path)):08x}"
        if not here and str(path.parent) not in sys.path:
            # Let the file import its neighbours. The folder comes last, so it hides no installed
            # package.
            sys.path.append(str(path.parent))
    known = sys.modules.get(PREFIX + name)
    if known is not None and getattr(known, "__file__", None) == str(path):
        return known
    top, dot, _ = name.partition(".")
    if dot or path.name == "__init__.py":
        _load_folder(PREFIX + top, Path.cwd() / top)
        return importlib.import_module(PREFIX + name)
    return _load(importlib.util.spec_from_file_location(PREFIX + name, path))


def _load_folder(name: str, folder: Path) -> None:
    """Load a package, or a folder without __init__.py, under another name."""
    start, inside = folder / "__init__.py", [str(folder)]
    if list(getattr(sys.modules.get(name), "__path__", ())) == inside:
        return
    if start.is_file():
        _load(
            importlib.util.spec_from_file_location(name, start, submodule_search_locations=inside)
        )
    else:
        spec = importlib.machinery.ModuleSpec(name, None, is_package=True)
        spec.submodule_search_locations = inside
        sys.modules[name] = importlib.util.module_from_spec(spec)


def _load(spec: importlib.machinery.ModuleSpec | None) -> ModuleType:
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules[spec.name] = module
    try:
        spec.loader.exec_module(module)
    except BaseException:
        del sys.modules[spec.name]
        raise
    return module


def search_here() -> None:
    """Make files in the current folder importable from now on, with the lowest precedence."""
    with contextlib.suppress(OSError):  # the folder is gone
        folder = os.getcwd()
        if folder not in sys.path:
            sys.path.append(folder)


@contextlib.contextmanager
def importable_here() -> Iterator[None]:
    """Context manager: files in the current folder can be imported, with the lowest precedence."""
    folder = str(Path.cwd())
    sys.path.append(folder)
    importlib.invalidate_caches()
    try:
        yield
    finally:
        sys.path.reverse()
        sys.path.remove(folder)
        sys.path.reverse()


def check_settings(field: str, text: str, kind: Any) -> None:
    """Raise UsageError unless the `Settings` of a custom class are a valid configuration section.

    - field, text: the option that names the class, and its value
    - kind: the `Settings` class
    """
    is_section = isinstance(kind, type) and issubclass(kind, Section)
    if not is_section or "__dataclass_fields__" not in vars(kind):
        how = "its Settings must be a class derived from healmpi.settings.Section"
        raise UsageError(
            field, text, f"{how} and decorated with @dataclass(frozen=True, slots=True)"
        )
    for item in fields(kind):
        if "doc" not in item.metadata:
            how = "each option of its Settings must be made with healmpi.settings.option"
            raise UsageError(field, text, f"{how}; {item.name} is not")
        if not can_be_option(hints_of(kind)[item.name]):
            types = "int, float, str, bool, a tuple of one of these (tuple[int, ...]), or dict"
            how = f"each option of its Settings must be {types}"
            raise UsageError(field, text, f"{how}; {item.name} has another type")


def source_of(chosen: Callable[..., Any], text: str = "") -> Source:
    """Return the source file of a class or function, with its hash.

    - text: the value of the option that names it
    """
    offer = objects.offer_of(text)
    if offer and offer.sha256:
        return Source("", offer.sha256)
    try:
        return file_source(Path(inspect.getsourcefile(chosen) or ""))
    except TypeError, OSError:
        return NO_SOURCE


def file_source(path: Path) -> Source:
    """Return the path and hash of a file; NO_SOURCE if it cannot be read."""
    try:
        found = path.stat()
        return Source(str(path), _digest(path, found.st_ino, found.st_size, found.st_mtime_ns))
    except OSError:
        return NO_SOURCE


@functools.lru_cache(maxsize=4096)
def _digest(path: Path, *changes: int) -> str:
    """Return the SHA-256 of a file as hexadecimal digits.

    The result is cached, because a suite needs the hash of a file many times.

    - changes: values that change with the file and thus invalidate the cached result
    """
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
