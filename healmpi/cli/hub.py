"""The command `healmpi hub`: average for a team of peers, and remember its model."""

import argparse
import contextlib
import logging
import re
import signal
from collections.abc import Iterator
from pathlib import Path

from healmpi.cli.first_rank import by_first_rank
from healmpi.job.process import FAULT, VALID
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError
from healmpi.transport.identity import Role

LOG = logging.getLogger("healmpi.peer")

MOST_VALUES = 10**9


def add_parser(commands: argparse._SubParsersAction) -> None:
    text = (
        "Is a member of a team of healmpi.Peer that averages and remembers, without data, torch or "
        "the code of the model. It learns the model and the options from the first peer, follows "
        "its team from stage to stage, and runs until a signal such as Ctrl-C ends it. If its last save fails, the exit code is 1."
    )
    hub = commands.add_parser("hub", help="average for a team of peers", description=text)
    text = "HOST:PORT at which it accepts connections"
    hub.add_argument("--listen", required=True, metavar="ADDRESS", help=text)
    text = "the file that `healmpi key` or `healmpi team invite` has written"
    hub.add_argument("--key", required=True, metavar="FILE", help=text)
    text = "other hubs or reachable peers; the list may have this one too"
    hub.add_argument("--join", nargs="+", action="extend", metavar="ADDRESS", help=text)
    text = "HOST:PORT under which others reach it (default: that of --listen)"
    hub.add_argument("--advertise", metavar="ADDRESS", help=text)
    text = (
        "keep the team's state there, and continue from it (default: a folder beside the key, "
        "named after the key and this hub's address)"
    )
    hub.add_argument("--checkpoint", type=path_of, metavar="FOLDER", help=text)
    text = "time between two checkpoints (default: 60)"
    hub.add_argument("--checkpoint-every", type=float, metavar="SECONDS", help=text)
    text = f"refuse a model with more values that are not frozen (default: {MOST_VALUES})"
    hub.add_argument("--max-values", type=int, default=MOST_VALUES, metavar="N", help=text)


@by_first_rank
def execute(options: argparse.Namespace) -> int:
    from healmpi.peer.checkpoint.folder import Folder
    from healmpi.peer.checkpoint.revocations import SavedRevocations
    from healmpi.peer.checkpoint.writer import interval_of
    from healmpi.peer.keys.keyring import Keyring
    from healmpi.peer.protocol.membership.download import largest_envelope
    from healmpi.peer.serve import serve
    from healmpi.peer.shutdown import STOP_SIGNALS, other_fatal_signals
    from healmpi.peer.transport.authentication import fingerprint_of, open_key
    from healmpi.peer.transport.tcp import TcpTransport

    if options.max_values < 1:
        raise UsageError("--max-values", options.max_values, "expected at least 1")
    key = open_key(options.key, roles=(Role.TRAIN,))
    path = options.checkpoint or _usual_folder(options, fingerprint_of(key))
    interval = interval_of("--checkpoint-every", options.checkpoint_every, path)

    def open_transport() -> TcpTransport:
        join = ",".join(options.join or ())
        largest = largest_envelope(options.max_values)
        return TcpTransport(options.listen, join, key, largest, options.advertise)

    with _logging(), contextlib.ExitStack() as undo:
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # nothing is lost while it waits for a lock
        folder = Folder(path, "--checkpoint", fingerprint_of(key))
        undo.callback(folder.close)
        if isinstance(key, Keyring):
            undo.callback(SavedRevocations(key, folder.path, "--checkpoint").close)
        if options.checkpoint is None:
            LOG.info("the hub keeps its checkpoints in %s", folder.path)
        signals: list[int] = []
        for number in (*STOP_SIGNALS, *other_fatal_signals()):
            signal.signal(number, lambda number, _: signals.append(number))
        has_saved = serve(
            open_transport, folder, interval, options.max_values, lambda: bool(signals)
        )
    return VALID if has_saved else FAULT


def _usual_folder(options: argparse.Namespace, fingerprint: str) -> Path:
    """Each team and hub has its own, and finds it again from any working directory."""
    from healmpi.peer.transport.tcp import address_in

    address = address_in("--listen", options.listen)
    if options.advertise is not None:
        address = address_in("--advertise", options.advertise, address.port)
    place = re.sub(r"[^\w.]+", "-", str(address)).strip("-")
    return path_of(options.key).with_name(f"hub-{fingerprint[:8]}-{place}")


@contextlib.contextmanager
def _logging() -> Iterator[None]:
    level = LOG.level
    handler = logging.StreamHandler()
    handler.setFormatter(logging.Formatter("%(asctime)s %(message)s", "%Y-%m-%d %H:%M:%S"))
    LOG.addHandler(handler)
    LOG.setLevel(logging.INFO)
    try:
        yield
    finally:
        LOG.removeHandler(handler)
        LOG.setLevel(level)
