"""Each command has a file of its name."""

from importlib import import_module
from pathlib import Path

from healmpi.cli import dispatch


def test_the_table_and_the_help_have_each_file_that_executes_a_command():
    names = [path.stem for path in Path(dispatch.__file__).parent.glob("[a-z]*.py")]
    files = [name for name in names if "execute" in vars(import_module(f"healmpi.cli.{name}"))]
    assert sorted(dispatch.COMMANDS) == sorted(name.replace("_", "-") for name in files)
    listed = dispatch.parser().format_help()
    assert all(f"\n    {name}" in listed for name in dispatch.COMMANDS)
