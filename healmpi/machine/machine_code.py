"""Loads the machine code of a module that numba compiles, and caches it for later processes.

numba runs in a process of its own (compiler.py), and only if no cache has the code. Its own cache
would cost each process half a second and 150 MB, and is unpickled from any folder, whoever wrote it.

The cache is the first usable folder `healmpi.UID` in: the module's `__pycache__`, the user's cache
folder, the temporary folder. It is usable if it belongs to this user, and nobody else may write to
it. Without one, each process compiles. A file's name stands for the source and the processor, so
different machines can share a disk.
"""

import contextlib
import functools
import hashlib
import os
import secrets
import stat
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from healmpi.files import locks

ENTRY = "entry"
"""The name of the function in the machine code."""

COMPILE_S = 600
"""The deadline for compiling, which takes some seconds on an idle core."""

LOCK_WAIT_S = 120
"""After this wait for another process that compiles, a process compiles for itself."""

DIGEST_BYTES = 32

ROOT = Path(__file__).parents[2]


def load(sources: Sequence[Path]) -> int:
    """Return the address of a compiled function. It stays valid as long as the process lives.

    - sources: the module that calls `compiler.write_machine_code`, then those with its constants
    """
    import llvmlite.binding as llvm

    code = _code(sources[0], _file_name(sources))
    engine = llvm.create_mcjit_compiler(llvm.parse_assembly(""), target_machine())
    engine.add_object_file(llvm.ObjectFileRef.from_data(code))
    engine.finalize_object()
    address = engine.get_function_address(ENTRY)
    engine.detach()  # a thread may still run the code while Python ends
    return address


def target_machine() -> Any:
    """LLVM's description of this processor."""
    import llvmlite.binding as llvm

    llvm.initialize_native_target()
    llvm.initialize_native_asmprinter()
    triple, name, features = _processor()
    target = llvm.Target.from_triple(triple)
    return target.create_target_machine(name, features, opt=3, jit=True)


def _processor() -> tuple[str, str, str]:
    import llvmlite.binding as llvm

    features = llvm.get_host_cpu_features().flatten()
    if "+avx512f" in features:
        features += ",-prefer-256-bit"  # LLVM would use only half of each register
    return llvm.get_process_triple(), llvm.get_host_cpu_name(), features


def _file_name(sources: Sequence[Path]) -> str:
    import llvmlite

    files = [*sources, Path(__file__), Path(__file__).with_name("compiler.py")]
    texts = [file.read_bytes() for file in files]
    inputs = repr((texts, _processor(), llvmlite.__version__, object.__basicsize__))
    return f"{sources[0].stem}-{hashlib.sha256(inputs.encode()).hexdigest()[:32]}"


def _code(module: Path, name: str) -> bytes:
    """Of the processes that start together, one compiles while the others wait."""
    for parent in _cache_parents(module):
        with contextlib.ExitStack() as stack:
            try:
                folder = stack.enter_context(_private_folder(parent))
                opener = functools.partial(_open_in, folder)
                if code := _read(name, opener):
                    return code
                lock = stack.enter_context(open(f"{name}.lock", "ab", opener=opener))
            except OSError:
                continue
            locks.acquire(lock.fileno(), wait_s=LOCK_WAIT_S)
            if not (code := _read(name, opener)):
                code = _compile(module)
                _store(code, name, folder)
            return code
    return _compile(module)


def _cache_parents(module: Path) -> Iterator[Path]:
    yield module.with_name("__pycache__")
    of_user = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"))
    if of_user.is_absolute():
        yield of_user
    with contextlib.suppress(FileNotFoundError):  # no temporary folder can be written
        yield Path(tempfile.gettempdir())


@contextlib.contextmanager
def _private_folder(parent: Path) -> Iterator[int]:
    """Yield a descriptor, since somebody could exchange the folder at a path after the check."""
    path = parent / f"healmpi.{os.geteuid()}"
    parent.mkdir(exist_ok=True)
    path.mkdir(0o700, exist_ok=True)
    folder = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        if not _is_private(folder):
            raise PermissionError(f"another user could write to {path}")
        yield folder
    finally:
        os.close(folder)


def _is_private(descriptor: int) -> bool:
    status = os.fstat(descriptor)
    return status.st_uid == os.geteuid() and not status.st_mode & (stat.S_IWGRP | stat.S_IWOTH)


def _open_in(folder: int, name: str, flags: int) -> int:
    return os.open(name, flags | os.O_NOFOLLOW, 0o600, dir_fd=folder)


def _read(name: str, opener: Callable[[str, int], int]) -> bytes | None:
    """None if the file is missing or damaged, or if another user could have written it."""
    with contextlib.suppress(OSError), open(name, "rb", opener=opener) as file:
        digest = file.read(DIGEST_BYTES)
        code = file.read()
        if _is_private(file.fileno()) and hashlib.sha256(code).digest() == digest:
            return code
    return None


def _store(code: bytes, name: str, folder: int) -> None:
    """On a full disk nothing is stored, and the next process compiles again."""
    temporary = f"{name}.{secrets.token_hex(8)}"
    try:
        with open(temporary, "xb", opener=functools.partial(_open_in, folder)) as file:
            file.write(hashlib.sha256(code).digest() + code)
        os.replace(temporary, name, src_dir_fd=folder, dst_dir_fd=folder)
    except OSError:
        with contextlib.suppress(OSError):
            os.unlink(temporary, dir_fd=folder)


def _compile(module: Path) -> bytes:
    # The user's settings of numba are meant for the user's code.
    environment = {name: text for name, text in os.environ.items() if not name.startswith("NUMBA_")}
    environment["NUMBA_OPT"] = "0"  # compiler.py optimizes once, at the end
    environment["OPENBLAS_NUM_THREADS"] = "1"
    environment["PYTHONPATH"] = os.pathsep.join(map(str, [ROOT, *sys.path]))
    try:
        return subprocess.run(
            [sys.executable, "-P", "-S", module],
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=True,
            timeout=COMPILE_S,
            start_new_session=True,  # a signal that asks a job to save and stop must not end it
        ).stdout
    except (OSError, subprocess.SubprocessError) as error:
        output = getattr(error, "stderr", None) or b""
        reason = output.decode(errors="replace").strip() or error
        raise RuntimeError(f"numba could not compile {module}: {reason}") from error
