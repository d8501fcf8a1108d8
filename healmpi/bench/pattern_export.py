"""Writes a folder from which SimGrid replays a pattern (bench/simgrid.py). Needs no SimGrid."""

import shlex
from importlib import resources
from pathlib import Path

from healmpi.bench import pattern
from healmpi.bench.simgrid import Trace
from healmpi.files.atomic import write_whole
from healmpi.settings import UsageError, plural

PLATFORMS, PLATFORM_HOSTS = ("ethernet.xml", "fat-tree.xml"), 4096
ACTIONS, TRACES, HOSTS = "actions.txt", "traces.txt", "hosts.txt"

MOST_TRANSFERS = 20_000_000
"""Largest trace that is written. It has a few GB, and SimGrid needs hours for it."""


def export(
    path: Path,
    out: Path,
    ranks: int | None,
    training_s: float,
    message_s: float,
    collective: bool,
    force: bool,
) -> str:
    """Write the folder, and return what to tell the user. Raises UsageError.

    ranks: None for one rank for each node. The other parameters: see Trace.
    """
    nodes, rows = pattern.read(path)
    ranks = nodes if ranks is None else ranks
    if not 2 <= ranks <= nodes:
        raise UsageError("--ranks", ranks, f"at least 2, and at most one per node ({nodes})")
    trace = Trace(nodes, ranks, training_s, message_s, collective)
    transfers = sum(map(trace.transfers_of, rows))
    if next(pattern.read(path)[1], None) is None:
        raise UsageError("FILE.csv", str(path), "expected at least one message or group")
    if transfers > MOST_TRANSFERS:
        allowed = f"at most {MOST_TRANSFERS} messages between ranks, but it has {transfers}"
        advice = "use fewer cycles or ranks, or --collective if all ranks average together"
        raise UsageError("FILE.csv", str(path), f"{allowed}; {advice}")
    try:
        _write(trace, path, out, force)
    except OSError as error:
        allowed = f"expected a folder that can be written: {error.strerror}"
        raise UsageError("-o", str(out), allowed) from None
    text = f"wrote {out}: {ranks} ranks, {plural(transfers, 'message')} between them. "
    if ranks > PLATFORM_HOSTS:
        text += f"The platforms have {PLATFORM_HOSTS} hosts, so enlarge them first. "
    words = shlex.join(command(trace, PLATFORMS[0]))
    place = shlex.quote(str(out.absolute()))
    return f"{text}Replay it, also with {PLATFORMS[1]}:\ncd {place} && {words}"


def command(trace: Trace, platform: str) -> list[str]:
    """The command that replays the trace, within its folder."""
    files = ["-platform", platform, "-hostfile", HOSTS, "-replay", TRACES]
    quiet = ["--log=root.t:warning", "--log=smpi_replay.t:info"]
    # A replay has no global variables, so the ranks need no copies of the program.
    return ["smpirun", "-no-privatize", "-np", str(trace.ranks), *files, *quiet, *trace.options()]


def _write(trace: Trace, path: Path, out: Path, force: bool) -> None:
    """Raises UsageError and OSError."""
    if path.resolve() in [out.resolve() / name for name in (ACTIONS, TRACES, HOSTS)]:
        raise UsageError("-o", str(out), f"expected another folder, since {path} would be replaced")
    if out.exists() and any(out.iterdir()) and not force:
        raise UsageError("-o", str(out), "it exists already; --force replaces the trace in it")
    out.mkdir(parents=True, exist_ok=True)
    write_whole(out / ACTIONS, map(str.encode, trace.lines(pattern.read(path)[1])))
    write_whole(out / TRACES, f"{ACTIONS}\n".encode())
    write_whole(out / HOSTS, (f"host{rank}\n".encode() for rank in range(trace.ranks)))
    for name in PLATFORMS:
        if not (out / name).exists():  # the user may have adapted it
            shipped = resources.files("healmpi.bench") / "platforms" / name
            write_whole(out / name, shipped.read_bytes())
