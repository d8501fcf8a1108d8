r"""ReFrame tests that run a suite or `healmpi bench`, and report all figures of merit.

    pip install ReFrame-HPC
    reframe -C jobs/reframe/settings.py -c jobs/reframe/healmpi_checks.py -n HealmpiSuite \
        --system=laptop --run --performance-report
    reframe ... -n HealmpiSuite --system=cluster -S HealmpiSuite.suite=A \
        -S HealmpiSuite.ranks=64 -S HealmpiSuite.time_limit=1h --run
    reframe ... -n HealmpiReference --system=cluster --run
    reframe ... -n HealmpiBench --system=cluster -S HealmpiBench.ranks=64 \
        -S HealmpiBench.baseline=$PWD/figures.txt --run

A test passes if all results are VALID. HealmpiReference also compares them with the reference
results. Suite S takes a few minutes, the benchmarks one.
HEALMPI_PYTHON selects a Python in which healmpi is installed; default: PYTHON below.
"""

import os
import re
import shlex
from pathlib import Path

import reframe as rfm
import reframe.utility.sanity as sn
from reframe.core.builtins import run_before, sanity_function, variable

TOP = Path(__file__).resolve().parents[2]
PYTHON = TOP / ".venv" / "bin" / "python"


class Healmpi(rfm.RunOnlyRegressionTest):
    """Base class: starts healmpi once and prints its exit code."""

    ranks = variable(int, value=2)
    cpus = variable(int, value=1)

    valid_systems = ["*"]  # noqa: RUF012
    valid_prog_environs = ["*"]  # noqa: RUF012
    time_limit = "30m"
    sourcesdir = None

    def start(self, *words: str) -> None:
        """Set the command line of healmpi. The words are interpreted by a shell."""
        self.num_tasks, self.num_cpus_per_task = self.ranks, self.cpus
        self.use_multithreading = False
        # This script returns healmpi's own exit code instead of the launcher's.
        self.job.launcher.modifier = "bash"
        self.job.launcher.modifier_options = [shlex.quote(str(TOP / "jobs" / "launch.sh"))]
        # Where jobs inherit no variables, srun would not pass those of the job on to the ranks.
        self.env_vars = {"OMP_NUM_THREADS": self.cpus, "SLURM_EXPORT_ENV": "ALL"}
        self.executable = os.environ.get("HEALMPI_PYTHON", shlex.quote(str(PYTHON)))
        self.executable_opts = ["-m", "mpi4py", "-m", "healmpi", *words]
        # This command comes first, since others would overwrite the exit code.
        self.postrun_cmds = ["echo healmpi exit code $?"]

    def printed(self) -> str:
        """Return the output of the job."""
        return (Path(self.stagedir) / str(self.stdout)).read_text()


@rfm.simple_test
class HealmpiSuite(Healmpi):
    """Runs a suite in one launch. `healmpi info` then prints the results of each experiment."""

    suite = variable(str, value="S")  # name of a suite, or absolute path of a suite file
    only = variable(str, value="")  # name or pattern of the experiments to run

    descr = "healmpi: a suite of decentralized-learning runs"

    @run_before("run")
    def _launch(self):
        self.start(
            "suite",
            self.suite,
            "-o",
            "results",
            *(["--only", f"'{self.only}'"] if self.only else []),
        )
        info = f'{self.executable} -m healmpi info "$file"'
        self.postrun_cmds += [
            f'for file in results/*.h5; do echo "RUN $(basename "$file" .h5)"; {info}; done'
        ]

    @sanity_function
    def passes(self):
        return self.all_runs_are_valid()

    def all_runs_are_valid(self):
        runs = sn.count(sn.extractall(r"^RUN (\S+)", self.stdout, 1))
        valid = sn.count(sn.findall(r"^verdict: VALID", self.stdout))
        return sn.all(
            [
                sn.assert_found(r"^healmpi exit code 0$", self.stdout),
                sn.assert_ge(runs, 1, msg="the suite left no results"),
                sn.assert_eq(runs, valid, msg="{1} of {0} runs are VALID"),
            ]
        )

    @run_before("performance")
    def _figures(self):
        """Define a variable for each figure of each run, such as
        spambase-heal-n100-s1.accuracy_mean.
        """
        self.perf_variables = {
            f"{run}.{name}": sn.make_performance_function(sn.defer(value), unit)
            for run, figures in read_figures(self.printed()).items()
            for name, (value, unit) in figures.items()
        }


@rfm.simple_test
class HealmpiReference(HealmpiSuite):
    """Runs a suite, and compares its results with the references: `healmpi check-reference`."""

    # Absolute path of a file from `healmpi check-reference --write`; default: the included one.
    references = variable(str, value="")

    descr = "healmpi: a suite agrees with its reference results"

    @run_before("run", always_last=True)
    def _compare(self):
        own = f" --reference {shlex.quote(self.references)}" if self.references else ""
        self.postrun_cmds += [
            f"{self.executable} -m healmpi check-reference results{own} > reference.txt 2>&1",
            "echo reference exit code $?",
            "cat reference.txt",
        ]

    @sanity_function
    def passes(self):
        found = (Path(self.stagedir) / "reference.txt").read_text()
        # ReFrame treats the message as a format string.
        why = found.partition("\nFOM ")[0].replace("{", "{{").replace("}", "}}")
        agrees = sn.assert_found(r"^reference exit code 0$", self.stdout, msg=why)
        return sn.all([self.all_runs_are_valid(), agrees])

    @run_before("performance", always_last=True)
    def _counts(self):
        """Report how many runs had the same bits, and how many were only within the intervals."""
        found = figures_of_merit((Path(self.stagedir) / "reference.txt").read_text())
        for name, (value, unit) in found.items():
            self.perf_variables[name] = sn.make_performance_function(sn.defer(value), unit)


@rfm.simple_test
class HealmpiBench(Healmpi):
    """Runs `healmpi bench` on all ranks.

    All cases must be valid. Times and bandwidths may be worse than in the baseline by `band`, and
    better by any amount.
    """

    names = variable(str, value="")  # names of benchmarks, separated by spaces; default: all
    options = variable(str, value="--time 60")  # further options of `healmpi bench`
    # Absolute path of a file with lines `FOM name value unit`, as an earlier job has printed them.
    baseline = variable(str, value="")
    band = variable(float, value=0.25)

    descr = "healmpi: messages, groups and averages between ranks"

    @run_before("run")
    def _launch(self):
        self.start("bench", *self.names.split(), *self.options.split(), "-o", "bench.h5")
        self.keep_files = ["bench.h5"]

    @sanity_function
    def all_bytes_were_right(self):
        return sn.all(
            [
                sn.assert_found(r"^healmpi exit code 0$", self.stdout),
                sn.assert_found(r"^VALID$", self.stdout),
            ]
        )

    @run_before("performance")
    def _figures(self):
        figures = figures_of_merit(self.printed())
        earlier = figures_of_merit(Path(self.baseline).read_text()) if self.baseline else {}
        expected = {"valid_cases": (figures["cases"][0], 0, 0, "case")}
        for name, (value, unit) in earlier.items():
            # Counts are compared with this run's own number of cases above.
            if unit != "case":
                expected[name] = (
                    (value, -self.band, None, unit)
                    if unit.endswith("/s")
                    else (value, None, self.band, unit)
                )
        self.perf_variables = {
            name: sn.make_performance_function(sn.defer(value), unit)
            for name, (value, unit) in figures.items()
        }
        self.reference = {"*": expected}


def figures_of_merit(output: str) -> dict[str, tuple[float, str]]:
    """Return name -> (value, unit) from lines `FOM name value unit`."""
    return {
        name: (float(value), unit)
        for name, value, unit in re.findall(r"^FOM (\S+) (\S+) (\S+)$", output, re.MULTILINE)
    }


def read_figures(output: str) -> dict[str, dict[str, tuple[float, str]]]:
    """Return run -> figure -> (value, unit) from the output of `healmpi info` after each line `RUN
    name`.

    The unit of a plain number is 1.
    """
    found: dict[str, dict[str, tuple[float, str]]] = {}
    run, inside = "", False
    for line in output.splitlines():
        words = line.split()
        if line.startswith("RUN ") and len(words) == 2:
            run, inside = words[1], False
            found[run] = {}
        elif line.startswith("figures of merit"):
            inside = True
        elif inside and run and len(words) in (2, 3) and line.startswith(" "):
            found[run][words[0]] = (float(words[1]), words[2] if len(words) == 3 else "1")
        else:
            inside = False
    return found
