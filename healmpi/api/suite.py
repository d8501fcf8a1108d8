"""A set of runs, from Python."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

from healmpi.api import call, inputs, running
from healmpi.api.call import File
from healmpi.api.inputs import Offering, Table
from healmpi.api.result import Result, require
from healmpi.engine.stop_conditions import Limits, Stopped
from healmpi.job.process import note
from healmpi.job.ranks import Refused, refresh
from healmpi.results import ResultsError, baselines
from healmpi.runs.progress import Show
from healmpi.settings import UsageError
from healmpi.suites import run_suite, run_tuning, suite_axes, suite_file

if TYPE_CHECKING:
    import pandas


class Suite:
    """A set of experiments: one for each combination of the values of some options.

    ```python
    axes = {"algorithm": ["heal", "gossip"], "seed": [1, 2, 3]}
    suite = healmpi.Suite({"base": {"run.nodes": 20}, "axes": axes}, model=Net, train=train)
    healmpi.intervals(suite.run())
    ```

    Args:
        suite: The name of an included suite such as "S", the path of a suite file, or a
            dictionary with the tables of such a file: `base`, `axes`, `exclude` and `tuning`.
            The name of a value of an axis can be any text.
        overrides: A dictionary of options that are set in all experiments, like `--set`.

    The other arguments are those of `Experiment`, and apply to all experiments.
    """

    def __init__(
        self,
        suite: Mapping[str, Any] | File,
        overrides: Mapping[str, Any] | None = None,
        *,
        model: Callable[..., Any] | str | None = None,
        train: Any = None,
        test: Any = None,
        rule: type | str | None = None,
        topology: type | str | None = None,
        average: type | str | None = None,
        task: type | str | None = None,
        partition: type | str | None = None,
    ):
        self._suite = inputs.plain(suite)
        self._overrides = inputs.plain(overrides)
        self._objects = inputs.Objects(
            code={
                "model": model,
                "rule": rule,
                "topology": topology,
                "average": average,
                "task": task,
                "partition": partition,
            },
            train=train,
            test=test,
        )

    def run(
        self,
        out: File | None = None,
        *,
        only: str | Sequence[str] = (),
        seeds: Sequence[int] = (),
        force: bool = False,
        progress: bool = True,
        checkpoint_every: int = 0,
        time_limit: float | str | None = None,
        world: Literal["auto", "local", "mpi"] = "auto",
        spread: Literal["auto", "always", "never"] | None = None,
    ) -> pandas.DataFrame:
        """Run the experiments that are not done yet. If one fails, the others still run.

        A suite with a table `tuning` first tunes what has no choice yet.

        Args:
            out: The folder for the results files. With it, a second call continues the first.
                Without it, nothing is left on disk.
            only: Names of the experiments to run; `*` and `?` are wildcards.
            seeds: Run each combination with these seeds, instead of those of the suite.
            force: Replace files that are damaged or belong to another configuration, and tune
                again after a change.
            spread: Under `mpirun`, when an experiment is spread over all ranks instead of running
                on one that is free, like `--spread`. None: as the suite says, or else "auto".

        The other arguments are those of `Experiment.run`.

        Returns:
            A row for each experiment, indexed by its name. The columns are the axes, `valid`,
            `reasons` (why it is not valid or has failed), the figures of merit, and `result`, which
            holds its `Result`, or `None` if it has failed.

        Raises:
            UsageError: The suite cannot be used, or none of its experiments could start.
            Stopped: The time limit is near, or the file STOP exists in `out`.
        """
        require("pandas", "Suite.run")
        path = call.path_or_none("out", out)
        names = [only] if isinstance(only, str) else [*only]
        saving = {"checkpoint_every": checkpoint_every, "time_limit": time_limit}
        arguments = {"the call": "Suite.run", "out": path, "force": force, "spread": spread}
        with (
            call.together(world, arguments | saving) as ranks,
            self._objects.offering() as offering,
            contextlib.ExitStack() as stack,
        ):

            def load(folder: Path | None) -> suite_file.Suite:
                return running.loaded_suite(
                    lambda: self._load(offering, ranks.size, names, folder, seeds).spreading(
                        spread
                    ),
                    ranks,
                )

            suite = load(path)
            with ranks.refuse_together():
                if path is None:
                    trackers = max(
                        experiment.config.results.trackers for experiment in suite.experiments
                    )
                    call.check_needs_out({**saving, "results.trackers": trackers})
                limits = Limits() if path is None else call.limits(time_limit, checkpoint_every)
            folder = path or stack.enter_context(call.temporary_folder(ranks))
            show = Show.BAR if progress else Show.NOTHING
            try:
                outcomes = run_tuning.run(
                    suite, lambda: load(folder), ranks, folder, force, limits, show=show
                )
            except Stopped as stop:
                stop.add_note("The same call continues the suite")
                raise
            if all(outcome.refused for outcome in outcomes):
                raise Refused(outcomes[0].failure)
            with ranks.fail_together():
                refresh(folder)
                rows = [
                    self._row(outcome, folder, is_temporary=path is None) for outcome in outcomes
                ]
        if failed := [outcome for outcome in outcomes if outcome.failure]:
            first = f"{failed[0].experiment.name}: {failed[0].failure}"
            note(f"{len(failed)} of {len(outcomes)} experiments have failed, first {first}")
        names = [experiment.name for experiment in suite.experiments]
        for text in baselines.notes_on_runs(dict(zip(names, rows, strict=True))):
            note(text)
        return _frame(rows, names)

    def _load(
        self,
        offering: Offering,
        ranks: int,
        only: Sequence[str],
        out: Path | None,
        seeds: Sequence[int],
    ) -> suite_file.Suite:
        """Raises UsageError."""
        if isinstance(self._suite, Mapping):
            name = ""
            table = _tables(self._suite, offering)
            folder = None
        elif isinstance(self._suite, str):
            name = self._suite
            table = suite_file.read(name)
            folder = suite_file.folder_of(name)
        else:
            allowed = "expected the name of a suite, the path of a TOML file, or a dictionary"
            raise UsageError("suite", self._suite, allowed)
        overrides, _ = inputs.read(self._overrides, offering)

        def completed(options: Table) -> Table:
            return offering.with_objects(inputs.merged(options, overrides))

        return suite_file.from_table(
            name,
            table,
            folder,
            overrides=(),
            ranks=ranks,
            only=only,
            out=out,
            last=completed,
            seeds=seeds,
        )

    def _row(self, outcome: run_suite.Outcome, folder: Path, is_temporary: bool) -> dict[str, Any]:
        experiment = outcome.experiment
        result = None
        reasons = outcome.failure
        path = run_suite.result_path(experiment, folder)
        axes, name = _axes(experiment)
        if outcome.elsewhere and not path.exists():
            reasons = "another process is running it"
        elif reasons is None:
            try:
                is_new = not outcome.elsewhere
                result = Result(path, self._objects, is_temporary, is_new, name)
                reasons = "; ".join(result.reasons)
            except ResultsError as error:
                reasons = str(error)
                outcome.failure = reasons
        measured = {"score": result.score} | result.figures if result else {}
        # An axis keeps its column if a figure has the same name, such as `hubs`.
        figures = {
            f"{figure}_figure" if figure in axes else figure: value
            for figure, value in measured.items()
        }
        return axes | {"valid": not reasons, "reasons": reasons} | figures | {"result": result}

    def __repr__(self) -> str:
        given = [
            repr(argument) for argument in (self._suite, self._overrides) if argument is not None
        ]
        return f"Suite({', '.join([*given, *self._objects.described()])})"


def _tables(suite: Mapping[str, Any], offering: Offering) -> Table:
    """A suite in which options may be flat and hold objects, as the tables of a file."""

    def options(given: Any) -> Any:
        return offering.table(given) if isinstance(given, Mapping) else given

    def axis(name: str, values: Any) -> Any:
        if isinstance(values, Mapping):
            return {label: options(given) for label, given in values.items()}
        if isinstance(values, list) and values and all(map(callable, values)):
            labels = [getattr(factory, "__name__", "").strip("<>") for factory in values]
            if "" in labels or len(set(labels)) < len(labels):
                labels = [f"{label}{number}" for number, label in enumerate(labels, 1)]
            option = inputs.OPTIONS.get(name, name)
            return {
                label: options({option: factory})
                for label, factory in zip(labels, values, strict=True)
            }
        return values

    table = dict(suite)
    if "base" in table:
        table["base"] = options(table["base"])
    if isinstance(table.get("tuning"), Mapping) and "base" in table["tuning"]:
        table["tuning"] = {**table["tuning"], "base": options(table["tuning"]["base"])}
    if isinstance(table.get("axes"), Mapping):
        table["axes"] = {name: axis(name, values) for name, values in table["axes"].items()}
    return table


def _axes(experiment: suite_file.Experiment) -> tuple[dict[str, Any], str]:
    """The value on each axis, and the name of the experiment in pictures and tables.

    A value is that of its option if the axis is a list, else its name. These names and the
    algorithm make up the name of the experiment.
    """
    values: dict[str, Any] = {}
    names = []
    for axis, label in experiment.labels.items():
        option, prefix = suite_axes.SHORT.get(axis, (axis, axis.rpartition(".")[2]))
        value = inputs.flat(experiment.config.to_table()).get(option)
        given = label.removeprefix(prefix)
        is_value = given == str(value) or (isinstance(value, float) and given == f"{value:g}")
        if axis in ("nodes", "seed") and given.isdecimal():
            values[axis] = int(given)
        elif is_value and axis != "algorithm":
            values[axis] = value
        else:
            values[axis] = experiment.names[axis]
            if axis != "seed":
                names.append(values[axis])
    return values, ", ".join(names)


def _frame(rows: Sequence[Mapping[str, Any]], names: Sequence[str]) -> pandas.DataFrame:
    import pandas

    frame = pandas.DataFrame(rows, index=pandas.Index(names, name="experiment"))
    return frame[[*frame.columns.drop("result"), "result"]]
