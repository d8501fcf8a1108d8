"""The arguments of a script. A bad one is refused with a sentence and the exit code 2."""

import argparse
import shutil
from typing import Any


class Parser(argparse.ArgumentParser):
    def __init__(self, description: str | None):
        formatter = argparse.RawDescriptionHelpFormatter
        super().__init__(description=description, formatter_class=formatter)

    def number(self, name: str, least: float, most: float, **options: Any) -> None:
        """Add an option for numbers of the type of `least`, in this range."""

        def number(text: str) -> float:
            value = type(least)(text)
            if not least <= value <= most:
                self.error(f"{name} = {value} is not allowed: expected {least} to {most}")
            return value

        self.add_argument(name, type=number, **options)

    def require(self, *programs: str) -> None:
        for program in programs:
            if not shutil.which(program):
                self.error(f"this script needs the program {program}")
