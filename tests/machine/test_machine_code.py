"""Machine code is compiled once, and never comes from a place where another user could write."""

import ctypes
import os
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from healmpi.files import locks
from healmpi.machine import machine_code

OTHER_USER = 12345
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")

PROGRAM = """
import numba
from healmpi.machine.compiler import write_machine_code

write_machine_code(lambda values: values[0] * values[1], numba.types.CPointer(numba.float64))
"""


@pytest.fixture
def module(tmp_path, monkeypatch) -> Path:
    """A module, beside the folders `cache` and `temporary`. It prints how often it has run."""
    for name in "package", "cache", "temporary":
        (tmp_path / name).mkdir()
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "temporary"))
    path = tmp_path / "package" / "counting.py"
    path.write_text(
        f"with open({str(tmp_path / 'runs')!r}, 'a') as runs:\n"
        "    runs.write('.')\n"
        "    print(runs.tell(), end='')\n"
    )
    return path


def code_of(module: Path) -> bytes:
    return machine_code._code(module, "code")


def cache_in(parent: Path) -> Path:
    return parent / f"healmpi.{os.geteuid()}"


def test_a_function_is_compiled_once_whatever_the_user_has_told_numba(module, monkeypatch):
    module.write_text(PROGRAM)
    monkeypatch.setenv("NUMBA_DISABLE_JIT", "1")
    function = ctypes.CFUNCTYPE(ctypes.c_double, ctypes.c_void_p)
    values = (ctypes.c_double * 2)(6, 7)
    assert function(machine_code.load([module]))(values) == 42
    monkeypatch.setattr("sys.executable", "absent")
    assert function(machine_code.load([module]))(values) == 42


def test_another_source_or_processor_has_another_file(module, monkeypatch):
    constants = module.with_name("constants.py")
    names = []
    for text in "BLOCK = 1", "BLOCK = 2":
        constants.write_text(text)
        names.append(machine_code._file_name([module, constants]))
    monkeypatch.setattr(machine_code, "_processor", lambda: ("x86_64", "nocona", ""))
    names.append(machine_code._file_name([module, constants]))
    assert len(set(names)) == 3


def test_of_many_that_start_together_one_compiles(module):
    barrier = threading.Barrier(8, timeout=60)

    def start(_: int) -> bytes:
        barrier.wait()
        return code_of(module)

    with ThreadPoolExecutor(8) as pool:
        assert list(pool.map(start, range(8))) == [b"1"] * 8


def test_a_holder_of_the_lock_that_hangs_is_not_awaited_for_ever(module, monkeypatch):
    assert code_of(module) == b"1"
    folder = cache_in(module.with_name("__pycache__"))
    (folder / "code").unlink()
    monkeypatch.setattr(machine_code, "LOCK_WAIT_S", 0)
    with (folder / "code.lock").open() as lock:
        assert locks.acquire(lock.fileno())
        assert code_of(module) == b"2"


def test_the_next_place_is_used_where_no_folder_can_be_made(module, tmp_path):
    places = [module.with_name("__pycache__"), tmp_path / "cache", tmp_path / "temporary"]
    for number, place in enumerate(places, 1):
        assert [code_of(module), code_of(module)] == [b"%d" % number] * 2
        assert cache_in(place).stat().st_mode & 0o777 == 0o700
        place.rename(tmp_path / str(number))
        place.touch()
    assert [code_of(module), code_of(module)] == [b"4", b"5"]


def replace_by_link(path: Path) -> None:
    path.symlink_to(path.rename(path.with_name("moved")))


@pytest.mark.parametrize("name", ["", "code"], ids=["folder", "file"])
@pytest.mark.parametrize(
    "expose",
    [
        pytest.param(lambda path: path.chmod(0o720), id="group"),
        pytest.param(lambda path: path.chmod(0o702), id="all"),
        pytest.param(lambda path: os.chown(path, OTHER_USER, -1), id="owner", marks=as_root),
        pytest.param(replace_by_link, id="link"),
    ],
)
def test_what_another_user_could_have_written_is_not_loaded(module, name, expose):
    assert code_of(module) == b"1"
    expose(cache_in(module.with_name("__pycache__")) / name)
    assert [code_of(module), code_of(module)] == [b"2", b"2"]


@pytest.mark.parametrize("kept", [0, 32])
def test_a_file_that_was_cut_off_is_replaced(module, kept):
    assert code_of(module) == b"1"
    os.truncate(cache_in(module.with_name("__pycache__")) / "code", kept)
    assert [code_of(module), code_of(module)] == [b"2", b"2"]


def test_a_failure_of_the_compiler_is_shown_and_not_cached(module):
    module.write_text("import absent_numba")
    with pytest.raises(RuntimeError, match=r"(?s)could not compile.*absent_numba"):
        code_of(module)
    assert not (cache_in(module.with_name("__pycache__")) / "code").exists()
