"""The command `healmpi merge`: make a results file from the parts of a killed run."""

import argparse

from healmpi.cli.first_rank import by_first_rank
from healmpi.job import process
from healmpi.job.process import VALID
from healmpi.plugins.finding import path_of


def add_parser(commands: argparse._SubParsersAction) -> None:
    title = "make a results file from the parts of a killed run"
    text = (
        "Makes a results file from the parts of a killed run. The parts are kept. The exit code is "
        "0 if a file was written, valid or not."
    )
    merge = commands.add_parser("merge", help=title, description=text)
    text = "results file of the run; its parts are in OUT.h5.parts"
    merge.add_argument("file", type=path_of, metavar="OUT.h5", help=text)
    merge.add_argument("--force", action="store_true", help="replace an existing file")


@by_first_rank
def execute(options: argparse.Namespace) -> int:
    from healmpi.cli.final_lines import print_verdict
    from healmpi.results import info, merge
    from healmpi.results.folder import PartsFolder

    folder = PartsFolder(options.file)
    folder.refuse_running()
    path = merge.merge(options.file, remove_parts=False, force=options.force, note=process.note)
    resumes = "and `healmpi run --resume` continues from them"
    use = resumes if folder.index.exists() else "but are no longer needed"
    print(f"wrote {path}; its parts are still in {folder.path}, {use}")
    print_verdict(*info.conclusion(path))
    return VALID
