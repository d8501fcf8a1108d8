"""One run, from Python."""

import contextlib
from collections.abc import Callable, Mapping
from typing import Any, Literal

from healmpi.api import call, inputs, running
from healmpi.api.call import File
from healmpi.api.result import Result
from healmpi.config.configuration import Config
from healmpi.engine.guard import PRINTS_TRACEBACKS, RunFailed
from healmpi.engine.stop_conditions import Limits, Stopped
from healmpi.finished_runs.model_export import KeptNetwork
from healmpi.job.process import note
from healmpi.job.ranks import Ranks, refresh
from healmpi.plugins.objects import is_of_session
from healmpi.results import baselines
from healmpi.results.folder import PartsFolder
from healmpi.runs import run_one
from healmpi.runs.options import Options
from healmpi.runs.output_path.owner import OutputPath
from healmpi.runs.preparation import Prepared
from healmpi.runs.progress import RunBar, Show


class Experiment:
    """One run of an algorithm, with your own model and data if you like.

    ```python
    options = {"run.algorithm": "heal+", "run.nodes": 20, "faults.crash_hubs": "all"}
    result = healmpi.Experiment(options, model=Net, train=train, test=test).run()
    ```

    Args:
        options: A dictionary, flat (`{"run.nodes": 20}`) or nested (`{"run": {"nodes": 20}}`), or
            the path of a TOML file. Options that are left out have their defaults.
        overrides: A dictionary of options that take precedence, like `--set`.
        model: A class or function that returns a `torch.nn.Module`. It takes no arguments, or
            `input_shape` and `classes`.
        train: A torch `Dataset` of pairs, a pair of arrays `(x, y)`, or a list with one of these
            for each node. Datasets are read lazily, with their transforms. Also a DataFrame, a
            pyarrow Table or a Dataset of Hugging Face, which `data.label` and the other options of
            tables apply to; or a `FederatedDataset` of Flower.
        test: The samples that models are scored on. By default a share of `train` is held out.
        rule: A class derived from `healmpi.node.Rule`, which replaces that of the algorithm.
        topology: A class derived from `healmpi.overlay.topology.Topology`.
        average: A class derived from `healmpi.algorithms.averaging.Average`.
        task: A class derived from `healmpi.learning.task.Task`.
        partition: A class derived from `healmpi.datasets.partition.Partition`, or a partitioner of
            Flower Datasets, which divides a table in `train`.

    In place of a class, a string names one that healmpi includes: `average="median"`.

    The bits are those of the command line. The model has an output for each label that occurs, in
    the order of `result.model().healmpi_facts["classes"]`.

    Code from a cell or a script is recorded by a digest of it and of the variables that it uses.
    An edited class therefore makes another run, and so does another version of Python.
    """

    def __init__(
        self,
        options: Mapping[str, Any] | File | None = None,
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
        # Copies, since a loop may go on to change the dictionaries.
        self._options = inputs.plain(options)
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
        force: bool = False,
        resume: bool = False,
        progress: bool = True,
        checkpoint_every: int = 0,
        time_limit: float | str | None = None,
        keep_state: bool = False,
        world: Literal["auto", "local", "mpi"] = "auto",
    ) -> Result:
        """Run the experiment. Under `mpirun`, all ranks call this, and each gets the result.

        `results.save_models` is true unless you set it, so that `Result.model` works.

        A run ignores your seeds and torch's global switches, such as the default dtype, the number
        of threads and `no_grad`. Afterwards these are as before, and so are signal handlers and the
        environment. Since they belong to the process, run one experiment at a time in it.

        With `out`, a long run saves its state at intervals. So it does on Ctrl-C and SIGTERM, which
        then take their usual course: Ctrl-C raises `KeyboardInterrupt`.

        Under MPI, all ranks raise the errors below, and an uncaught exception on one ends the job.

        Args:
            out: The results file, such as "run.h5". Without it, nothing is left on disk.
            force: Replace an existing file, and what an unfinished run has left.
            resume: Continue from a checkpoint. If `out` is complete, only read it.
            progress: Show a progress bar.
            checkpoint_every: Also save the state every so many cycles.
            time_limit: Save the state and raise `Stopped` within this time: seconds, "30m", "2h".
            keep_state: Keep the last state, so that `resume` can add cycles.
            world: "auto" uses MPI if a launcher has started the script. With "local", each
                process runs alone. A notebook does so too, even inside a Slurm allocation.

        Returns:
            The result, also of a run that is not valid.

        Raises:
            UsageError: An option, the data or a class cannot be used. Nothing has run.
            RunFailed: The run has failed on the way, for example in your code.
            Stopped: The time limit is near, or the file `out` + ".stop" exists.
        """
        path = call.path_or_none("out", out)
        saving = {
            "resume": resume,
            "checkpoint_every": checkpoint_every,
            "time_limit": time_limit,
            "keep_state": keep_state,
        }
        arguments = {"the call": "Experiment.run", "out": path, "force": force, **saving}
        with (
            call.together(world, arguments) as ranks,
            self._objects.offering() as offering,
            contextlib.ExitStack() as stack,
        ):
            with ranks.refuse_together():
                table, folder = inputs.read(self._options, offering)
                overrides, _ = inputs.read(self._overrides, offering)
                table = offering.with_objects(inputs.merged(table, overrides))
                trackers = Config.from_table(table, folder).results.trackers
                limits = Limits()
                if path is None:
                    call.check_needs_out({**saving, "results.trackers": trackers})
                else:
                    limits = call.limits(time_limit, checkpoint_every, keep_state)
            place = OutputPath(
                path or stack.enter_context(call.temporary_folder(ranks)) / "run.h5",
                is_read_by_all=True,
            )
            keeps_models = ranks.of_first(lambda: not resume or _has_models(place))
            table = inputs.merged({"results": {"save_models": keeps_models}}, table)
            run_options = Options(force, resume, limits=limits)
            config = running.resolved(Config.from_table(table, folder), ranks, place, run_options)
            # Among several ranks, another may end the job before this one has shown its error.
            stack.callback(PRINTS_TRACEBACKS.reset, PRINTS_TRACEBACKS.set(ranks.size > 1))
            return self._execute(
                config, ranks, place, run_options, progress, is_temporary=path is None
            )

    def _execute(
        self,
        config: Config,
        ranks: Ranks,
        out: OutputPath,
        run_options: Options,
        progress: bool,
        is_temporary: bool,
    ) -> Result:
        learner = None

        def display(prepared: Prepared, ranks: Ranks, parts: PartsFolder) -> RunBar:
            nonlocal learner
            learner = prepared.learner
            return RunBar(prepared, ranks, parts, Show.BAR if progress else Show.NOTHING)

        try:
            written, is_new = run_one.run(config, ranks, out, run_options, display)
        except Stopped as stop:
            stop.add_note("The state is saved; resume=True continues the run")
            raise
        except KeyboardInterrupt as interrupt:
            if not is_temporary:
                interrupt.add_note(f"healmpi: {out.folder.left_behind()}")
            raise
        if not any(ranks.allgather(written is not None)):
            raise RunFailed("the rank that was to write the results has died")
        with ranks.fail_together():
            refresh(out.path.parent)
            result = Result(out.path, self._objects, is_temporary, is_new)
        for text in baselines.notes(result.figures):
            note(text)
        # A cell or a lambda may build something else later, after its variables have changed.
        is_fleeting = is_of_session(config.model.factory) and hasattr(learner, "flat")
        if is_fleeting and config.results.save_models:
            result._network = KeptNetwork(config, learner)
        return result

    def __repr__(self) -> str:
        given = [
            repr(argument) for argument in (self._options, self._overrides) if argument is not None
        ]
        return f"Experiment({', '.join([*given, *self._objects.described()])})"


def _has_models(out: OutputPath) -> bool:
    """False if a run that is resumed is complete without models, and would be repeated for them."""
    results = out.look().results
    if results is None or not results.complete:
        return True
    return bool(results.identity.config["results"]["save_models"])
