"""Compiles Python functions to machine code with numba, in the process that machine_code.py starts.

The code must run without numba. So it works on pointers, allocates only on the stack, and cannot
raise. As in C, nothing checks an index.
"""

import sys
from collections.abc import Callable
from typing import Any

import llvmlite.binding as llvm
import numba
from numba import types
from numba.core import cgutils
from numba.extending import intrinsic

from healmpi.machine.machine_code import ENTRY, target_machine

C_LIBRARY = {"pthread_create", "pthread_join"}
"""The functions that the code may call. LLVM ends a process in which it cannot find one."""

DATA_AT = object.__basicsize__
"""In numpy's C interface, the address of an array's data follows the header of the object."""

pthread_create = types.ExternalFunction("pthread_create", types.intc(*4 * [types.intp]))
pthread_join = types.ExternalFunction("pthread_join", types.intc(types.intp, types.intp))

inlined: Callable[[Callable], Any] = numba.njit(
    forceinline=True, error_model="numpy", no_cpython_wrapper=True, no_cfunc_wrapper=True
)
"""Decorator. The function is compiled into each caller, for the arguments that are constant there."""


@intrinsic
def data_of(context: Any, array_id: Any, kind: Any) -> Any:
    """A pointer to the values of the numpy array with this `id`."""
    pointer = types.CPointer(kind.instance_type)

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        field = builder.add(arguments[0], cgutils.intp_t(DATA_AT))
        return builder.load(builder.inttoptr(field, context.get_value_type(pointer).as_pointer()))

    return pointer(types.intp, kind), generate


@intrinsic
def address_of(context: Any, pointer: Any) -> Any:
    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        return builder.ptrtoint(arguments[0], cgutils.intp_t)

    return types.intp(pointer), generate


@intrinsic
def advanced(context: Any, pointer: Any, count: Any) -> Any:
    """A pointer to `pointer[count]`."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        return builder.gep(arguments[0], [arguments[1]], inbounds=True)

    return pointer(pointer, types.intp), generate


@intrinsic(prefer_literal=True)
def on_stack(context: Any, kind: Any, count: Any) -> Any:
    """A pointer to a constant number of undefined values. They last until the caller returns."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        value_type = context.get_data_type(kind.instance_type)
        with builder.goto_entry_block():
            values = builder.alloca(value_type, size=count.literal_value)
        values.align = 64  # a cache line
        return values

    return types.CPointer(kind.instance_type)(kind, count), generate


@intrinsic
def copied(context: Any, record: Any) -> Any:
    """A copy of a record, on the stack."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        return cgutils.alloca_once_value(builder, builder.load(arguments[0]))

    return record(record), generate


@intrinsic
def signed_bits(context: Any, word: Any, lowest: Any, count: Any) -> Any:
    """`count` bits of an int32 as a signed number. numba's own shifts would have 64 bits."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        word, lowest, count = arguments
        others = builder.sub(cgutils.int32_t(32), count)
        return builder.ashr(builder.shl(word, builder.sub(others, lowest)), others)

    return types.int32(types.int32, types.int32, types.int32), generate


def write_machine_code(function: Callable, argument: Any) -> None:
    """Write an object file to the standard output. `function` takes one pointer, and returns float."""
    compiled = numba.cfunc(types.float64(argument), error_model="numpy")(function)
    module = llvm.parse_assembly(compiled.inspect_llvm())
    module.get_function(compiled.native_name).name = ENTRY
    for symbol in (*module.functions, *module.global_variables):
        if symbol.name != ENTRY and not symbol.is_declaration:
            symbol.linkage = "internal"  # so that LLVM drops numba's unused handling of errors

    machine = target_machine()
    options = llvm.create_pipeline_tuning_options(speed_level=3)
    options.slp_vectorization = True
    builder = llvm.create_pass_builder(machine, options)
    builder.getModulePassManager().run(module, builder)

    called = {symbol.name for symbol in module.functions if symbol.is_declaration}
    missing = {name for name in called - C_LIBRARY if not name.startswith("llvm.")}
    assert not missing, f"the code would need {missing}"
    sys.stdout.buffer.write(machine.emit_object(module))
