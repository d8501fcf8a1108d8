"""Lets mpi4py's wheels use the MPICH of Debian and Ubuntu, if MPI4PY_LIBMPI names it.

The wheels are linked to `libmpi.so.12`, which Debian calls `libmpich.so.12`. A link with the usual
name would have to be in the linker's search path, and a running process cannot change that path.
But the linker does not search for a name that a loaded library has. So this module loads a library
without code, which has the usual name and depends on Debian's library.

The format of that library is ELF64 (`man 5 elf`).
"""

import ctypes
import functools
import os
import struct
import tempfile
from pathlib import Path

USUAL_NAME = b"libmpi.so.12"
DEBIANS_NAME = "libmpich.so.12"

ELF_HEADER = struct.Struct("=24sQQQIHHHHHH")
SEGMENT = struct.Struct("=IIQQQQQQ")
DYNAMIC_ENTRY = struct.Struct("=qQ")
SYMBOL_BYTES = 24
PT_LOAD, PT_DYNAMIC, PT_GNU_STACK = 1, 2, 0x6474E551
DT_NULL, DT_NEEDED, DT_STRTAB, DT_SYMTAB, DT_SONAME = 0, 1, 5, 6, 14
READ_WRITE = 6


@functools.cache
def give_usual_name() -> None:
    """Call this before `mpi4py.MPI` is imported. Raises OSError if the library cannot be loaded."""
    library = Path(os.path.realpath(os.environ.get("MPI4PY_LIBMPI", "/")))
    if not library.name.startswith(DEBIANS_NAME):
        return
    with tempfile.NamedTemporaryFile(buffering=0) as alias:
        alias.write(_alias_of(library))
        ctypes.CDLL(alias.name)


def _alias_of(library: Path) -> bytes:
    """Return the content of a library that is called USUAL_NAME, and only depends on `library`."""
    with library.open("rb") as file:
        type_and_processor = file.read(24)

    # The parts in their order: header, three segments, symbols, names, dynamic entries.
    symbols_at = ELF_HEADER.size + 3 * SEGMENT.size
    symbols = bytes(SYMBOL_BYTES)
    names_at = symbols_at + len(symbols)
    names = b"\0" + USUAL_NAME + b"\0" + bytes(library) + b"\0"
    names += bytes(-len(names) % DYNAMIC_ENTRY.size)
    dynamic_at = names_at + len(names)
    entries = {
        DT_SONAME: 1,
        DT_NEEDED: len(USUAL_NAME) + 2,
        DT_STRTAB: names_at,
        DT_SYMTAB: symbols_at,
        DT_NULL: 0,
    }
    dynamic = b"".join(DYNAMIC_ENTRY.pack(*entry) for entry in entries.items())

    sizes = ELF_HEADER.size, SEGMENT.size
    header = ELF_HEADER.pack(type_and_processor, 0, ELF_HEADER.size, 0, 0, *sizes, 3, 0, 0, 0)
    whole_file = _segment(PT_LOAD, 0, dynamic_at + len(dynamic))
    dynamic_part = _segment(PT_DYNAMIC, dynamic_at, len(dynamic))
    stack = _segment(PT_GNU_STACK, 0, 0)  # without it, the stack would have to be executable
    return header + whole_file + dynamic_part + stack + symbols + names + dynamic


def _segment(kind: int, offset: int, size: int) -> bytes:
    """Return the header of a segment whose address in memory is its offset in the file."""
    alignment = os.sysconf("SC_PAGE_SIZE") if kind == PT_LOAD else 8
    return SEGMENT.pack(kind, READ_WRITE, offset, offset, offset, size, size, alignment)
