"""The command `healmpi check-reference`: compare results with reference results."""

import argparse
import math
from collections.abc import Sequence
from pathlib import Path

from healmpi.cli.arguments import AS_WRITTEN
from healmpi.cli.first_rank import by_first_rank
from healmpi.finished_runs.reference_file import SHIPPED, Unusable, read
from healmpi.job.process import INVALID, VALID, say
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError, plural

MARGIN = 0.02

HELP = """Compares results with the reference results of the same configuration. healmpi
includes those of the suite S and of the main job. If a run has the platform of
its reference (versions of torch and numpy, processor type), its bits must be
the same. Otherwise its figures of merit must lie in the reference's intervals.

  healmpi check-reference out/S
  healmpi check-reference out/mine --write mine.jsonl
  healmpi check-reference out/again --reference mine.jsonl

exit codes: 0 all runs agree, 2 wrong usage, 3 a run differs, is not valid or
has no reference, or the file of references is damaged
"""


def add_parser(commands: argparse._SubParsersAction) -> None:
    check = commands.add_parser(
        "check-reference",
        help="compare results with reference results",
        description=HELP,
        formatter_class=AS_WRITTEN,
    )
    text = "a results file, or a folder with results files"
    check.add_argument("paths", type=path_of, nargs="+", metavar="RESULTS", help=text)
    either = check.add_mutually_exclusive_group()
    text = "compare with these references instead of the included ones"
    either.add_argument("--reference", type=path_of, default=SHIPPED, metavar="FILE", help=text)
    text = "compare nothing, and write the results to this new file as references"
    either.add_argument("--write", type=path_of, metavar="FILE", help=text)
    text = (
        "with --write: an interval extends by this share of the value to either side, and at least "
        f"by this number (default: {MARGIN})"
    )
    check.add_argument("--margin", type=float, metavar="SHARE", help=text)


@by_first_rank
def execute(options: argparse.Namespace) -> int:
    from healmpi.finished_runs import reference_check

    files = _files(options.paths)
    if options.margin is not None and not (options.write and 0 <= options.margin < math.inf):
        raise UsageError("--margin", options.margin, "expected 0 or more, together with --write")
    try:
        if options.write is None:
            return reference_check.check(files, read(options.reference))
        margin = MARGIN if options.margin is None else options.margin
        reference_check.write(files, options.write, margin)
    except Unusable as error:
        say(str(error))
        return INVALID
    print(f"wrote {options.write}: {plural(len(files), 'reference')}")
    return VALID


def _files(paths: Sequence[Path]) -> list[Path]:
    """The results files, each once. Raises UsageError."""
    found: dict[Path, Path] = {}
    for path in paths:
        files = sorted(path.glob("*.h5")) if path.is_dir() else [path] * path.is_file()
        if not files:
            allowed = "expected a results file, or a folder with files that end in .h5"
            raise UsageError("RESULTS", str(path), allowed)
        found |= {one.resolve(): one for one in files}
    return list(found.values())
