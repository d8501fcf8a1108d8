"""The command `healmpi jobs`: write the job scripts to a folder."""

import argparse
import shlex

from healmpi.cli import job_scripts
from healmpi.cli.first_rank import by_first_rank
from healmpi.job.process import VALID
from healmpi.plugins.finding import path_of


def add_parser(commands: argparse._SubParsersAction) -> None:
    text = (
        "Writes FOLDER/jobs: the main job, the Slurm scripts and the ReFrame checks. They use this "
        "installation of healmpi. Start them in FOLDER."
    )
    jobs = commands.add_parser("jobs", help="write the job scripts to a folder", description=text)
    jobs.add_argument("folder", type=path_of, metavar="FOLDER")


@by_first_rank
def execute(options: argparse.Namespace) -> int:
    target = job_scripts.write(options.folder)
    print(f"wrote {target}; {target / 'site.sh'} names the Python and the launcher")
    print(f"next: cd {shlex.quote(str(options.folder))} && bash jobs/main.sh")
    return VALID
