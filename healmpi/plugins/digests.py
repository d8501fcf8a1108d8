"""The digest of a Python object that has no file of its own, such as a class in a notebook.

It covers compiled code, and all that the code can reach: base classes, class attributes, defaults,
captured variables, the globals that it reads, and the arguments of a `functools.partial`. Addresses,
line numbers, comments and docstrings are left out, so it is the same in every process of one version
of Python.

It does not cover the code of installed packages, the contents of files that the code opens,
variables of the environment, or globals that are looked up by a computed name.
"""

import bisect
import dis
import enum
import functools
import hashlib
import importlib.util
import io
import itertools
import re
import sys
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path, PurePath
from types import CellType, CodeType, FunctionType, MappingProxyType, MethodType, ModuleType
from typing import Any, NamedTuple

import numpy as np

from healmpi.plugins import released_homes

LIBRARIES = {"torch", "numpy", "healmpi"} | set(sys.stdlib_module_names)
INSTALLED = {"site-packages", "dist-packages"}
"""Folders of installed packages."""

DISPLAYS = {"IPython", "ipykernel", "ipywidgets", "matplotlib", "tqdm", "logging", "mpi4py"}
"""Packages whose objects show or carry things. What they contain affects no result."""

_PLAIN = (type(None), bool, int, float, complex, str, bytes, bytearray)
_CODE = (FunctionType, MethodType, type, ModuleType)
_HANDLES = "torch.utils.hooks"
"""The module of the handles of hooks, which torch numbers across the process."""
_FILLERS = {"NOP", "EXTENDED_ARG", "PUSH_NULL", "NOT_TAKEN"}
"""Instructions that depend on the layout of the source, or on what else its file contains."""
_FUSED = re.compile("([A-Z]+_FAST)_([A-Z]+_FAST)")
_UNUSED_MEMBERS = {"_abc_impl", "__annotate_func__"}
"""Members that Python gives a class, and that affect no result."""


def digest_of(value: Any) -> str:
    """Return the SHA-256 of an object and of all that it refers to, as hexadecimal digits."""
    return _digest(value, {}, _parts)


def digest_of_data(value: Any) -> str:
    """Like `digest_of`, but without functions, classes and modules, and what they refer to."""
    return _digest(value, {}, lambda one: () if isinstance(one, _CODE) else _parts(one))


def late_imports(value: Any) -> tuple[str, ...]:
    """The names that the user's functions within an object import when they are called."""
    names: set[str] = set()

    def parts_of(one: Any) -> Iterable[Any]:
        if isinstance(one, FunctionType) and not _runs_library_code(one):
            members = "", *_names_in(one.__code__, "IMPORT_FROM")
            for module in filter(None, _names_in(one.__code__, "IMPORT_NAME")):
                names.update(f"{module}.{member}" for member in members)
        return () if _is_array(one) else _parts(one)

    _digest(value, {}, parts_of)
    return tuple(sorted(names))


def is_installed(module: str | None) -> bool:
    """Whether a loaded module belongs to an installed package or the standard library."""
    name = module or "builtins"
    if name == "__main__":  # its file may be that of the program that runs a notebook or script
        return False
    file = getattr(sys.modules.get(name), "__file__", None) or ""
    return name.partition(".")[0] in LIBRARIES or is_installed_file(file)


@functools.cache
def is_installed_file(file: str | Path) -> bool:
    """Whether a file or folder is among the installed packages."""
    return not INSTALLED.isdisjoint(PurePath(file).parts)


def _is_display(value: Any) -> bool:
    """Whether an object is a stream, a logger, a progress bar, a figure or a part of IPython."""
    packages = {str(kind.__module__).partition(".")[0] for kind in type(value).__mro__}
    return issubclass(type(value), io.IOBase) or not DISPLAYS.isdisjoint(packages)


def codes_in(code: CodeType) -> Iterator[CodeType]:
    """Yield some code, and that of the functions and classes within it."""
    yield code
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from codes_in(inner)


@functools.lru_cache(maxsize=1024)
def _names_in(code: CodeType, *operations: str) -> tuple[str, ...]:
    """The sorted names to which some code, or the code within it, applies these operations."""
    steps = (step for one in codes_in(code) for step in dis.get_instructions(one))
    return tuple(sorted({step.argval for step in steps if step.opname in operations}))


def _global_names(code: CodeType) -> tuple[str, ...]:
    """The globals that some code reads. `self.data` does not read a global `data`."""
    return _names_in(code, "LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS")


def _digest(
    value: Any, seen: dict[int, tuple[int, Any]], parts_of: Callable[[Any], Iterable[Any]]
) -> str:
    """seen: by id, the number of each visited object, and the object, which keeps the id in use."""
    found, waiting = hashlib.sha256(), [value]
    while waiting:
        one = waiting.pop()
        if type(one) in _PLAIN:
            found.update(f"{one!r};".encode(errors="backslashreplace"))
        elif type(one) is memoryview:
            found.update(one)
        elif id(one) in seen:
            found.update(f"again {seen[id(one)][0]};".encode())
        elif type(one) in (set, frozenset):  # their order differs between processes
            members = (
                repr(m) if type(m) in _PLAIN else _digest(m, dict(seen), parts_of) for m in one
            )
            waiting.append(("set", *sorted(members)))
        else:
            if type(one) not in (tuple, CodeType):  # Python may or may not share equal ones
                seen[id(one)] = len(seen), one
            parts = list(parts_of(one))
            found.update(f"{type(one).__name__} of {len(parts)};".encode())
            waiting += reversed(parts)
    return found.hexdigest()


def _parts(value: Any) -> Iterable[Any]:
    """What an object consists of."""
    if type(value) in (list, tuple):
        return list(value)
    if type(value) in (dict, MappingProxyType):
        return [part for pair in value.items() for part in pair]
    if isinstance(value, CodeType):
        return _parts_of_code(value)
    if isinstance(value, FunctionType):
        return _parts_of_function(value)
    if isinstance(value, type):
        return _parts_of_class(value)
    if isinstance(value, ModuleType):
        return [released_homes.name_of(value)]
    if isinstance(value, MethodType):
        return [value.__self__, value.__func__]
    if isinstance(value, property):
        return [value.fget, value.fset]
    if isinstance(value, functools.cached_property):
        return [value.func]
    if isinstance(value, classmethod | staticmethod):
        return [value.__wrapped__]
    if _is_display(value) or isinstance(value, weakref.ref) or type(value).__module__ == _HANDLES:
        return []
    return _parts_of_array(value) if _is_array(value) else _parts_of_instance(value)


def _parts_of_code(code: CodeType) -> Iterator[Any]:
    yield code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount, code.co_varnames
    yield code.co_flags & 0x2C  # *args, **kwargs, generator
    steps = [*_steps(code)]
    place = functools.partial(bisect.bisect_left, [step.offset for step in steps])
    for step, after in zip(steps, [*steps[1:], steps[-1]], strict=True):
        if after.argval != "__firstlineno__":
            yield step.name
            yield place(step.argval) if step.is_jump else step.argval
    for entry in dis.Bytecode(code).exception_entries:  # type: ignore[attr-defined]
        yield place(entry.start), place(entry.end), place(entry.target)


class _Step(NamedTuple):
    offset: int
    name: str
    argval: Any
    is_jump: bool = False


def _steps(code: CodeType) -> Iterator[_Step]:
    """The instructions of some code. Python fuses two on one line into one; these are split."""
    for one in dis.get_instructions(code):
        name = one.opname.replace("_BORROW", "")
        if fused := _FUSED.fullmatch(name):
            yield _Step(one.offset, fused[1], one.argval[0])
            yield _Step(one.offset, fused[2], one.argval[1])
        elif name not in _FILLERS:
            yield _Step(one.offset, name, one.argval, one.opcode in dis.hasjump)


def _parts_of_function(function: FunctionType) -> Iterator[Any]:
    code, space = function.__code__, function.__globals__
    captured = [cell.cell_contents for cell in function.__closure__ or () if _is_filled(cell)]
    given = captured, function.__defaults__, function.__kwdefaults__
    if _runs_library_code(function):
        home = released_homes.home_of(space["__name__"], code.co_qualname)
        yield home, code.co_qualname, function.__qualname__
        # A library's decorator, or a function that it has made, may hold objects of the user.
        if "<locals>" in function.__qualname__ or not is_installed(function.__module__):
            yield given
        return
    yield from (code, given, vars(function))
    used = {name: space[name] for name in _global_names(code) if name in space}
    yield used
    attributes = sorted({name for one in codes_in(code) for name in one.co_names})
    yield list(_in_modules([*used.values(), *captured], attributes, set()))
    yield [_imported(name) for name in _names_in(code, "IMPORT_NAME")]


def _runs_library_code(function: FunctionType) -> bool:
    return "__name__" in function.__globals__ and is_installed(function.__globals__["__name__"])


def _is_filled(cell: CellType) -> bool:
    try:
        _ = cell.cell_contents
    except ValueError:
        return False
    return True


def _in_modules(values: Iterable[Any], names: list[str], visited: set[str]) -> Iterator[Any]:
    """What the names refer to in the custom modules among the values, as in `layers.Block`."""
    for one in values:
        name = one.__name__ if isinstance(one, ModuleType) else ""
        if name and name not in visited and not is_installed(name):
            visited.add(name)
            found = [vars(one)[name] for name in names if name in vars(one)]
            yield from (*found, *_in_modules(found, names, visited))


def _imported(name: str) -> bytes:
    """The source of a custom module that a function imports. It may not be loaded yet."""
    top, *inner = name.split(".")
    try:
        spec = None if top in LIBRARIES else importlib.util.find_spec(top)
    except ImportError, ValueError:
        spec = None
    if spec is None:
        return b""
    places = [Path(folder, *inner) for folder in spec.submodule_search_locations or ()]
    files = [file for one in places for file in (one / "__init__.py", one.with_suffix(".py"))]
    files = files or [Path(spec.origin or "")]
    return b"".join(f.read_bytes() for f in files if f.is_file() and not is_installed_file(f))


def _parts_of_class(kind: type) -> Iterator[Any]:
    # In a namespace without a name, Python gives classes the module "builtins".
    is_nameless = kind.__module__ == "builtins" and FunctionType in map(type, vars(kind).values())
    if is_installed(kind.__module__) and "<locals>" not in kind.__qualname__ and not is_nameless:
        yield released_homes.of_class(kind)
        return
    yield kind.__name__, kind.__bases__
    for name, member in sorted(vars(kind).items()):
        # Python adds names with underscores, and some of them only when a class is used.
        is_code = callable(member) or isinstance(member, classmethod | property)
        if name == "__dataclass_fields__":
            yield [(one.name, one.default, one.metadata) for one in member.values()]
        elif name not in _UNUSED_MEMBERS and (is_code or not name.startswith("__")):
            yield name, member


def _is_array(value: Any) -> bool:
    """Whether an object is a tensor, or an array of numbers."""
    torch = sys.modules.get("torch")
    if torch and isinstance(value, torch.Tensor):
        return True
    return isinstance(value, np.ndarray) and not value.dtype.hasobject


def _parts_of_array(value: Any) -> list[Any]:
    if isinstance(value, np.ndarray):
        memory = np.ascontiguousarray(value).reshape(-1).view(np.uint8)
        return [str(value.dtype), value.shape, memory.data]
    try:
        plain = value.detach().cpu().to_dense().resolve_conj().resolve_neg()
        plain = plain.dequantize() if plain.is_quantized else plain
        memory = plain.contiguous().reshape(-1).view(sys.modules["torch"].uint8).numpy()
    except RuntimeError, ValueError:  # it has no memory that can be read
        return [str(value.dtype)]
    return [str(value.dtype), tuple(value.shape), value.requires_grad, memory.data]


def _parts_of_instance(value: Any) -> list[Any]:
    """What `pickle` would store, which leaves out caches."""
    if isinstance(value, enum.Enum):
        return [type(value), value.name, value.value]
    if type(value).__module__ == "healmpi.messages" and isinstance(value, int):
        return [vars(value)]  # the number of a message kind depends on earlier declarations
    if isinstance(value, itertools.count):  # it cannot be pickled
        return [repr(value)]
    home, attributes = type(value).__module__, getattr(value, "__dict__", {})
    if is_installed(home) and "__wrapped__" in attributes:  # a compiled or cached function
        return [type(value), attributes["__wrapped__"]]
    if home.startswith("torch.jit") and hasattr(value, "code"):  # TorchScript
        return [value.code, value.state_dict() if hasattr(value, "state_dict") else None]
    try:
        reduced = value.__reduce_ex__(4)
    except Exception:  # it cannot be pickled, like a lock or an open file
        return [type(value), None if is_installed(home) else attributes]
    if isinstance(reduced, str):
        return [reduced]
    parts = [list(one) if isinstance(one, Iterator) else one for one in reduced]
    return [_without_hook_numbers(one) if type(one) is dict else one for one in parts]


def _without_hook_numbers(state: dict[Any, Any]) -> dict[Any, Any]:
    """torch numbers the hooks of all modules in a process."""
    return {
        name: list(one.values()) if "hooks" in str(name) and isinstance(one, Mapping) else one
        for name, one in state.items()
    }
