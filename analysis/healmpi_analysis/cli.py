"""The command `healmpi-report`.

    healmpi-report DIR -o report/         make a report
    healmpi-report healing FILE           draw who was hub when, and say who took over
    healmpi-report compare A B            compare two sets of runs
    healmpi-report published DIR          compare runs with published numbers
    healmpi-report export RUN -o FOLDER   write CSV files or TensorBoard event files
    healmpi-report bench FILE             make a page from files of `healmpi bench`
    healmpi-report headline DIR           draw the headline of class C against the ranks

Exit codes: 0 success; 2 nothing could be read, or an option is wrong; 130 interrupted. `compare`
also returns 3 if B is incomplete, less accurate or slower, or if results that must be identical
differ. With --strict, it returns 4 if something could not be evaluated. The exit code is correct
even if the output stream is closed or full.

To read a folder whose name is also a command, such as `bench`, write `./bench`.
"""

import argparse
import contextlib
import errno
import json
import math
import shlex
import sys
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any

from healmpi_analysis import __version__, terminal
from healmpi_analysis.results.commit import with_commit

OK, USAGE, REGRESSED, NOT_EVALUATED, INTERRUPTED = 0, 2, 3, 4, 130

_QUESTIONS = ("paired", "hubs", "first", "survive", "cost", "heal", "machine", "all")
"""Keys of sections.HEADINGS, repeated here because importing that module takes a second."""

_LIBRARIES = (
    "pandas", "xarray", "h5netcdf", "matplotlib", "networkx", "scipy", "h5py", "numpy", "tqdm",
    "pylatexenc",
)  # fmt: skip


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command and return its exit code. Bad input prints one line on stderr.

    arguments: the arguments without the program name; by default those of sys.argv.
    """
    if arguments is None:
        terminal.prepare()
    try:
        code = _run(list(sys.argv[1:] if arguments is None else arguments))
        terminal.check_interrupt()
    except KeyboardInterrupt:
        print("healmpi-report: interrupted", file=sys.stderr)
        code = INTERRUPTED
    if arguments is None:
        terminal.flush()
    return code


def _run(given: list[str]) -> int:
    try:
        # Imported here, so that a missing library causes one line and not a traceback.
        from healmpi_analysis.errors import AnalysisError

        try:
            return _command(given)
        except AnalysisError as error:
            print(f"healmpi-report: {error}", file=sys.stderr)
            return USAGE
    except ModuleNotFoundError as error:
        if (error.name or "").partition(".")[0] not in _LIBRARIES:
            raise
        # The analysis can be installed without healmpi, and needs all of them.
        cure = f"to install it, run `{shlex.join([sys.executable, '-m', 'pip', 'install', *_LIBRARIES])}`"
        print(f"healmpi-report: {error.name} is not installed; {cure}", file=sys.stderr)
        return USAGE
    except OSError as error:
        # Libraries open files as well, and their errors do not mention the limit.
        if error.errno not in (errno.EMFILE, errno.ENFILE):
            raise
        print(
            f"healmpi-report: too many open files ({error}); raise the limit with `ulimit -n`",
            file=sys.stderr,
        )
        return USAGE


def _command(given: list[str]) -> int:
    try:
        if given and given[0] and given[0] in COMMANDS:
            return _execute(given[0], given[1:])
        return _execute("", given)
    except _BadArguments as error:
        print(f"healmpi-report: {error}; see --help", file=sys.stderr)
        raise SystemExit(USAGE) from None


class _BadArguments(Exception):
    """The arguments do not fit the command. The text says why."""


class _Parser(argparse.ArgumentParser):
    """Raises _BadArguments instead of printing the usage, so that an error is one line."""

    def error(self, message: str):
        raise _BadArguments(message)


def parser(command: str) -> argparse.ArgumentParser:
    """Return the parser of one of COMMANDS."""
    made = _Parser(prog=f"healmpi-report {command}".strip())
    made.add_argument("-q", "--quiet", action="store_true", help="no progress on stderr")
    version = f"healmpi-report {with_commit(__version__)}"
    made.add_argument("--version", action="version", version=version)
    add_options, _ = COMMANDS[command]
    add_options(made)
    return made


def _execute(command: str, given: Sequence[str]) -> int:
    options = parser(command).parse_args(given)
    from healmpi_analysis.source import verification

    _, run = COMMANDS[command]
    with verification(not vars(options).pop("no_verify", False)):
        return run(options)


def _add_no_verify(parser: argparse.ArgumentParser) -> None:
    text = "do not check the digests of the files: faster, but damage goes unnoticed"
    parser.add_argument("--no-verify", action="store_true", help=text)


def _add_places(parser: argparse.ArgumentParser) -> None:
    _add_no_verify(parser)
    text = "a folder, a results file, or the folder OUT.h5.parts of a killed run"
    parser.add_argument("places", nargs="+", type=Path, metavar="DIR", help=text)


def _add_invalid(parser: argparse.ArgumentParser) -> None:
    text = "include runs that are not VALID, and parts of killed runs"
    parser.add_argument("--include-invalid", action="store_true", help=text)


def _add_report(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Make a page with figures and tables from results files, or from the logs of peers. "
        "Folders are searched to any depth. "
        "`healmpi-report healing FILE` only draws who was hub when; "
        "`healmpi-report compare A B` compares two files or folders; `healmpi-report "
        "published DIR` compares runs with published numbers; `healmpi-report export` exports "
        "runs for other programs; `healmpi-report bench` shows the files of `healmpi bench`; "
        "`healmpi-report headline DIR` draws class C against the number of ranks."
    )
    _add_places(parser)
    _add_invalid(parser)
    add = parser.add_argument
    text = "folder of the report (default: report)"
    add("-o", "--out", type=Path, default=Path("report"), help=text)
    add("--title", default="", help="heading of the page (default: the title of the suite)")
    text = "the algorithm that is compared with all others (default: your own, or else HEAL)"
    add("--subject", default="", metavar="NAME", help=text)
    text = "the score that all runs are compared by, such as own_accuracy (default: task.score)"
    add("--score", default="", metavar="NAME", help=text)
    text = "number of groups that get figures of single nodes (default: 6)"
    add("--detailed", type=_count, default=6, metavar="N", help=text)
    text = (
        f"questions that the page answers, with their figures: {', '.join(_QUESTIONS)} (default: "
        "paired, first, survive and cost, as tables)"
    )
    names: dict[str, Any] = {"type": _names(_QUESTIONS), "default": (), "metavar": "Q,..."}
    add("--question", dest="questions", help=text, **names)
    text = "only tasks whose name contains one of these strings; a task is a data set and a model"
    add("--task", dest="tasks", type=_names(), default=(), metavar="T,...", help=text)
    text = "only runs of these algorithms"
    add("--algorithms", type=_names(), default=(), metavar="A,...", help=text)
    text = "make only the tables"
    add("--no-figures", dest="figures", action="store_false", help=text)


def _report(options: argparse.Namespace) -> int:
    from healmpi_analysis.formatting import plural
    from healmpi_analysis.report import make_report

    made = make_report(**vars(options))
    _print_left_out(made.left_out)
    unreadable = f", {plural(len(made.refused), 'file')} cannot be read" if made.refused else ""
    if made.answer:
        print(made.answer, end="\n\n")
    print(f"{made.page}: {made.used} of {made.runs} {made.what}{unreadable}")
    return OK


def _print_left_out(reasons: Iterable[str]) -> None:
    for reason in reasons:
        print(f"healmpi-report: left out: {reason}", file=sys.stderr)


def _add_picture(parser: argparse.ArgumentParser, default: str) -> None:
    text = f"the picture, a .png or .svg file (default: {default})"
    parser.add_argument("-o", "--out", type=Path, default=Path(default), metavar="FILE", help=text)


def _renderer_for(out: Path) -> Callable[[Any], bytes]:
    """Return what turns a picture into the content of this file. Raises _BadArguments."""
    if out.suffix == ".png":
        return lambda picture: picture.png()
    if out.suffix == ".svg":
        return lambda picture: picture.svg()
    raise _BadArguments(_wrong_ending(out, ".png or .svg"))


def _add_healing(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Draw which nodes were hubs in each cycle, above the score, and print when hubs crashed "
        "and which nodes took over. Of more than 6 runs, those whose hubs crashed are preferred."
    )
    _add_places(parser)
    _add_picture(parser, "healing.png")


def _healing(options: argparse.Namespace) -> int:
    render = _renderer_for(options.out)
    from healmpi_analysis.hubs.summary import healing

    made = healing(options.places, quiet=options.quiet)
    _write(options.out, render(made.picture), keep=True)
    print(f"{made.text}\npicture: {options.out}")
    return OK


def _add_compare(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Report what changed from A to B. Exit codes: 0 if B is not worse; 2 for bad input; 3 if "
        "runs of A are missing, damaged or INVALID in B, if results that must be identical "
        "differ, or if B is less accurate or slower; 4, with --strict, if something could not be "
        "evaluated."
    )
    _add_no_verify(parser)
    add = parser.add_argument
    add("a", type=Path, metavar="A", help="the baseline: a results file or a folder")
    add("b", type=Path, metavar="B", help="the file or folder to compare with A")
    _add_invalid(parser)
    text = "ignore relative changes in time up to this size (default: 0.05)"
    add("--tolerance", type=_share, default=0.05, metavar="X", help=text)
    text = (
        "ignore changes in accuracy up to this size (default: 0.005); for errors and perplexity, "
        "it is relative to the value in A"
    )
    add("--accuracy-tolerance", type=_share, default=0.005, metavar="X", help=text)
    add("--ignore-time", action="store_true", help="report times, but do not evaluate them")
    text = "return exit code 4 if something could not be evaluated"
    add("--strict", action="store_true", help=text)
    add("--json", type=Path, metavar="FILE", help="also write the comparison as JSON")


def _compare(options: argparse.Namespace) -> int:
    from healmpi_analysis.compare import Rules, compare, describe

    time_tolerance = None if options.ignore_time else options.tolerance
    rules = Rules(time_tolerance, options.accuracy_tolerance, options.include_invalid)
    result = compare(options.a, options.b, rules, quiet=options.quiet)
    if options.json:
        _write(options.json, (json.dumps(result.as_dict(), indent=1) + "\n").encode())
    print(describe(result))
    if result.regressed:
        return REGRESSED
    return NOT_EVALUATED if options.strict and not result.judged else OK


def _add_published(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Compare runs with the numbers published for HEAL and Elevator, as in "
        "docs/reproduction.md. The output is Markdown."
    )
    _add_no_verify(parser)
    text = (
        "folders or results files; if omitted, the pages are rebuilt from the runs already "
        "stored in the folder PAGE"
    )
    parser.add_argument("places", nargs="*", type=Path, metavar="DIR", help=text)
    text = (
        "write this page, and a folder PAGE next to it; runs already stored in that folder are "
        "included (default: print to stdout)"
    )
    parser.add_argument("-o", "--out", type=Path, metavar="PAGE.md", help=text)


def _published(options: argparse.Namespace) -> int:
    if not options.places and options.out is None:
        raise _BadArguments("the following arguments are required: DIR")
    if options.out is not None and not options.out.suffix:
        raise _BadArguments(_wrong_ending(options.out, ".md"))
    from healmpi_analysis.published import make_pages

    folder = options.out and options.out.with_suffix("")
    made = make_pages(options.places, folder, quiet=options.quiet)
    _print_left_out(made.left_out)
    if folder is None:
        print(made.whole, end="")
        return OK
    for name, content in made.files.items():
        _write(folder / name, content, keep=True)
    _write(options.out, made.text.encode(), keep=True)
    print(f"{options.out}: {made.used} runs, {made.added} of them newly read")
    return OK


def _wrong_ending(path: Path, ending: str) -> str:
    return f"argument -o/--out: {str(path)!r} is not allowed: the name must end with {ending}"


def _add_export(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Write the values of each cycle for other tools: one CSV file, or TensorBoard event "
        "files, per run."
    )
    _add_places(parser)
    text = "folder to write to"
    parser.add_argument("-o", "--out", type=Path, required=True, metavar="FOLDER", help=text)
    formats = ("csv", "tensorboard")
    text = "output format; 'tensorboard' needs the tensorboard package (default: csv)"
    parser.add_argument("--format", choices=formats, default="csv", help=text)


def _export(options: argparse.Namespace) -> int:
    from healmpi_analysis.export import export

    written, refused = export(options.places, options.out, kind=options.format, quiet=options.quiet)
    _print_left_out(reason for _, reason in refused)
    print(f"{options.out}: {len(written)} runs")
    return OK


def _add_bench(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Make a page from files of `healmpi bench`. Several files are compared with the first."
    )
    add, text = parser.add_argument, "written by `healmpi bench -o FILE`"
    add("files", nargs="+", type=Path, metavar="FILE", help=text)
    text = (
        "write this page, and next to it a folder PAGE with its figures and numbers (default: "
        "bench.html)"
    )
    add("-o", "--out", type=Path, default=Path("bench.html"), metavar="PAGE.html", help=text)
    add("--title", default="", help="heading of the page")


def _bench(options: argparse.Namespace) -> int:
    if options.out.suffix != ".html":
        raise _BadArguments(_wrong_ending(options.out, ".html"))
    from healmpi_analysis.bench import make_page

    print(make_page(options.files, options.out, title=options.title, quiet=options.quiet))
    return OK


def _add_headline(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Draw the headline figure of class C against the number of ranks, beside the same figure "
        "for a plain MPI_Allreduce. It needs one run of each size. A size without a headline is "
        "marked as missing."
    )
    _add_no_verify(parser)
    parser.add_argument("places", nargs="+", type=Path, metavar="DIR", help="a folder or a file")
    _add_picture(parser, "headline.png")


def _headline(options: argparse.Namespace) -> int:
    render = _renderer_for(options.out)
    from healmpi_analysis.figures.headline import headline_picture, read_sizes

    picture = headline_picture(read_sizes(options.places))
    _write(options.out, render(picture), keep=True)
    print(f"picture: {options.out}")
    return OK


COMMANDS = {
    "": (_add_report, _report),
    "healing": (_add_healing, _healing),
    "compare": (_add_compare, _compare),
    "published": (_add_published, _published),
    "export": (_add_export, _export),
    "bench": (_add_bench, _bench),
    "headline": (_add_headline, _headline),
}
"""First argument -> what adds its options, and what executes it. The report itself has no name."""


def _write(path: Path, content: bytes, *, keep: bool = False) -> None:
    """Write a file.

    keep: write to a temporary file first, so that an old file stays until the new one is complete;
    also create the folder, if its parent exists.
    """
    from healmpi_analysis.errors import AnalysisError
    from healmpi_analysis.files import atomic

    try:
        if keep:
            path.parent.mkdir(exist_ok=True)
            with atomic.replacing(path, path.with_name(f".{path.name}.new")) as temporary:
                temporary.write_bytes(content)
        else:
            path.write_bytes(content)
    except OSError as error:
        raise AnalysisError(f"{path} cannot be written ({error.strerror})") from None


def _at_least_0(kind: type, allowed: str) -> Callable[[str], Any]:
    """Return an argparse type for a finite number, 0 or more.

    allowed: describes the allowed values in the error message.
    """

    def parse(text: str) -> Any:
        with contextlib.suppress(ValueError):
            if 0 <= kind(text) < math.inf:
                return kind(text)
        raise argparse.ArgumentTypeError(f"{text!r} is not allowed: expected {allowed}")

    return parse


_count = _at_least_0(int, "a whole number, 0 or more")
_share = _at_least_0(float, "a number, 0 or more; 0.05 means 5 %")


def _names(allowed: Sequence[str] = ()) -> Callable[[str], tuple[str, ...]]:
    """Return an argparse type for comma-separated names. allowed: valid names; by default any."""

    def parse(text: str) -> tuple[str, ...]:
        found = tuple(filter(None, (piece.strip() for piece in text.split(","))))
        if not found:
            raise argparse.ArgumentTypeError(
                f"{text!r} is not allowed: expected names separated by commas"
            )
        if wrong := [name for name in found if allowed and name not in allowed]:
            raise argparse.ArgumentTypeError(
                f"{wrong[0]!r} is not allowed: expected {', '.join(allowed)}"
            )
        return found

    return parse
