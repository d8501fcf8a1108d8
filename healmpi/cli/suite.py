"""The command `healmpi suite`: run a set of experiments."""

import argparse
from functools import partial

from healmpi.api import running
from healmpi.cli.arguments import (
    AS_WRITTEN,
    add_edited,
    add_exit_file,
    add_limits,
    add_no_verify,
    add_overrides,
    add_world,
    key_file_of,
    limits_of,
    overrides_of,
)
from healmpi.engine.stop_conditions import Limits, Stopped
from healmpi.job import process
from healmpi.job.process import STOPPED, VALID
from healmpi.job.ranks import Ranks
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError
from healmpi.suites import suite_file as suites

HELP = """Runs a set of experiments and writes FOLDER/NAME.h5 for each. Experiments that
are done are skipped, so the same command continues a suite that was stopped. If
it is started several times, the processes share the work. If an experiment
fails, the others still run. A suite with a table `tuning` first tunes what has
no choice yet; until then, --list calls those experiments untuned.

Under mpirun or srun, each rank that is free takes the next whole experiment. An
experiment is spread over all ranks instead if it measures MPI or real time, has
data.local, or needs more than a rank's share of the memory. So are those of the
classes, and all if the square of their number is less than the ranks.

  healmpi suite S -o out/S
  mpirun -n 2 python -m mpi4py -m healmpi suite W -o out/W
  healmpi suite A --list
  healmpi suite A --only 'spambase-heal-*' -o out/A
  healmpi suite claim --seeds 7 8 9 -o out/claim

exit codes: 0 all valid, 1 an experiment failed, 2 wrong usage, 3 an experiment
is complete but not valid, 75 stopped: the same command continues the suite,
as it does after Ctrl-C (130) and SIGTERM (143)
"""


def add_parser(commands: argparse._SubParsersAction) -> None:
    suite = commands.add_parser(
        "suite", help="run a set of experiments", description=HELP, formatter_class=AS_WRITTEN
    )
    text = "a suite file, or one of the included suites: " + ", ".join(suites.shipped())
    suite.add_argument("file", metavar="SUITE", help=text)
    text = "folder for the results, one file per experiment"
    suite.add_argument("-o", "--out", type=path_of, metavar="FOLDER", help=text)
    text = "print the experiments and their states without running them"
    suite.add_argument("--list", action="store_true", help=text)
    text = "run only these experiments; * and ? are wildcards"
    suite.add_argument("--only", nargs="+", action="extend", default=[], metavar="NAME", help=text)
    text = "run each combination with these seeds, instead of those of the suite"
    suite.add_argument("--seeds", nargs="+", type=int, default=[], metavar="SEED", help=text)
    text = "only run the trials of the suite's table `tuning`, and keep the best values in FOLDER"
    suite.add_argument("--tune", action="store_true", help=text)
    text = (
        "when an experiment is spread over all ranks, instead of running on one; the results have "
        "the same bits. Default: as the suite's file says, or else auto"
    )
    suite.add_argument("--spread", choices=suites.SPREADS, help=text)
    add_overrides(suite, "set an option in all experiments (repeatable)")
    text = (
        "replace files and parts that are damaged or belong to another configuration, and tune "
        "again after a change"
    )
    suite.add_argument("--force", action="store_true", help=text)
    add_no_verify(suite)
    add_edited(suite)
    add_world(suite)
    add_limits(suite, "FOLDER/STOP")
    add_exit_file(suite)


def execute(options: argparse.Namespace) -> int:
    if options.list and not process.launched():
        return _list(_load(options, 1), options)
    ranks = process.join(
        options,
        lambda: "the same command continues with the remaining experiments",
        key_file=key_file_of(options, lambda out: out / ".key"),
    )
    with ranks.refuse_together():
        limits = limits_of(options)
        if options.out is None and not options.list:
            raise UsageError("-o", "", "name a folder for the results, for example -o out/S")
    try:
        run = _tune if options.tune and not options.list else _experiments
        return run(options, ranks, limits)
    except Stopped as stop:
        if ranks.leads:
            process.say(f"stopped {stop}. The same command continues the suite")
        return process.exit_code_of(ranks, STOPPED)


def _tune(options: argparse.Namespace, ranks: Ranks, limits: Limits) -> int:
    from healmpi.suites import run_tuning

    load = partial(_loaded, options, ranks)
    code = run_tuning.tune(load, ranks, options.out, options.force, limits, options.verify)
    return process.exit_code_of(ranks, code)


def _loaded(options: argparse.Namespace, ranks: Ranks) -> suites.Suite:
    return running.loaded_suite(lambda: _load(options, ranks.size), ranks)


def _load(options: argparse.Namespace, ranks: int) -> suites.Suite:
    if options.tune and options.list:
        raise UsageError("--tune", True, "it cannot be combined with --list")
    suite = suites.load(
        options.file, overrides_of(options), ranks, options.only, options.out, options.seeds
    )
    return suite.spreading(options.spread)


def _experiments(options: argparse.Namespace, ranks: Ranks, limits: Limits) -> int:
    if options.list:
        suite = _loaded(options, ranks)
        return _list(suite, options) if ranks.rank == 0 else VALID
    from healmpi.cli.class_lines import Call
    from healmpi.cli.final_lines import conclude_suite
    from healmpi.suites import run_tuning

    load = partial(_loaded, options, ranks)
    suite = load()
    outcomes = run_tuning.run(
        suite, load, ranks, options.out, options.force, limits, options.verify
    )
    call = Call(suite, options.out, options.overrides, ranks.size)
    code = conclude_suite(outcomes, call, options.verify) if ranks.leads else None
    return process.exit_code_of(ranks, code)


def _list(suite: suites.Suite, options: argparse.Namespace) -> int:
    from healmpi.cli.final_lines import listing
    from healmpi.runs import idle_tables

    # A suite that has begun may read its tables otherwise.
    if options.out is None or not options.out.exists():
        idle_tables.check_all(experiment.config for experiment in suite.experiments)
    for text in suite.notes():
        process.note(text)
    print(listing(suite, options.out, options.verify, options.force))
    return VALID
