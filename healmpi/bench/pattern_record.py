"""Records who sends how much to whom in a finished run (bench/pattern.py).

A results file counts the traffic of each node, but does not say who sent to whom. A run in lockstep
is deterministic, so `record` repeats it and watches its transport. Other runs pay nothing for that.
"""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import cast

from healmpi.bench import pattern
from healmpi.bench.pattern import Row, Tap
from healmpi.clocks.choose import transport_of
from healmpi.clocks.lockstep.clock import Lockstep
from healmpi.clocks.lockstep.host import LockstepHost
from healmpi.config.configuration import Config
from healmpi.config.sections import LOCKSTEP
from healmpi.engine.guard import RunFailed
from healmpi.files.atomic import write_whole
from healmpi.finished_runs.stored_config import rebuilt
from healmpi.job import process
from healmpi.job.process import FAULT, INVALID, USAGE, VALID
from healmpi.job.ranks import Ranks
from healmpi.messages import GROUP_REDUCTION
from healmpi.results import final_models, info, preflight
from healmpi.results.schema import ResultsError
from healmpi.runs import stored_reading
from healmpi.runs.preparation import prepare
from healmpi.settings import UsageError, plural
from healmpi.transport.interface import Transport

MOST_MESSAGES = 10_000_000
"""Largest run that is recorded. The first rank needs about 300 bytes for each message."""


def record(ranks: Ranks, results: Path, out: Path, force: bool, edited: Sequence[str] = ()) -> int:
    """Write the pattern of a run, and return the exit code. Raises Refused."""
    with ranks.refuse_together():
        config, counted = _finished_run(results, ranks.size, edited)
        if out.exists() and out.samefile(results):
            raise UsageError("-o", str(out), "expected another file than the results")
    ranks.of_first(lambda: preflight.check_output(out, force, 0))
    try:
        of_ranks = repeat(config, ranks)
    except RunFailed as error:
        if ranks.leads:
            process.say(f"the run has failed: {error}")
        return FAULT
    if of_ranks is None:
        return process.exit_code_of(ranks, None)
    rows, sent = pattern.merged(of_ranks), Counter[tuple[int, str]]()
    for row in rows:
        if not row.members:
            sent[row.source, row.kind] += row.bytes
    if sent != counted:
        why = "its version of healmpi or its platform may differ. Run it again here"
        process.say(f"the repeated run has sent other messages than {results} counts; {why}")
        return process.exit_code_of(ranks, INVALID)
    if len({row.bytes for row in rows if row.members}) > 1:
        why = "a pattern has one size for all groups. Record a run whose nodes keep a common model"
        process.say(f"with rule.codec, some groups of {results} were packed and some not; {why}")
        return process.exit_code_of(ranks, USAGE)
    write_whole(out, pattern.lines(config.run.nodes, rows))
    groups = sum(bool(row.members) for row in rows)
    print(f"wrote {out}: {plural(len(rows) - groups, 'message')}, {plural(groups, 'reduction')}")
    return process.exit_code_of(ranks, VALID)


def _finished_run(
    results: Path, ranks: int, edited: Sequence[str]
) -> tuple[Config, Counter[tuple[int, str]]]:
    """The configuration of a run, and its bytes by sender and kind. Raises UsageError."""
    try:
        complete, identity = info.identity(results)
        with info.open_run(results, verify=False) as file:
            folder = final_models.folder_of(file["provenance"].attrs)
            label = stored_reading.label_of(file["provenance"].attrs)
            kinds = file["cycles/kind"].asstr()[:].tolist()
            messages = int(file["cycles/messages_out"][:].sum())
            sizes = file["cycles/bytes_out"][:].sum(axis=0).tolist()
    except ResultsError as error:
        raise UsageError("OUT.h5", str(results), str(error)) from None
    clock = identity.config["clock"]["kind"]
    if clock != LOCKSTEP or not complete:
        found = f"this one has clock.kind = {clock!r}" if complete else "this one is incomplete"
        raise UsageError("OUT.h5", str(results), f"expected a complete run in lockstep; {found}")
    if messages > MOST_MESSAGES:
        allowed = f"at most {MOST_MESSAGES} messages, but it has {messages}; use fewer run.cycles"
        raise UsageError("OUT.h5", str(results), allowed)
    # Evaluation and audit send no messages.
    silent = {"evaluation.every": 0, "evaluation.every_s": 0.0, "results.audit": "off"}
    config = rebuilt(results, identity, folder, ranks, silent, edited=edited)
    stored_reading.keep_label(config, label)
    counted = {
        (node, kind): size
        for node, row in enumerate(sizes)
        for kind, size in zip(kinds, row, strict=True)
        if size and kind != GROUP_REDUCTION.name
    }
    return config, Counter(counted)


def repeat(config: Config, ranks: Ranks) -> list[list[Row]] | None:
    """Run without results. Returns the rows of each rank on the first one. Raises RunFailed."""
    prepared = prepare(config, ranks)
    run, size, average = config.run, prepared.vector_size, config.chosen.average.among_hubs
    timeout_s = config.limits.step_timeout_s
    transport = transport_of(Lockstep(), ranks.job, prepared.placement, size, average, timeout_s)
    tap = Tap(transport, 4 * size, 1 - run.warmup_cycles)
    with ranks.fail_together((Exception,)):
        tapped, learner = cast(Transport, tap), prepared.learner
        host = LockstepHost(
            config, tapped, prepared.nodes, learner, lambda *rows: None, lambda _: None
        )
    host.run()
    found = transport.gather(tap.rows())
    host.finish()
    return found
