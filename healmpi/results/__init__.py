"""Results on disk: the parts that ranks write, the merged results file, its verdict and summary.

    schema          declares every dataset of a results file (docs/results.md)
    integrity       checks objects and SHA-256 of an HDF5 file
    file_digest     shows quickly that a small merged file is exactly as it was written
    validation      checks a results file or a part against the schema
    reader          opens results files
    upgrade         shows a file of any schema version in today's form
    part_integrity  finds how much of a rank's part is undamaged
    packing         packs the columns of a part into a few tables
    part_texts      what a part says about its run
    part_file       shows a part of any schema version in today's form
    parts           checks the parts of a run, and finds their common cycles
    part_copies     keeps the data of many parts for the merge, which opens each once
    joining         joins them, for merging and for the analysis
    hosting         records which rank has hosted which node
    folder          names, locks and deletes the files in OUT.h5.parts
    preflight       checks before the run whether OUT can be written
    rows            data that a rank passes to the writer, cycle by cycle
    writer          writes the part of a rank
    merge           merges the parts into OUT
    merged_file     writes the contents of OUT
    blocks          reads the same cycles of all parts
    verdict         decides on VALID or INVALID
    figures_of_merit  computes the figures of merit
    survey          reads all cycles once, for these two
    curves          reduces the nodes' scores to a number for each cycle, for all readers
    headline        computes the figures of class C, and warns if ranks lacked cores
    steady_time     finds the end of a warm-up, and the usual time with its interval
    caveats         records handicaps and what newcomers did, and says when there is no verdict
    class_claim     says whether results are those of a benchmark class
    privacy         adds up the epsilon that nodes have spent
    overview        what `healmpi.Result` knows about a run
    info            `healmpi info`
    verify          `healmpi verify`
    scores          names, units and goals of the scores of a task
    final_models    reads the models that a run has stored
    bench_file      files of `healmpi bench`
    peer_log        the log of a healmpi.Peer, which peer_log_writer writes
    peer_events     the kinds of events in that log
    commit          finds the git commit of the source

Only this package imports h5py. It imports neither torch nor MPI.

The analysis loads this folder as `healmpi_analysis.results`, so that it can read results where
healmpi is not installed. The modules that it uses are SHARED in tests/test_architecture.py. They use
relative imports and import nothing else from healmpi but `files`.
"""

from __future__ import annotations

import re
import unicodedata

TYPE_CHECKING = False  # as in `typing`
if TYPE_CHECKING:
    from pathlib import Path


class ResultsError(Exception):
    """A file that cannot be used. The message is one sentence for the user."""


class Damage(ResultsError):
    """A damaged file.

    - path: the file
    - table: path of the first damaged object, or 'the file'; empty: HDF5 cannot open the file
    """

    def __init__(self, path: Path, table: str, why: str):
        name = "root group" if table == "/" else printable(table)
        what = f"damaged: {name}" if table else "truncated or damaged:"
        super().__init__(f"{path} is {what} {printable(why)}")
        self.path, self.table = path, table


class Unreachable(ResultsError):
    """A file that this process cannot open, for example for lack of permission.

    The file may be undamaged.
    """


class TooManyOpen(Unreachable):
    """This process cannot open any more files, so opening others would fail, too."""


def without_digests(title: str) -> str:
    """The title of a run without the digests in the names of objects from a Python session."""
    return re.sub(r"python:(\w+)@[0-9a-f]{8}", r"\1", title)


def printable(text: str | bytes, most: int | None = 300) -> str:
    """Make text from a file safe to print: one line, no padding, at most `most` characters.

    Invalid UTF-8 and characters that control a terminal, such as line ends and direction marks, are
    escaped.
    """
    if isinstance(text, bytes):
        text = text.rstrip(b"\0").decode("utf-8", "backslashreplace")
    text = text[:most]
    return text if text.isprintable() else "".join(map(_shown, text))


def _shown(character: str) -> str:
    """Escape invisible characters.

    This includes surrogates, which h5py and JSON use for invalid UTF-8 and which cannot be encoded.
    """
    hidden = unicodedata.category(character) in ("Cc", "Cf", "Cs", "Zl", "Zp")
    return character.encode("unicode_escape").decode() if hidden else character
