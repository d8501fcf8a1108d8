"""Installs the launcher's hook, and writes the git commit into builds.

All else is in pyproject.toml.
"""

import runpy
from pathlib import Path

from setuptools import setup
from setuptools.command.build_py import build_py
from setuptools.command.sdist import sdist

HOOK = "healmpi/peer/launch/hook/healmpi-launch.pth"


def write_commit(folder: str) -> None:
    source = runpy.run_path("healmpi/results/commit.py")
    stamp = Path(folder, "healmpi", source["STAMP"])
    stamp.unlink(missing_ok=True)  # sdist makes hard links to the files of the checkout
    stamp.write_text(f"{source['commit']()}\n")


class BuildWithCommit(build_py):
    def run(self) -> None:
        super().run()
        if self.editable_mode:  # such a wheel takes nothing from build_lib
            self.copy_file(HOOK, self.get_finalized_command("install").install_lib)
        else:
            self.copy_file(HOOK, self.build_lib)
            write_commit(self.build_lib)


class SourceWithCommit(sdist):
    """`python -m build` makes its wheel from the source distribution, which has no .git."""

    def make_release_tree(self, base_dir: str, files: list[str]) -> None:
        super().make_release_tree(base_dir, files)
        write_commit(base_dir)


setup(cmdclass={"build_py": BuildWithCommit, "sdist": SourceWithCommit})
