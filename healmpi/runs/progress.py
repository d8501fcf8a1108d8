"""The progress bar of a run: live on a terminal, otherwise a line every few seconds.

Under mpirun, stderr is never a terminal, and Open MPI forwards only complete lines, so a live bar
would be visible only at the end.
"""

import enum
import functools
import sys
import threading
from importlib.util import find_spec
from typing import Any

from healmpi.config.configuration import Config
from healmpi.engine.end_of_cycle import Progress
from healmpi.job.ranks import Ranks
from healmpi.machine import cores
from healmpi.machine.launchers import in_notebook
from healmpi.results.folder import PartsFolder
from healmpi.results.headline import NOT_MEANINGFUL
from healmpi.runs.preparation import Prepared
from healmpi.settings import wrapped

LINES_EVERY_S = 2.0


class Show(enum.Enum):
    """What is printed: the opening lines and the bar, the bar alone, or nothing."""

    ALL, BAR, NOTHING = range(3)


class _Lines:
    """Passes the output of a tqdm bar to stderr line by line."""

    def write(self, text: str) -> None:
        shown = text.replace("\r", "").strip()
        if shown:
            sys.stderr.write(shown + "\n")

    def flush(self) -> None:
        sys.stderr.flush()


@functools.cache
def _kind(is_widget: bool) -> Any:
    """A class of tqdm that leaves no thread behind, and does not set up multiprocessing."""
    if is_widget:
        from tqdm.notebook import tqdm
    else:
        from tqdm import tqdm

    kind: Any = type("Bar", (tqdm,), {"monitor_interval": 0})
    kind.set_lock(threading.RLock())
    return kind


def new_bar(**options: Any):
    """Return a tqdm bar on stderr, or a widget in a notebook. The options are passed to tqdm."""
    options |= {"miniters": 0}  # only the monitor thread would lower it again
    if in_notebook() and find_spec("ipywidgets"):
        return _kind(True)(mininterval=0.2, **options)
    if in_notebook() or sys.stderr.isatty():
        return _kind(False)(file=sys.stderr, dynamic_ncols=True, mininterval=0.2, **options)
    columns = 0 if options.get("desc") else 79  # 0: no bar, so that the name has room
    return _kind(False)(file=_Lines(), ncols=columns, mininterval=LINES_EVERY_S, **options)


class RunBar:
    """Shows the opening line on the first rank, and a progress bar on the first that is alive."""

    def __init__(self, prepared: Prepared, ranks: Ranks, parts: PartsFolder, show: Show = Show.ALL):
        self._show = show
        config = prepared.config
        self._config, self._ranks, self._parts = config, ranks, parts
        self._total = prepared.known_cycles
        self._bar: Any = None
        self._note = _crowded(config, ranks)

    def start(self, done: int) -> None:
        """Print the opening lines and start the bar at `done` completed cycles."""
        if self._ranks.rank != self._ranks.first or self._show is Show.NOTHING:
            return
        if self._show is Show.ALL:
            self._print_opening(done)
        self._open(done)

    def _open(self, done: int) -> None:
        name = self._config.title if self._show is Show.BAR else None
        self._bar = new_bar(total=self._total, initial=done, unit="cycle", desc=name)

    def _print_opening(self, done: int) -> None:
        print(wrapped(self._opening()), flush=True)
        if self._note:
            print(wrapped(self._note), flush=True)
        # Not wrapped, since a path may have spaces.
        print(f"results: {self._parts.out} (during the run: {self._parts.path})")
        print(f"after a kill: {self._parts.merge_command}", flush=True)
        total = self._total
        if done:
            print(f"continuing after {done}{f' of {total}' if total else ''} cycles", flush=True)

    def _opening(self) -> str:
        config, size, choices = self._config, self._ranks.size, self._config.chosen.choices
        nodes = "1 node" if config.run.nodes == 1 else f"{config.run.nodes} nodes"
        processes = "1 rank" if size == 1 else f"{size} ranks"
        limits = (config.run.seconds, "s"), (config.run.megabytes, "MB")
        length = " or ".join(f"{limit:g} {unit}" for limit, unit in limits if limit)
        what = f"{config.title}: {nodes} on {processes}, {length or f'{config.run.cycles} cycles'}"
        if config.learns:
            data = f"{choices['data'].label} ({choices['partition'].label})"
            what += f", {choices['model'].label} on {data}"
        return f"{what}, {choices['topology'].label}{_sizes(config)}, seed {config.run.seed}"

    def watch(self, state: Progress) -> None:
        """Update the bar after a cycle."""
        if self._show is Show.NOTHING:
            return
        if self._bar is None:  # the ranks before this one have died
            self._open(state.cycle + self._config.run.warmup_cycles - 1)
        shown: dict[str, object] = {"live": state.live, "hubs": state.hubs}
        if state.score == state.score:
            shown[self._config.chosen.task.leading_score.name] = f"{state.score:.3f}"
        self._bar.set_postfix(shown, refresh=False)
        self._bar.update()

    def close(self) -> None:
        """Close the bar."""
        if self._bar is not None:
            self._bar.close()


def _crowded(config: Config, ranks: Ranks) -> str:
    """Return a warning if there are more threads than cores. Called on all ranks together."""
    here, there = ranks.job.ranks_and_cores() if ranks.job else (1, len(cores.GIVEN))
    threads = config.chosen.learner.threads()
    if here * threads <= there:
        lost = cores.lost()
        return lost and f"note: {lost}"
    each = "1 thread" if threads == 1 else f"{threads} threads"
    what = f"{here} ranks with {each} each share {there} cores"
    return f"note: {what}, {NOT_MEANINGFUL}"


def _sizes(config: Config) -> str:
    """Describe the size of views and the intended number of hubs."""
    topology = config.chosen.topology
    views = "" if topology.static else f" with views of {topology.view_size}"
    return views + (f", {topology.hubs_wanted} hubs" if topology.hubs_wanted else "")
