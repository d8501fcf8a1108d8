"""Shows scores in TensorBoard, W&B or MLflow while a run is in progress.

The first rank starts this file as a program of its own, which writes to the trackers. So a tracker
that fails or waits for a server cannot end or delay the run, and no tracker uses its random numbers.

By default trackers write files beside the results and contact nobody. Environment variables of W&B
and MLflow change this: they take precedence over DEFAULTS.
"""

from __future__ import annotations

import contextlib
import importlib.util
import json
import os
import runpy
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from healmpi.config import Config
    from healmpi.hosting.end_of_cycle import Progress, Watch

DEFAULTS = {
    "WANDB_ERROR_REPORTING": "false",
    "WANDB_CONSOLE": "off",
    "WANDB_SILENT": "true",
    # Otherwise W&B asks the network for the cloud on which it runs.
    "WANDB__DISABLE_MACHINE_INFO": "true",
    "MLFLOW_DISABLE_TELEMETRY": "true",
}
SERVERS_OF_WANDB = {"WANDB_MODE", "WANDB_BASE_URL"}
"""If one of these variables is set, W&B is not offline."""

END_S = 60.0
"""How long a run waits at its end until the trackers have written everything."""


# In the process of the first rank.


def check(config: Config) -> None:
    """Raise UsageError if the package of a tracker is not installed."""
    from healmpi.settings import UsageError, installing

    for name in config.results.trackers:
        found = importlib.util.find_spec(name)
        # A folder of this name, such as W&B's own, is no package.
        if found is None or found.origin is None:
            allowed = f"expected a tracker whose package is installed; {installing(name)}"
            raise UsageError("results.trackers", name, allowed)


@contextlib.contextmanager
def following(config: Config, out: Path, run_id: str, watch: Watch) -> Iterator[Watch]:
    """Context manager: yields a function that calls `watch` and informs the trackers."""
    if not config.results.trackers:
        yield watch
        return
    from healmpi.identity import changed
    from healmpi.launch.process import note

    environment = DEFAULTS | os.environ
    if not SERVERS_OF_WANDB & environment.keys():
        environment["WANDB_MODE"] = "offline"
    program = subprocess.Popen(
        [sys.executable, "-P", __file__], env=environment, stdin=subprocess.PIPE
    )
    assert program.stdin is not None
    pipe, score = program.stdin.fileno(), config.chosen.task.scores[0].name

    def send(message: dict[str, Any]) -> None:
        nonlocal pipe
        try:
            if pipe >= 0:
                os.write(pipe, json.dumps(message).encode() + b"\n")
        except OSError:  # the program has ended, or does not read any more
            pipe = -1
            note("the trackers have stopped and get no more values; the run continues")

    def inform(state: Progress) -> None:
        watch(state)
        values = {"live": state.live, "hubs": state.hubs, score: state.score}
        if state.cycle >= 1:
            known = {name: value for name, value in values.items() if value == value}
            send({"cycle": state.cycle, "values": known})

    head = {"trackers": config.results.trackers, "folder": str(out.parent.absolute())}
    options = {
        f"{title}.{name}": value
        for title, values in changed(config.to_table()).items()
        for name, value in values.items()
    }
    send(head | {"name": out.stem, "run_id": run_id, "options": options})
    os.set_blocking(pipe, False)
    try:
        yield inform
    finally:
        program.stdin.close()
        try:
            program.wait(END_S)
        except subprocess.TimeoutExpired:
            program.kill()
            program.wait()
            note(f"the trackers were killed because they did not finish within {END_S:.0f} s")


# In the program that writes to the trackers.

Log = Callable[[int, dict[str, float]], Any]
"""Writes the values of a cycle."""


@contextlib.contextmanager
def _tensorboard(run: dict[str, Any]) -> Iterator[Log]:
    from tensorboard.compat.proto.event_pb2 import Event
    from tensorboard.compat.proto.summary_pb2 import Summary
    from tensorboard.summary.writer.event_file_writer import EventFileWriter

    # The id separates the curves of runs that have replaced each other.
    writer = EventFileWriter(f"{run['folder']}/runs/{run['name']}-{run['run_id'][:6]}")

    def log(cycle: int, values: dict[str, float]) -> None:
        for name, value in values.items():
            # The tags are those of `healmpi-report export`.
            tag = f"{'nodes' if name in ('live', 'hubs') else name}/{name}"
            summary = Summary(value=[Summary.Value(tag=tag, simple_value=value)])
            writer.add_event(Event(wall_time=time.time(), step=cycle, summary=summary))
        writer.flush()

    yield log
    writer.close()


@contextlib.contextmanager
def _wandb(run: dict[str, Any]) -> Iterator[Log]:
    import wandb

    made = wandb.init(
        project=os.environ.get("WANDB_PROJECT", "healmpi"),
        dir=os.environ.get("WANDB_DIR", run["folder"]),
        name=run["name"],
        id=run["run_id"],
        resume="allow",
        config=run["options"],
    )
    yield lambda cycle, values: made.log(values, step=cycle)
    made.finish()


@contextlib.contextmanager
def _mlflow(run: dict[str, Any]) -> Iterator[Log]:
    import mlflow

    if "MLFLOW_TRACKING_URI" not in os.environ:
        mlflow.set_tracking_uri(f"sqlite:///{run['folder']}/mlflow.db")
    if not {"MLFLOW_EXPERIMENT_NAME", "MLFLOW_EXPERIMENT_ID"} & os.environ.keys():
        mlflow.set_experiment("healmpi")
    known = mlflow.search_runs(
        filter_string=f"tags.healmpi_run = '{run['run_id']}'", output_format="list"
    )
    again = known[0].info.run_id if known else None
    mlflow.start_run(again, run_name=run["name"], tags={"healmpi_run": run["run_id"]})
    if not known:
        mlflow.log_params(run["options"])
    yield lambda cycle, values: mlflow.log_metrics(values, step=cycle)
    mlflow.end_run()


TRACKERS = {"tensorboard": _tensorboard, "wandb": _wandb, "mlflow": _mlflow}


def main() -> None:
    """Read a line of JSON about the run, then one for each cycle, and write to the trackers."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # it ends when the run closes the pipe
    # Only failures are shown, not what the packages print.
    output, nowhere = os.fdopen(os.dup(2), "w"), os.open(os.devnull, os.O_WRONLY)
    for number in (1, 2):
        os.dup2(nowhere, number)
    # The URL of a server can hold a password. This program need not be able to import healmpi.
    without_secrets = runpy.run_path(str(Path(__file__).parents[1] / "urls.py"))["without_secrets"]

    def attempt(name: str, step: Callable[..., Any], *arguments: Any) -> Any:
        try:
            return step(*arguments)
        except (Exception, SystemExit) as error:
            logs.pop(name, None)
            reason = f"{type(error).__name__}: {str(error).strip().partition(chr(10))[0]}"
            text = f"healmpi: note: {name} failed and gets no more values ({reason})"
            print(without_secrets(text), file=output, flush=True)

    run = json.loads(sys.stdin.readline())
    logs: dict[str, Log] = {}
    opened = {name: TRACKERS[name](run) for name in run["trackers"]}
    for name, one in opened.items():
        if log := attempt(name, one.__enter__):
            logs[name] = log
    for line in sys.stdin:
        found = json.loads(line)
        for name, log in list(logs.items()):
            attempt(name, log, found["cycle"], found["values"])
    for name in list(logs):
        attempt(name, opened[name].__exit__, None, None, None)


if __name__ == "__main__":
    main()
