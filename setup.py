"""Writes the git commit into the built package. All else about the build is in pyproject.toml."""

import runpy
from pathlib import Path

from setuptools import setup
from setuptools.command.build_py import build_py


class BuildWithCommit(build_py):
    def run(self) -> None:
        super().run()
        if not self.editable_mode:
            source = runpy.run_path("healmpi/results/commit.py")
            Path(self.build_lib, "healmpi", source["STAMP"]).write_text(f"{source['commit']()}\n")


setup(cmdclass={"build_py": BuildWithCommit})
