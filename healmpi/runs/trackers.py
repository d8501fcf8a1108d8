"""Shows scores in TensorBoard, W&B or MLflow while a run is in progress.

The first rank starts this file as a program of its own, which writes to the trackers. So a tracker
that fails or waits for a server cannot end or delay the run, and no tracker uses its random numbers.

A tracker has each cycle once, however often the run is resumed: it gets only the cycles after the
last one that it has. The first rank also writes the values beside the parts of the run, so that
those which a killed tracker had not stored yet are made up for.

By default trackers write files beside the results and contact nobody. Environment variables of W&B
and MLflow change this: they take precedence over DEFAULTS.
"""

from __future__ import annotations

import contextlib
import importlib.util
import itertools
import json
import math
import os
import re
import runpy
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from healmpi.config.configuration import Config
    from healmpi.engine.end_of_cycle import Progress, Watch
    from healmpi.results.folder import PartsFolder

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
def following(config: Config, parts: PartsFolder, run_id: str, watch: Watch) -> Iterator[Watch]:
    """Context manager: yields a function that calls `watch` and informs the trackers."""
    if not config.results.trackers:
        yield watch
        return
    from healmpi.job.process import note

    environment = DEFAULTS | os.environ
    if not SERVERS_OF_WANDB & environment.keys():
        environment["WANDB_MODE"] = "offline"
    parts.path.mkdir(exist_ok=True)
    history = os.open(parts.tracked(run_id), os.O_RDWR | os.O_CREAT | os.O_APPEND, 0o666)
    program = subprocess.Popen(
        [sys.executable, "-P", __file__], env=environment, stdin=subprocess.PIPE, pass_fds=[history]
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
        values = {"live": state.live, "hubs": state.hubs, score: state.held_score}
        values[f"averaged_{score}"] = state.averaged_score
        if config.chosen.task.score_prefix:
            values[config.chosen.task.leading_score.name] = state.score
        if state.cycle >= 1:
            known = {name: value for name, value in values.items() if value == value}
            message = {"cycle": state.cycle, "values": known}
            with contextlib.suppress(OSError):  # the parts report a full disk
                # The line before it may be cut off.
                os.write(history, b"\n" + json.dumps(message).encode())
            send(message)

    head = {"trackers": config.results.trackers, "folder": str(parts.out.parent.absolute())}
    send(head | {"name": parts.out.stem, "run_id": run_id, "history": history} | _options(config))
    os.set_blocking(pipe, False)
    try:
        yield inform
    finally:
        program.stdin.close()
        os.close(history)
        try:
            program.wait(END_S)
        except subprocess.TimeoutExpired:
            program.kill()
            program.wait()
            note(f"the trackers were killed because they did not finish within {END_S:.0f} s")


def _options(config: Config) -> dict[str, dict[str, Any]]:
    """The options that are not at their default, and all that a resumed run may change."""
    from healmpi.config.identity import MAY_CHANGE, decides
    from healmpi.files.stored_options import changed

    table = config.to_table()
    fixed, changing = (
        {
            f"{title}.{name}": value
            for title, values in sections.items()
            for name, value in values.items()
            if (decides(f"{title}.{name}") in MAY_CHANGE) == may_change
        }
        for sections, may_change in ((changed(table), False), (table, True))
    )
    return {"fixed": fixed, "changing": changing}


# In the program that writes to the trackers.

Log = Callable[[int, dict[str, float]], Any]
"""Writes the values of a cycle."""

Opened = Iterator[tuple[Log, int]]
"""Yields how to write to a tracker, and the last cycle that it has; 0: none."""

_LINE = re.compile(r'\{"cycle": \d+, "values": \{[^{}]*\}\}')

_WANDB_BLOCK, _WANDB_HEAD = 32768, 7


@contextlib.contextmanager
def _tensorboard(run: dict[str, Any]) -> Opened:
    from tensorboard.backend.event_processing.event_file_loader import LegacyEventFileLoader
    from tensorboard.compat.proto.event_pb2 import Event
    from tensorboard.compat.proto.summary_pb2 import Summary
    from tensorboard.summary.writer.event_file_writer import EventFileWriter

    # The id separates the curves of runs that have replaced each other.
    folder = Path(run["folder"], "runs", f"{run['name']}-{run['run_id'][:6]}")
    files = (LegacyEventFileLoader(str(path)) for path in folder.glob("*tfevents*"))
    last = max((event.step for file in files for event in file.Load()), default=0)
    writer = EventFileWriter(str(folder))

    def log(cycle: int, values: dict[str, float]) -> None:
        summary = Summary()
        for name, value in values.items():
            # The tags are those of `healmpi-report export`.
            section = "nodes" if name in ("live", "hubs") else name.removeprefix("averaged_")
            summary.value.add(tag=f"{section}/{name}", simple_value=value)
        writer.add_event(Event(wall_time=time.time(), step=cycle, summary=summary))
        writer.flush()

    yield log, last
    writer.close()


@contextlib.contextmanager
def _wandb(run: dict[str, Any]) -> Opened:
    import wandb

    # A server drops the steps that it has. Offline, each start of a run makes a folder of its own.
    folder = os.environ.get("WANDB_DIR", run["folder"])
    files = Path(folder).glob(f"*wandb/offline-run-*-{run['run_id']}/*.wandb")
    last = max((step for file in files for step in _steps_of_wandb(file)), default=0)
    made = wandb.init(
        project=os.environ.get("WANDB_PROJECT", "healmpi"),
        dir=folder,
        name=run["name"],
        id=run["run_id"],
        resume="allow",
        config=run["fixed"] | run["changing"],
    )
    yield (lambda cycle, values: made.log(values, step=cycle)), last
    made.finish()


def _steps_of_wandb(file: Path) -> Iterator[int]:
    """The steps in the file of an offline run, which may be cut off. W&B has no reader for it.

    The format is that of LevelDB's logs: blocks with pieces of records. A piece has a checksum of 4
    bytes, a length of 2, and a kind: 1 for a whole record, and 2, 3, 4 for its start, middle, end.
    """
    from wandb.proto.wandb_internal_pb2 import Record  # type: ignore[attr-defined]

    data, at, record = file.read_bytes(), _WANDB_HEAD, b""
    while at + _WANDB_HEAD <= len(data):
        start, kind = at + _WANDB_HEAD, data[at + 6]
        at = start + int.from_bytes(data[at + 4 : at + 6], "little")
        if at > len(data):
            return
        record = (record if kind > 2 else b"") + data[start:at]
        for item in Record.FromString(record).history.item if kind in (1, 4) else ():
            if "_step" in (item.key, *item.nested_key):
                yield int(item.value_json)
        if (rest := -at % _WANDB_BLOCK) < _WANDB_HEAD:
            at += rest


@contextlib.contextmanager
def _mlflow(run: dict[str, Any]) -> Opened:
    import mlflow

    if "MLFLOW_TRACKING_URI" not in os.environ:
        base = Path(run["folder"], "mlflow.db")
        if not base.exists():
            # Creating the tables takes seconds. After a kill in between, MLflow rejects the file.
            new = base.with_name(f".mlflow-{run['run_id']}.db")
            new.unlink(missing_ok=True)
            mlflow.MlflowClient(f"sqlite:///{new}").search_experiments()
            if not base.exists():  # another run may have been faster
                new.rename(base)
            new.unlink(missing_ok=True)
        mlflow.set_tracking_uri(f"sqlite:///{base}")
    if not {"MLFLOW_EXPERIMENT_NAME", "MLFLOW_EXPERIMENT_ID"} & os.environ.keys():
        mlflow.set_experiment("healmpi")
    known = mlflow.search_runs(
        filter_string=f"tags.healmpi_run = '{run['run_id']}'", output_format="list"
    )
    history = mlflow.MlflowClient().get_metric_history
    last = max((one.step for old in known for one in history(old.info.run_id, "live")), default=0)
    # MLflow cannot change a parameter, so options that may change are tags. A run that has one of
    # them as a parameter, from an earlier version, is continued only while that is still true.
    tags = {name: str(value) for name, value in run["changing"].items()}
    true = (
        old.info.run_id
        for old in known
        if all(tags.get(name, value) == value for name, value in old.data.params.items())
    )
    again = next(true, None)
    made = mlflow.start_run(again, run_name=run["name"], tags=tags | {"healmpi_run": run["run_id"]})
    if not made.data.params:
        mlflow.log_params(run["fixed"])
    yield (lambda cycle, values: mlflow.log_metrics(values, step=cycle)), last
    mlflow.end_run()


TRACKERS = {"tensorboard": _tensorboard, "wandb": _wandb, "mlflow": _mlflow}


def _function_of_healmpi(file: str, name: str) -> Any:
    """Load a function by the path of its file: this program need not be able to import healmpi."""
    return runpy.run_path(str(Path(__file__).parents[1] / file))[name]


def _earlier_lines(history: int) -> list[str]:
    """The whole lines that the first rank has written into this open file so far."""
    # The program of a killed run may still be writing to the trackers. It ends on its own.
    acquire = _function_of_healmpi("files/locks.py", "acquire")
    acquire(history, wait_s=math.inf)
    lines = os.pread(history, os.fstat(history).st_size, 0).decode(errors="replace").split("\n")
    return [line for line in lines if _LINE.fullmatch(line)]


def main() -> None:
    """Read a line of JSON about the run, then one for each cycle, and write to the trackers."""
    for ignored in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGUSR1):
        signal.signal(ignored, signal.SIG_IGN)  # it ends when the run closes the pipe
    # Only failures are shown, not what the packages print.
    output, nowhere = os.fdopen(os.dup(2), "w"), os.open(os.devnull, os.O_WRONLY)
    for number in (1, 2):
        os.dup2(nowhere, number)
    # The URL of a server can hold a password.
    without_secrets = _function_of_healmpi("network/urls.py", "without_secrets")

    def attempt(name: str, step: Callable[..., Any], *arguments: Any) -> Any:
        try:
            return step(*arguments)
        except (Exception, SystemExit) as error:
            logs.pop(name, None)
            reason = f"{type(error).__name__}: {str(error).strip().partition(chr(10))[0]}"
            text = f"healmpi: note: {name} failed and gets no more values ({reason})"
            print(without_secrets(text), file=output, flush=True)

    run = json.loads(sys.stdin.readline())
    earlier = _earlier_lines(run["history"])
    logs: dict[str, tuple[Log, int]] = {}
    opened = {name: TRACKERS[name](run) for name in run["trackers"]}
    for name, one in opened.items():
        if entered := attempt(name, one.__enter__):
            logs[name] = entered
    for line in itertools.chain(earlier, sys.stdin):
        found = json.loads(line)
        for name, (log, last) in list(logs.items()):
            if found["cycle"] > last:
                logs[name] = log, found["cycle"]
                attempt(name, log, found["cycle"], found["values"])
    for name in list(logs):
        attempt(name, opened[name].__exit__, None, None, None)


if __name__ == "__main__":
    main()
