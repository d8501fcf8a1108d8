"""The result of a run: its verdict, figures of merit, learning curve and model.

`plot` and `intervals` compare several results.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import shutil
import tempfile
import warnings
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from healmpi.api import call
from healmpi.api.call import File
from healmpi.api.inputs import Objects, flat
from healmpi.results import ResultsError, baselines, final_models, overview, without_digests
from healmpi.results.curves import RULE
from healmpi.settings import UsageError, installing, plural

if TYPE_CHECKING:
    import pandas
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure
    from torch import nn

    from healmpi.api.comparison import Comparison, Run
    from healmpi.finished_runs.model_export import KeptNetwork

_KEPT_BYTES = 2**23
"""A file up to this size stays in memory, so that it can be plotted after it has been replaced."""

type Runs = Result | Iterable[Result] | pandas.DataFrame


def require(package: str, what: str) -> None:
    """Raise ModuleNotFoundError, with advice, if a package of the extra `analysis` is missing."""
    if importlib.util.find_spec(package) is None:
        message = f"{what} needs {package}; {installing('analysis')}"
        raise ModuleNotFoundError(message, name=package)


def _surprise(facts: Mapping[str, Any]) -> str:
    """A sentence if the outputs of a network are not what its targets suggest, else ''."""
    if np.any(facts.get("target_mean", 0)) or np.any(np.subtract(facts.get("target_std", 1), 1)):
        advice = "multiply them by target_std and add target_mean, both in its healmpi_facts"
        return f"the outputs of this model are scaled (task.scale_targets): {advice}"
    classes = facts.get("classes", [])
    if all(name.removeprefix("-").isdecimal() for name in classes):
        for place, name in enumerate(classes):
            if int(name) != place:
                advice = 'its healmpi_facts["classes"] has the label of each output'
                return f"output {place} of this model stands for the label {name}: {advice}"
    return ""


class Result:
    """What a run has produced. `Experiment.run` and `Result.open` return it.

    Attributes:
        valid: Whether the run has passed all checks. Do not use the figures of one that has not.
        reasons: Why the run is not valid; empty if it is.
        notes: Remarks that do not affect the verdict, such as that the models end no better than
            a constant prediction.
        score: The final value of `task.score`, such as the accuracy: the mean over the last averaged
            models of the honest nodes. NaN if nothing was scored, or no node is left.
        figures: The figures of merit by name, such as `figures["cycles_to_0.90"]`.
        options: All options of the run by their full names, such as `options["run.nodes"]`.
        path: The results file; `None` if the run had no `out`.
    """

    valid: bool
    reasons: list[str]
    notes: list[str]
    score: float
    figures: dict[str, float]
    options: dict[str, Any]
    path: Path | None

    def __init__(
        self, path: Path, objects: Objects, is_temporary: bool, is_new: bool, name: str = ""
    ):
        run = overview.read(path, is_new)
        self._overview = run
        self._name = name
        self._objects = objects
        is_kept = is_temporary or path.stat().st_size <= _KEPT_BYTES
        self._image = path.read_bytes() if is_kept else b""
        self._network: KeptNetwork | None = None
        self.valid = not run.reasons
        self.reasons = run.reasons
        self.notes = list(run.notes)
        self.score = run.final_score
        self.figures = run.figures
        self.options = flat(run.config)
        self.path = None if is_temporary else path.absolute()

    @staticmethod
    def open(path: File, *, train: Any = None, test: Any = None, **code: Any) -> Result:
        """Read a results file, also one of the command line.

        Args:
            path: The HDF5 file.
            train: Only for `model()`: the data that were passed to `Experiment`.
            test: Like `train`.
            **code: Only for `model()`: the classes that were passed to `Experiment`, such as
                `model=Net`, unless they can be imported from a file.

        Raises:
            ResultsError: The file is missing or damaged.
        """
        file = call.path_or_none("path", path) or Path()
        return Result(file, Objects(code, train, test), is_temporary=False, is_new=False)

    @property
    def curve(self) -> pandas.DataFrame:
        """The scores of the live nodes, as a DataFrame with a row for each evaluated cycle.

        The index is `cycle`. The columns are named like the figures of merit: `accuracy_mean`,
        `accuracy_min` and `accuracy_max` (or the scores of another task), `loss_mean`, `live` and
        `hubs`. Simulated and real time add `seconds`.

        The curve of `score` is `averaged_accuracy_mean` or, in a run with Byzantine nodes,
        `honest_averaged_accuracy_mean`. Columns without `averaged_` score the models that nodes
        held; files before format 1.15 have no others. Another `task.score` adds its columns, such as
        `averaged_own_accuracy_mean` or `mean_model_accuracy_mean`.

        Each number that the rule records adds `rule_NAME_mean`, `rule_NAME_min` and `rule_NAME_max`.
        """
        require("pandas", "Result.curve")
        import pandas

        return pandas.DataFrame(self._overview.curve).set_index("cycle")

    @property
    def numbers(self) -> pandas.DataFrame:
        """What the rule has passed to `record_number`, as a DataFrame with a column for each name.

        The index is `cycle` and `node`, for all cycles in which a node has recorded something.
        """
        require("pandas", "Result.numbers")
        import pandas

        with self._copy() if self._image else self._file() as path:
            table = pandas.DataFrame(overview.rule_numbers(path)).set_index(["cycle", "node"])
        return table.rename(columns=lambda name: name.removeprefix(RULE))

    def model(self, node: int | None = None) -> nn.Module:
        """Return a new module with the final weights, on the CPU and in eval mode.

        It takes the samples of `train` as they are. If healmpi has read or scaled the data itself,
        it takes scaled samples, like the network of `healmpi export-model`. Its dictionary
        `healmpi_facts` has the `mean` and `std` of that scaling, and the `classes` in the order of
        the outputs. A warning says if outputs are scaled, or differ from the numbers of the labels.

        Args:
            node: Whose model to return. By default it is the average over the live nodes that are
                not Byzantine. A run with `model.local` has no such average.

        Raises:
            UsageError: The run has kept no such model, or its data or code have changed since.
        """
        network = self._final_network(node)
        if surprise := _surprise(network.healmpi_facts):
            warnings.warn(surprise, stacklevel=2)
        return network

    def _final_network(self, node: int | None) -> Any:
        from healmpi.finished_runs.model_export import network_of

        with call.alone(), self._file() as path:
            if self._network is not None:
                network = self._network.with_weights(final_models.read(path, node).vector)
                if network is not None:
                    return network
            with self._objects.offering() as offering:
                offering.with_objects({})
                return network_of(path, node)

    def plot(
        self, *others: Result, x: str | None = None, y: str | None = None, ax: Axes | None = None
    ) -> Figure:
        """Draw the learning curve of this run and of `others`. See `healmpi.plot`."""
        return plot([self, *others], x=x, y=y, ax=ax)

    def save(self, path: File, *, force: bool = False) -> None:
        """Write the results file, for `healmpi-report` or `Result.open`.

        Args:
            path: The HDF5 file.
            force: Replace an existing file.
        """
        out = call.path_or_none("path", path) or Path()
        if out.exists() and not force:
            raise UsageError("path", str(out), "the file exists already; force=True replaces it")
        with self._file() as source:
            if not (out.exists() and out.samefile(source)):
                shutil.copyfile(source, out)

    @contextlib.contextmanager
    def _file(self) -> Iterator[Path]:
        """Context manager: a file with these results. Raises ResultsError."""
        if self.path is None:
            with self._copy() as path:
                yield path
        elif overview.run_id(self.path) == self._overview.run_id:
            yield self.path
        else:
            raise ResultsError(f"{self.path} has been replaced by the results of another run")

    @contextlib.contextmanager
    def _copy(self) -> Iterator[Path]:
        """Context manager: a temporary file with the bytes that were kept."""
        with tempfile.TemporaryDirectory(prefix="healmpi-") as folder:
            path = Path(folder, "results.h5")
            path.write_bytes(self._image)
            yield path

    @functools.cached_property
    def _run(self) -> Run:
        """The run for `plot` and `intervals`. Raises ResultsError."""
        from healmpi.api.comparison import read

        with self._copy() if self._image else self._file() as path:
            return read(path, self._overview, self._name)

    def __repr__(self) -> str:
        run = self._overview
        facts = [plural(self.options["run.nodes"], "node"), plural(run.last_cycle, "cycle")]
        if not np.isnan(self.score):
            facts.append(f"{run.score.name} {self.score:.4g}")
        if baseline := baselines.matched_baseline(self.figures):
            facts.append(f"no better than {baseline}")
        verdict = "VALID" if self.valid else f"INVALID: {'; '.join(self.reasons)}"
        title = self._name or without_digests(run.title)
        return f"<Result of {title}: {', '.join(facts)}, {verdict}>"


def plot(
    results: Runs | Mapping[Any, Runs],
    *,
    x: str | None = None,
    y: str | None = None,
    ax: Axes | None = None,
    columns: int = 2,
) -> Figure:
    """Draw the main figure of a report: learning curves, with a panel for each fault.

    Runs that differ only in their seed make one line: their mean. Its band is their range or, from six
    seeds on, its 95 % interval. Runs that are not valid are left out, unless they have diverged or
    there are no others. If no line has several seeds, a band reaches from the worst node to the best.

    A notebook shows the figure. In a script, call its `savefig`, or `plt.show()`.

    Args:
        results: The runs, or what `Suite.run` returns. A line is labelled with its name in the
            suite, or else its algorithm, and with the options that tell it from the others. In a
            dictionary, each key labels a run, or a list of runs with different seeds.
        x: The column of `Result.curve` to draw against: "cycle" or "seconds". By default the axis
            has the unit in which the length of the runs was given.
        y: The column to draw. By default it is that of `Result.score`. If a file is too old to
            have it, all lines show held models, and the axis says so.
        ax: Axes to draw all lines into, instead of a new figure.
        columns: The width of a new figure in the columns of a paper: 1 or 2.
    """
    require("matplotlib", "plot")
    return _compared(results, "plot").plot(x, y, ax, columns)


def intervals(
    results: Runs | Mapping[Any, Runs], *figures: str, out: File | None = None
) -> pandas.DataFrame:
    """Return the final score of each line of `plot`: the mean over seeds, and its 95 % interval.

    Args:
        results: As for `plot`.
        *figures: Further figures of merit, such as "seconds_to_0.85". If a seed lacks one, because
            it has missed the goal, the mean is NaN.
        out: A file that is replaced if it exists. For LaTeX (".tex", with `booktabs`) and Markdown
            (".md") it gets the matrix of a report, with a column for each fault and the winners
            marked. A ".csv" gets the rows.

    Returns:
        A row for each line, indexed by its label. `seeds` counts the runs in the mean, and `invalid`
        those that are not valid. These are left out, unless they have diverged; the column
        `diverged` then counts them. The score and each figure have three columns, such as
        `averaged_accuracy_mean`, `averaged_accuracy_mean_low` and `averaged_accuracy_mean_high`.
        The interval is Student's t, and NaN for one seed. `algorithm` and `setting` are its place
        in the matrix. Its `standing` there is "best", "not clearly behind", "behind", "diverged" or
        "no verdict"; the column `no_verdict` then says why.
    """
    return _compared(results, "intervals").intervals(figures, call.path_or_none("out", out))


def _compared(results: Runs | Mapping[Any, Runs], what: str) -> Comparison:
    """Raises UsageError."""
    for package in ("pandas", "scipy", "pylatexenc"):
        require(package, what)
    from healmpi.api.comparison import Comparison

    if not (isinstance(results, Mapping) and results):
        return Comparison(_runs(results))
    keyed = [(str(key), run) for key, runs in results.items() for run in _runs(runs)]
    return Comparison([run for _, run in keyed], [key for key, _ in keyed])


def _runs(runs: Any) -> list[Run]:
    """Raises UsageError."""
    if "result" in getattr(runs, "columns", ()):
        runs = runs["result"]
    results = list(runs) if isinstance(runs, Iterable) else [runs]
    if not results:
        raise UsageError("results", [], "expected at least one Result")
    for result in results:
        if not isinstance(result, Result):
            allowed = "expected what `Experiment.run` or `Suite.run` returns"
            if result is None:
                allowed += '; leave out failed experiments with `table.dropna(subset="result")`'
            raise UsageError("results", type(result).__name__, allowed)
    return [result._run for result in results]
