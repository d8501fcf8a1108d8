"""Count how often a ledger opens its files in a cycle of HEAL, in one process.

    python jobs/benchmarks/ledger_opens.py NODES [OPTION=VALUE ...]

Prints the opens for writing and for reading in each cycle, from Python's audit event `open`.

A rank keeps its files open if `ulimit -Hn` is at least three times its nodes, plus three times the
ranks, plus 350 (ledger/open_files.py:wanted_limit). With less, it reopens some for each write.
"""

from __future__ import annotations

import os
import sys
import tempfile
from collections import Counter
from pathlib import Path

from healmpi.config.configuration import Config
from healmpi.job.ranks import Ranks
from healmpi.runs import run_one
from healmpi.runs.preparation import prepare

OPTIONS = (
    *("run.algorithm=heal", "run.warmup_cycles=6", "run.cycles=3", "ledger.kind=log"),
    *("data.dataset=spambase", "model.name=logistic", "evaluation.every=0", "results.audit=off"),
)


def main(nodes: str, *more: str) -> None:
    opens: Counter[bool] = Counter()

    def count(event: str, details: tuple) -> None:
        if event == "open" and ".ledger/" in str(details[0]):
            opens[bool(details[2] & os.O_WRONLY)] += 1

    def report(progress) -> None:
        print(f"cycle {progress.cycle}: {opens[True]} to write, {opens[False]} to read")
        opens.clear()

    ranks = Ranks()
    prepared = prepare(Config.load(None, [*OPTIONS, f"run.nodes={nodes}", *more]).resolve(), ranks)
    sys.addaudithook(count)
    with tempfile.TemporaryDirectory() as folder:
        run_one.execute(prepared, ranks, Path(folder) / "a.h5", report)


if __name__ == "__main__":
    if len(sys.argv) < 2 or not sys.argv[1].isdecimal():
        sys.exit(__doc__)
    main(*sys.argv[1:])
