"""Judges the short tests by mutants: small faults, drawn at random from all that mutmut generates.

    python tests/support/mutants.py --seed 1 --count 100
    python tests/support/mutants.py --seed 1 --count 100 --only 17 42

It works on a copy of the checkout, and prints each survivor as a diff, then the score. pyproject.toml
lists the code that is mutated. build/mutants keeps which test runs which lines.

The tests are collected once, and each trial is a fork of that process. A mutant is killed if a test
fails with it, passes without it, and fails with it again. The score is a lower bound: a mutant
survives if its time runs out, even in an endless loop, or if it acts only while modules are imported.
"""

from __future__ import annotations

import argparse
import ast
import atexit
import compileall
import contextlib
import difflib
import fnmatch
import functools
import gc
import hashlib
import importlib
import inspect
import json
import os
import random
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import tomllib
import traceback
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from types import FunctionType
from typing import Any

import coverage
import libcst
import pytest
from mutmut.mutation.file_mutation import Mutation, create_mutations

ROOT = Path(__file__).resolve().parents[2]
CACHE = ROOT / "build" / "mutants"

TESTS = (
    *("algorithms", "overlay", "node", "faults", "clocks", "config", "engine", "peer", "bench"),
    *("learning/privacy", "learning/learners/test_private.py", "results/test_epsilon.py"),
    *("analysis/test_*paired*.py", "analysis/test_*seeds.py", "analysis/test_*statistics.py"),
    *("runs/test_tiny_runs.py", "cli/test_team_command.py"),
)
"""The parts of tests/ that concern the mutated code."""

SLOW_IMPORTS = ("torch._dynamo", "opacus", "scipy.stats", "networkx")
"""Modules that each fork would otherwise import again."""

MAX_MEMORY_BYTES = 8 * 2**30
WALL_S_PER_PROCESSOR_S = 3
MEASURING_LIMIT_S = 300
HAS_ENDED = os.WEXITED | os.WNOHANG | os.WNOWAIT


def digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:20]


@functools.cache
def sources() -> dict[str, str]:
    """Return path -> text of all files that are mutated."""
    options = tomllib.loads(Path("pyproject.toml").read_text())["tool"]["mutmut"]
    texts = {}
    for place in map(Path, options["source_paths"]):
        for path in sorted(place.rglob("*.py")) if place.is_dir() else [place]:
            if not any(fnmatch.fnmatch(path, pattern) for pattern in options["do_not_mutate"]):
                texts[str(path)] = path.read_text()
    return texts


# Drawing mutants.


@dataclass(frozen=True)
class Mutant:
    """A source file with one fault. text: the whole file; line: where the fault begins."""

    path: str
    line: int
    text: str

    def diff(self) -> str:
        before = sources()[self.path].splitlines(keepends=True)
        after = self.text.splitlines(keepends=True)
        return "".join(difflib.unified_diff(before, after, self.path, self.path, n=2))

    def statements(self, text: str) -> list[ast.stmt]:
        """Return the statements of a text that contain the faulty line, the outermost first."""
        return [
            node
            for node in ast.walk(ast.parse(text))
            if isinstance(node, ast.stmt) and node.lineno <= self.line <= node.end_lineno
        ]

    def plant(self) -> None:
        """Put the fault into the function that this process has already imported."""
        name = self.path.removeprefix("analysis/").removesuffix(".py").removesuffix("/__init__")
        module = importlib.import_module(name.replace("/", "."))
        function = module
        code = compile(self.text, module.__file__, "exec", dont_inherit=True)
        for definition in self.statements(self.text):  # a class, if any, then the function
            owner = function
            function = vars(owner)[definition.name]
            parts = {part.co_name: part for part in code.co_consts if inspect.iscode(part)}
            code = parts[definition.name]
            if isinstance(definition, ast.FunctionDef):
                break
        function = inspect.unwrap(function)
        if code.co_freevars == function.__code__.co_freevars:
            function.__code__ = code
        else:  # the fault has removed a method's only super(), and with it its closure
            function = FunctionType(code, vars(module), argdefs=function.__defaults__)
            setattr(owner, definition.name, function)
        if self.line < definition.body[0].lineno:  # the fault is in a default value
            names = dict(vars(module))
            exec(ast.unparse(definition), names)
            faulty = inspect.unwrap(names[definition.name])
            function.__defaults__ = faulty.__defaults__
            function.__kwdefaults__ = faulty.__kwdefaults__


def mutations_of(path: str) -> tuple[libcst.Module, list[Mutation]]:
    """Return a parsed file and the mutations that mutmut would try: those inside functions."""
    module, mutations, _, _ = create_mutations(path, sources()[path])
    return module, [
        mutation
        for mutation in mutations
        if isinstance(mutation.contained_by_top_level_function, libcst.FunctionDef)
    ]


def count_mutations(path: str) -> int:
    stored = CACHE / f"{digest(sources()[path])}.count"
    if not stored.exists():
        stored.write_text(str(len(mutations_of(path)[1])))
    return int(stored.read_text())


def draw(seed: int, count: int) -> list[tuple[str, int]]:
    """Return the file of each drawn mutant, and its index among the mutations of that file."""
    everything = [(path, index) for path in sources() for index in range(count_mutations(path))]
    print(f"seed {seed} draws {count} of {len(everything)} mutants")
    return random.Random(seed).sample(everything, count)


def build_mutant(path: str, index: int) -> Mutant:
    module, mutations = mutations_of(path)
    mutation = mutations[index]
    mutated = module.deep_replace(mutation.original_node, mutation.mutated_node)
    return Mutant(path, mutation.source_span.start_line, mutated.code)


# Running tests in forks.


def in_fork(work: Callable[[], Any], limit_s: int) -> Any:
    """Return the result of `work` in a fork, or None if the fork died or ran out of time."""
    with tempfile.TemporaryFile("w+") as answer:
        child = os.fork()
        if child == 0:
            try:
                os.setsid()
                atexit._clear()
                resource.setrlimit(resource.RLIMIT_CPU, (limit_s, limit_s))
                resource.setrlimit(resource.RLIMIT_DATA, (MAX_MEMORY_BYTES, MAX_MEMORY_BYTES))
                print(json.dumps(work()), file=answer, flush=True)
                atexit._run_exitfuncs()
            except Exception:
                traceback.print_exc()
            finally:
                os._exit(0)
        deadline = time.monotonic() + WALL_S_PER_PROCESSOR_S * limit_s
        try:
            while time.monotonic() < deadline and not os.waitid(os.P_PID, child, HAS_ENDED):
                time.sleep(0.01)
        finally:
            os.killpg(child, signal.SIGKILL)
            os.waitpid(child, 0)
        answer.seek(0)
        return json.loads(answer.read() or "null")


def passes(tests: list[pytest.Item], index: int) -> bool:
    """Run one of these tests, and keep the fixtures that the next one needs."""
    following = tests[index + 1] if index + 1 < len(tests) else None
    test = tests[index]
    failures = test.session.testsfailed
    test.config.hook.pytest_runtest_protocol(item=test, nextitem=following)
    return test.session.testsfailed == failures


# Which test runs which lines.


@dataclass(frozen=True)
class Profile:
    """What a test does without any mutant.

    - version: digest of the test and of the files in `lines`
    - cost_s: processor time; wall time if it starts Python processes
    - lines: path -> lines that it runs in its own process
    """

    version: str
    passed: bool
    cost_s: float
    starts_python: bool
    lines: dict[str, list[int]]


def version_of(test: pytest.Item, lines: dict[str, list[int]]) -> str:
    texts = [sources().get(path, "") for path in lines]
    return digest("".join([inspect.getsource(test.function), *texts]))


def measure(tests: list[pytest.Item]) -> dict[str, dict[str, Any]]:
    """Run tests, and return the fields of their profiles by their ids."""
    commands = []

    def note_command(event: str, arguments: tuple) -> None:
        if event == "subprocess.Popen":
            commands.append(str(arguments[1]))

    sys.addaudithook(note_command)
    tracer = coverage.Coverage(data_file=None, config_file=False, include=list(sources()))
    tracer.set_option("run:disable_warnings", ["no-data-collected"])
    tracer.start()
    profiles = {}
    for index, test in enumerate(tests):
        commands.clear()
        tracer.switch_context(test.nodeid)
        wall_s = time.monotonic()
        processor_s = time.process_time()
        passed = passes(tests, index)
        starts_python = any(sys.prefix in command for command in commands)
        cost_s = time.monotonic() - wall_s if starts_python else time.process_time() - processor_s
        profiles[test.nodeid] = {"passed": passed, "cost_s": cost_s, "starts_python": starts_python}
    tracer.stop()

    lines = defaultdict(dict)
    data = tracer.get_data()
    for path in sources():
        for line, names in data.contexts_by_lineno(os.path.abspath(path)).items():
            for name in names:
                lines[name].setdefault(path, []).append(line)
    for test in tests:
        profiles[test.nodeid]["lines"] = lines[test.nodeid]
        profiles[test.nodeid]["version"] = version_of(test, lines[test.nodeid])
    return profiles


def profiles_of_file(tests: list[pytest.Item]) -> dict[pytest.Item, Profile]:
    """Return the profiles of those tests of one file that pass. Measure only what has changed."""
    stored = CACHE / f"{tests[0].path.stem}.json"
    known = json.loads(stored.read_text()) if stored.exists() else {}

    def is_usable(test: pytest.Item) -> bool:
        if test.nodeid not in known:
            return False
        profile = Profile(**known[test.nodeid])
        return profile.passed and profile.version == version_of(test, profile.lines)

    outdated = [test for test in tests if not is_usable(test)]
    if outdated:
        print(f"measuring {len(outdated)} tests of {tests[0].path.name}")
        known |= in_fork(lambda: measure(outdated), MEASURING_LIMIT_S) or {}
        stored.write_text(json.dumps(known))
    failing = [test for test in outdated if not is_usable(test)]
    for test in failing:
        print(f"left out, since it fails without a mutant: {test.nodeid}")
    return {test: Profile(**known[test.nodeid]) for test in tests if test not in failing}


# Judging.


def candidates(mutant: Mutant, profiles: dict[pytest.Item, Profile]) -> list[pytest.Item]:
    """Return the tests that may notice a mutant, the most promising first."""
    statement = mutant.statements(sources()[mutant.path])[-1]
    lines = set(range(statement.lineno, statement.end_lineno + 1))
    folder = f"tests/{mutant.path.removeprefix('healmpi/').split('/')[0]}/"

    # A test ranks by the time spent on its file so far, so that each file gets its turn early.
    ranks = {}
    spent_s = Counter()
    by_cost = sorted(profiles, key=lambda test: profiles[test].cost_s)
    for test in by_cost:
        if not lines.isdisjoint(profiles[test].lines.get(mutant.path, ())):
            spent_s[test.path] += profiles[test].cost_s
            distance = 1 if test.nodeid.startswith(folder) else 4
            ranks[test] = distance * spent_s[test.path]

    # Coverage misses the tests that share another test's run, and the lines of other processes.
    others = [test for test in by_cost if test not in ranks and test.nodeid.startswith(folder)]
    sharing = [test for test in others if test.path in spent_s and not profiles[test].lines]
    starting = [test for test in others if profiles[test].starts_python and test not in sharing]
    return [*sorted(ranks, key=ranks.get), *sharing, *starting]


@contextlib.contextmanager
def on_disk(mutant: Mutant) -> Iterator[None]:
    """Put a mutant into its file, for the processes that tests start."""
    path = Path(mutant.path)
    original = path.rename(path.with_suffix(".original"))
    path.write_text(mutant.text)
    yield
    original.replace(path)


def count_passing(mutant: Mutant, tests: list[pytest.Item], limit_s: int) -> int | None:
    """Return how many tests pass before the first fails, or None if they do not end."""

    def work() -> int:
        mutant.plant()
        # A test that hangs proves nothing on a busy machine, but a later one may still fail.
        signal.signal(signal.SIGALRM, lambda *_: pytest.skip("it takes too long"))
        for index in range(len(tests)):
            signal.alarm(limit_s)
            if not passes(tests, index):
                return index
        return len(tests)

    with on_disk(mutant):
        return in_fork(work, limit_s)


def judge(mutant: Mutant, tests: list[pytest.Item], limit_s: int) -> tuple[bool, str]:
    """Return whether these tests kill a mutant, and the reason."""
    if not tests:
        return False, "no test runs it"
    # A test that notices any edit of the file, by its digest for example, fails with this one too.
    harmless = Mutant(mutant.path, mutant.line, sources()[mutant.path] + "# no fault\n")
    while tests:
        passing = count_passing(mutant, tests, limit_s)
        if passing is None:
            return False, "its tests did not end within the limit"
        if passing == len(tests):
            break
        failed, *tests = tests[passing:]
        is_sound = count_passing(harmless, [failed], limit_s) == 1
        if is_sound and count_passing(mutant, [failed], limit_s) == 0:
            return True, failed.nodeid
    return False, "no test fails with it"


@dataclass(eq=False)
class Trials:
    """A plugin of pytest that judges mutants instead of running the collected tests once."""

    options: argparse.Namespace

    @pytest.hookimpl(tryfirst=True)
    def pytest_report_teststatus(self) -> tuple[str, str, str]:
        """Print nothing for single tests."""
        return "", "", ""

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed:
            raise session.Interrupted("some tests cannot be collected")
        for name in SLOW_IMPORTS:
            importlib.import_module(name)
        files = defaultdict(list)
        for test in session.items:
            files[test.path].append(test)
        profiles = {}
        for tests in files.values():
            gc.freeze()  # otherwise each fork would search and copy all objects
            profiles |= profiles_of_file(tests)

        drawn = draw(self.options.seed, self.options.count)
        numbers = self.options.only or range(len(drawn))
        killed = 0
        for number in numbers:
            mutant = build_mutant(*drawn[number])
            is_killed, reason = judge(mutant, candidates(mutant, profiles), self.options.limit_s)
            verdict = "killed" if is_killed else "SURVIVED"
            print(f"{number} {mutant.path}:{mutant.line} {verdict}: {reason}")
            if is_killed:
                killed += 1
            else:
                print(mutant.diff())
        print(f"{killed} of {len(numbers)} mutants killed")
        return True


def enter_copy(scratch: Path) -> None:
    """Copy the checkout, and make this process and those that it starts work on the copy."""
    copy = scratch / "copy"
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(listing, cwd=ROOT, text=True).split("\0"):
        if name and (ROOT / name).exists():
            (copy / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, copy / name, follow_symlinks=False)
    os.chdir(copy)
    packages = [str(copy), str(copy / "analysis")]
    sys.path[:1] = packages
    os.environ["PYTHONPATH"] = os.pathsep.join(packages)
    os.environ["TMPDIR"] = tempfile.tempdir = str(scratch)

    # Python could take the byte code of one mutant for that of the next, so none is stored.
    compileall.compile_dir(copy / "healmpi", quiet=1)
    sys.dont_write_bytecode = True
    os.environ["PYTHONDONTWRITEBYTECODE"] = "1"
    # Pools of threads do not survive a fork.
    os.environ.update(OPENBLAS_NUM_THREADS="1", OMP_NUM_THREADS="1")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--count", type=int, default=100, help="mutants to draw")
    parser.add_argument("--only", type=int, nargs="+", help="judge only those with these numbers")
    parser.add_argument("--limit-s", type=int, default=30, help="processor time for each mutant")
    options = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as scratch:
        enter_copy(Path(scratch))
        paths = [str(path) for pattern in TESTS for path in sorted(Path("tests").glob(pattern))]
        arguments = ["-qq", "--assert=plain", "--tb=native", "--timeout=0", "--tier=short"]
        return pytest.main([*arguments, *paths], plugins=[Trials(options)])


if __name__ == "__main__":
    sys.exit(main())
