"""The result of a run: its verdict, figures of merit, learning curve and model."""

from __future__ import annotations

import contextlib
import importlib.util
import shutil
import tempfile
import warnings
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from healmpi.api import call, labels
from healmpi.api.call import File
from healmpi.api.inputs import Objects, flat
from healmpi.results import ResultsError, final_models, overview
from healmpi.settings import UsageError, installing, plural

if TYPE_CHECKING:
    import pandas
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure
    from torch import nn

    from healmpi.runs.model_export import KeptNetwork


def require(package: str, what: str) -> None:
    """Raise ModuleNotFoundError, with advice, if a package of the extra `analysis` is missing."""
    if importlib.util.find_spec(package) is None:
        message = f"{what} needs {package}; {installing('analysis')}"
        raise ModuleNotFoundError(message, name=package)


def _surprise(facts: Mapping[str, Any]) -> str:
    """A sentence if the outputs of a network are not what its targets suggest, else ''."""
    if np.any(facts.get("target_mean", 0)) or np.any(np.subtract(facts.get("target_std", 1), 1)):
        how = "multiply them by target_std and add target_mean, both in its healmpi_facts"
        return f"the outputs of this model are scaled (task.scale_targets): {how}"
    classes = facts.get("classes", [])
    if all(name.removeprefix("-").isdecimal() for name in classes):
        for place, name in enumerate(classes):
            if int(name) != place:
                where = 'its healmpi_facts["classes"] has the label of each output'
                return f"output {place} of this model stands for the label {name}: {where}"
    return ""


class Result:
    """What a run has produced. `Experiment.run` and `Result.open` return it.

    Attributes:
        valid: Whether the run has passed all checks. Do not use the figures of one that has not.
        reasons: Why the run is not valid; empty if it is.
        figures: The figures of merit by name, such as `figures["accuracy_mean"]`.
        options: All options of the run by their full names, such as `options["run.nodes"]`.
        path: The results file; `None` if the run had no `out`.
    """

    valid: bool
    reasons: list[str]
    figures: dict[str, float]
    options: dict[str, Any]
    path: Path | None

    def __init__(self, path: Path, objects: Objects, is_temporary: bool, is_new: bool):
        self._overview = found = overview.read(path, is_new)
        self._objects, self._image = objects, path.read_bytes() if is_temporary else b""
        self._network: KeptNetwork | None = None
        self.valid, self.reasons, self.figures = not found.reasons, found.reasons, found.figures
        self.options = flat(found.config)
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
        found = call.path_or_none("path", path) or Path()
        return Result(found, Objects(code, train, test), is_temporary=False, is_new=False)

    @property
    def curve(self) -> pandas.DataFrame:
        """The scores of the live nodes, as a DataFrame with a row for each evaluated cycle.

        The index is `cycle`. The columns are named like the figures of merit: `accuracy_mean`,
        `accuracy_min` and `accuracy_max` (or the scores of another task), `loss_mean`, `live` and
        `hubs`. Simulated and real time add `seconds`.
        """
        require("pandas", "Result.curve")
        import pandas

        return pandas.DataFrame(self._overview.curve).set_index("cycle")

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
        from healmpi.runs.model_export import network_of

        with call.alone(), self._file() as path:
            if self._network is not None:
                network = self._network.with_weights(final_models.read(path, node).vector)
                if network is not None:
                    return network
            with self._objects.offering() as offering:
                offering.with_objects({})
                return network_of(path, node)

    def plot(
        self, *others: Result, x: str = "cycle", y: str | None = None, ax: Axes | None = None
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
        if self.path is not None:
            if overview.run_id(self.path) != self._overview.run_id:
                raise ResultsError(f"{self.path} has been replaced by the results of another run")
            yield self.path
            return
        with tempfile.TemporaryDirectory(prefix="healmpi-") as folder:
            path = Path(folder, "results.h5")
            path.write_bytes(self._image)
            yield path

    def __repr__(self) -> str:
        found = self._overview
        facts = [plural(self.options["run.nodes"], "node"), plural(found.last_cycle, "cycle")]
        if (name := f"{found.score}_mean") in self.figures:
            facts.append(f"{name} {self.figures[name]:.4g}")
        verdict = "VALID" if self.valid else f"INVALID: {'; '.join(self.reasons)}"
        return f"<Result of {labels.title(found)}: {', '.join(facts)}, {verdict}>"


def plot(
    results: Result | Iterable[Result] | Mapping[Any, Result],
    *,
    x: str = "cycle",
    y: str | None = None,
    ax: Axes | None = None,
) -> Figure:
    """Draw the learning curves of runs in one matplotlib figure, and mark their crashes.

    A line is the mean over the live nodes, and its band reaches from the worst node to the best.
    A notebook shows the figure. In a script, call its `savefig`, or `plt.show()`.

    Args:
        results: The runs. Each is labelled with its algorithm and the options that tell it from
            the others. The keys of a dictionary replace these labels.
        x: The column of `Result.curve` to draw against: "cycle" or "seconds".
        y: The column to draw. By default it is the main score, such as "accuracy_mean".
        ax: Axes to draw into, instead of a new figure.
    """
    require("matplotlib", "plot")
    from healmpi.api import plotting

    runs = results.values() if isinstance(results, Mapping) else results
    found = []
    for one in [runs] if isinstance(runs, Result) else runs:
        if not isinstance(one, Result):
            raise UsageError(
                "results", type(one).__name__, "expected what `Experiment.run` returns"
            )
        found.append(one._overview)
    if not found:
        raise UsageError("results", [], "expected at least one Result")
    names = [str(key) for key in results] if isinstance(results, Mapping) else labels.of(found)
    return plotting.draw(found, names, x, y, ax)
