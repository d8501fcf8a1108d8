"""The commands `healmpi ledger verify | export | anchor`. They need neither MPI nor torch."""

from __future__ import annotations

import argparse
import re
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

from healmpi.cli.first_rank import by_first_rank
from healmpi.job import process
from healmpi.job.process import FAULT, INVALID, VALID
from healmpi.ledger.optional_packages import require
from healmpi.network import urls
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError, plural, wrapped

if TYPE_CHECKING:
    from healmpi.ledger.folder import LedgerFolder
    from healmpi.ledger.verify import Verified


def add_parser(commands: argparse._SubParsersAction) -> None:
    title = "verify, export or anchor the ledger of a run"
    ledger = commands.add_parser("ledger", help=title, description=f"{title.capitalize()}.")
    actions = ledger.add_subparsers(required=True, metavar="ACTION", dest="action")
    folder = "OUT.h5.ledger, which a run with ledger.kind = 'log' writes"
    rpc, contract = "URL of a node of an Ethereum chain", "address of the contract"

    text = (
        "Checks whose logs are whole, which averages are right, and who is proven false. Exit codes: "
        "0 all is right, 2 wrong usage, 3 something is damaged or false, or the run has not ended."
    )
    verify = actions.add_parser("verify", help="check all records and averages", description=text)
    verify.add_argument("folder", type=path_of, metavar="FOLDER", help=folder)
    text = "the root that the ledger must have, as the run or `healmpi info` prints it"
    verify.add_argument("--root", metavar="CID", help=text)
    verify.add_argument("--rpc", metavar="URL", help=f"{rpc}, on which the root must be anchored")
    verify.add_argument("--contract", metavar="ADDRESS", help=contract)

    text = "Writes all models, records and proofs to one file, for `ipfs dag import`."
    export = actions.add_parser("export", help="write a CAR file for IPFS", description=text)
    text = f"{folder} (default: the only one in the folder of OUT.car)"
    export.add_argument("folder", type=path_of, nargs="?", metavar="FOLDER", help=text)
    export.add_argument("out", type=path_of, metavar="OUT.car")
    export.add_argument("--force", action="store_true", help="replace an existing file")

    text = (
        "Stores the root in a contract, with the time. This sends a transaction, which costs a fee."
    )
    anchor = actions.add_parser("anchor", help="store the root in a contract", description=text)
    anchor.add_argument("folder", type=path_of, metavar="FOLDER", help=folder)
    anchor.add_argument("--rpc", required=True, metavar="URL", help=rpc)
    text = "file with the private key of the account that pays, in hexadecimal"
    anchor.add_argument("--key", required=True, type=path_of, metavar="FILE", help=text)
    anchor.add_argument("--contract", metavar="ADDRESS", help=f"{contract} (default: a new one)")


@by_first_rank
def execute(options: argparse.Namespace) -> int:
    require("ledger", "COMMAND", "ledger")
    from healmpi.ledger.blocks import Damaged

    try:
        return {"verify": _verify, "export": _export, "anchor": _anchor}[options.action](options)
    except Damaged as error:
        print(f"{wrapped(str(error))}\nDAMAGED")
        return INVALID
    except UsageError as error:
        # The URL can have been given in the place of another argument.
        name, value, allowed = error.args
        raise UsageError(name, urls.without_secrets(value), allowed) from None
    except OSError as error:
        process.say(str(error))
        return FAULT


def _opened(path: Path) -> LedgerFolder:
    """The ledger in a folder, or that of a results file. Raises UsageError and Damaged."""
    from healmpi.ledger.folder import LedgerFolder

    for folder in (path, Path(f"{path}.ledger")):
        if folder.is_dir() and LedgerFolder.files(folder):
            return LedgerFolder(folder)
    allowed = "expected the folder OUT.h5.ledger of a run with ledger.kind = 'log'"
    raise UsageError("FOLDER", str(path), allowed)


def _chain(url: str) -> Any:
    # The Ethereum packages raise this limit so far that deeply nested blocks overflow the stack.
    limit = sys.getrecursionlimit()
    require("anchor", "--rpc", urls.shown(url))
    from healmpi.ledger.anchor import Chain

    sys.setrecursionlimit(limit)
    return Chain(url)


# healmpi ledger verify


def _verify(options: argparse.Namespace) -> int:
    from healmpi.ledger import report
    from healmpi.ledger.blocks import text_of
    from healmpi.ledger.verify import verify

    if (options.rpc is None) != (options.contract is None):
        missing = "--rpc" if options.rpc is None else "--contract"
        raise UsageError(missing, "", "--rpc and --contract are needed together")
    if options.root is not None and not re.fullmatch("bafyrei[a-z2-7]{52}", options.root):
        raise UsageError("--root", options.root, "expected a CID of 59 characters: bafyrei...")
    folder = _opened(options.folder)
    root = folder.stored_root() if options.rpc else None
    anchored = _chain(options.rpc).anchored_at(options.contract, root[0]) if root else 0
    found = verify(folder)
    if options.root is not None and options.root != (found.root and text_of(found.root)):
        found.problems.append(f"the root is not {options.root}")
    if options.rpc and not anchored:
        found.problems.append(
            f"the root is not anchored in {urls.without_secrets(options.contract)}"
        )
    lines = report.lines(folder, found, anchored)
    print("\n".join(map(wrapped, lines)))
    return VALID if lines[-1] == "RIGHT" else INVALID


# healmpi ledger export, healmpi ledger anchor


def _whole(path: Path) -> tuple[LedgerFolder, Verified]:
    """Open a ledger whose files are intact. Raises UsageError and Damaged."""
    from healmpi.ledger.blocks import Damaged
    from healmpi.ledger.verify import verify

    folder = _opened(path)
    found = verify(folder, averages=False)
    if not found.is_whole:
        raise Damaged(f"{folder.path} is not whole; `healmpi ledger verify` says why")
    return folder, found


def _export(options: argparse.Namespace) -> int:
    from healmpi.files.atomic import write_whole
    from healmpi.ledger.blocks import text_of
    from healmpi.ledger.verify import exported

    out = options.out
    if out.suffix != ".car" or out.is_dir() or not out.parent.is_dir():
        raise UsageError("OUT.car", str(out), "expected a name with .car in an existing folder")
    if out.exists() and not options.force:
        raise UsageError("OUT.car", str(out), "the file exists already; --force replaces it")
    beside = [options.folder] if options.folder else sorted(out.parent.glob("*.ledger"))
    if len(beside) != 1:
        there = f"{out.parent.resolve()} has {plural(len(beside), 'ledger')}"
        raise UsageError("FOLDER", "", f"name the ledger before OUT.car, since {there}")
    folder, _ = _whole(beside[0])
    if out.parent.resolve() == folder.path.resolve():
        raise UsageError("OUT.car", str(out), "expected a file outside the ledger")
    root, pieces = exported(folder)
    write_whole(out, pieces)
    print(f"wrote {out}, {out.stat().st_size} bytes\nroot: {text_of(root)}")
    return VALID


def _anchor(options: argparse.Namespace) -> int:
    from healmpi.ledger import report
    from healmpi.ledger.blocks import text_of

    chain, (_, found) = _chain(options.rpc), _whole(options.folder)
    if found.root is None:
        raise UsageError(
            "FOLDER", str(options.folder), "it has no root, since its run has not ended"
        )
    address = chain.anchor(options.key, options.contract, found.root)
    when = report.date(chain.anchored_at(address, found.root))
    print(f"root: {text_of(found.root)}\ncontract: {address}\nanchor: {when}")
    return VALID
