"""TOML and JSON past the stated depth get a sentence and exit code 2, wherever they are read."""

import gzip
import hashlib
import json
import random
import tomllib
from pathlib import Path

import pytest
from support import launch

from healmpi import option_tables
from healmpi.clocks.realtime import journal
from healmpi.datasets.pretrained_folders import Folder
from healmpi.files import nesting
from healmpi.files.nesting import TooDeep, parse_json, parse_toml
from healmpi.finished_runs import reference_file
from healmpi.results import integrity
from healmpi.settings import UsageError, override, read_toml

ROOT = Path(__file__).parents[2]
SENTENCE = "lists and tables are nested more than 100 levels deep"


def lists(levels: int) -> str:
    return "[" * levels + "1" + "]" * levels


def config_in_json(levels: int) -> str:
    return f'{{"run": {{"nodes": {lists(levels - 2)}}}}}'


READERS = {
    "JSON lists": lambda levels: parse_json(lists(levels)),
    "JSON objects": lambda levels: parse_json('{"a":' * levels + "1" + "}" * levels),
    "JSON in UTF-16": lambda levels: parse_json(lists(levels).encode("utf-16")),
    "TOML lists": lambda levels: parse_toml(f"a = {lists(levels - 1)}"),
    "TOML tables": lambda levels: parse_toml("a = " + "{a = " * (levels - 1) + "1" + "}" * (levels - 1)),
    "TOML dotted names": lambda levels: parse_toml(".".join("a" * levels) + " = 1"),
    "stored configuration": lambda levels: integrity.table_of(config_in_json(levels)),
}  # fmt: skip


@pytest.mark.parametrize("reader", READERS)
def test_100_levels_are_read_and_more_are_refused(reader):
    assert READERS[reader](100)
    for levels in (101, 1500):
        with pytest.raises(ValueError, match=SENTENCE):
            READERS[reader](levels)


def test_the_manual_states_the_limit():
    assert f"nested {nesting.DEEPEST} levels deep" in (ROOT / "docs" / "formats.md").read_text()


@pytest.mark.parametrize("seed", range(20))
def test_brackets_quotes_and_backslashes_in_strings_do_not_count(seed):
    draw = random.Random(seed)

    def text() -> str:
        return "".join(draw.choices('[]{}"\\\né', k=draw.randrange(6)))

    value = text()
    for _ in range(100):
        value = draw.choice([[text(), value, text()], {text(): value}])
    assert parse_json(json.dumps(value, indent=seed % 2 or None).encode()) == value
    with pytest.raises(TooDeep):
        parse_json(json.dumps([value], ensure_ascii=False))


def records(levels: int) -> str:
    return "".join(
        f'{{"x": {row * row % 7}, "m": {lists(levels)}, "label": {row % 2}}}\n' for row in range(40)
    )


def healmpi(folder: Path, *arguments: str) -> tuple[int, str]:
    done = launch.healmpi(*arguments, cwd=folder)
    return done.code, " ".join(done.err.split())


DEEP = lists(50_000)
DRY = ("run", "--dry-run")
COMMANDS = {
    "configuration": ("a.toml", f"[run]\nnodes = {DEEP}", [*DRY, "a.toml"]),
    "dotted names": ("a.toml", f"[{'.'.join('a' * 1500)}]", [*DRY, "a.toml"]),
    "suite": ("a.toml", f"[base]\nrun.nodes = {DEEP}", ["suite", "a.toml", "-o", "out"]),
    "value of --set": ("unused", "", [*DRY, "--set", f"run.nodes={lists(1500)}"]),
    "name of --set": ("unused", "", [*DRY, "--set", f"rule.options{'.a' * 1500}=1"]),
    "profile": ("a.toml", f"title = {DEEP}", [*DRY, "--set", "clock.kind=virtual", "--set", "network.profile=a.toml"]),
    "JSON Lines": ("a.jsonl", records(1) + records(50_000), [*DRY, "--set", "data.file=a.jsonl"]),
    "packed JSON Lines": ("a.jsonl.gz", records(100), [*DRY, "--set", "data.file=a.jsonl.gz"]),
    "list of records": ("a.json", f'[{{"m": {DEEP}}}]', [*DRY, "--set", "data.file=a.json"]),
    "LEAF": ("a.json", f'{{"user_data": {DEEP}}}', [*DRY, "--set", "data.file=a.json"]),
    "trace of faults": ("a.json", DEEP, [*DRY, "--set", 'faults.plan=[{kind="trace", file="a.json", last_cycle=5}]']),
}  # fmt: skip


@pytest.mark.parametrize("place", COMMANDS)
def test_a_command_refuses_a_deep_input_with_a_sentence(place, tmp_path):
    name, text, arguments = COMMANDS[place]
    content = gzip.compress(text.encode()) if name.endswith(".gz") else text.encode()
    (tmp_path / name).write_bytes(content)
    code, said = healmpi(tmp_path, *arguments)
    assert code == 2, said[-500:]
    assert SENTENCE in said
    assert len(said) < 500


def test_a_column_with_more_axes_than_an_array_has_is_refused_until_it_is_dropped(tmp_path):
    (tmp_path / "a.jsonl").write_text(records(99))
    code, said = healmpi(tmp_path, *DRY, "--set", "data.file=a.jsonl")
    assert code == 2
    assert "at most 30 levels in m; data.drop leaves it out" in said
    assert healmpi(tmp_path, *DRY, "--set", "data.file=a.jsonl", "--set", 'data.drop=["m"]')[0] == 0


def test_deep_files_of_models_references_and_journals_are_refused(tmp_path):
    for name in ("config.json", "head.json"):
        (tmp_path / name).write_text(DEEP)
    with pytest.raises(UsageError, match=SENTENCE):
        Folder(str(tmp_path), True).table("config.json")
    with pytest.raises(OSError, match="is damaged"):
        journal.kinds_in(tmp_path)
    body = f"{DEEP}\n"
    path = tmp_path / "references.jsonl"
    path.write_text(f'{body}{{"sha256":"{hashlib.sha256(body.encode()).hexdigest()}"}}\n')
    with pytest.raises(UsageError, match="expected the format"):
        reference_file.read(path)


LONG_NAMES = {
    "key": ".".join("a" * 200) + " = 1",
    "quoted parts": " . ".join(['"a.b"', "'c'", '"\\""'] * 50) + " = 1",
    "table": f"[[{'.'.join('a' * 200)}]]",
    "inline table": f"""a = {{b = "#", {".".join("c" * 200)} = 1}}""",
    "after a string of several lines": f'''a = """\n"x" """"\n{".".join("b" * 200)} = 1''',
}


@pytest.mark.parametrize("place", LONG_NAMES)
def test_a_long_dotted_name_is_refused_before_it_is_parsed(place, monkeypatch):
    assert tomllib.loads(LONG_NAMES[place])
    monkeypatch.delattr(tomllib, "loads")
    with pytest.raises(TooDeep):
        parse_toml(LONG_NAMES[place])


@pytest.mark.parametrize(
    "form", ['a = "%s"', "a = '%s'", 'a = """\n%s\n"""', "a = '''\n%s'''", "# %s", '"%s" = 1']
)
def test_dots_in_strings_comments_and_numbers_do_not_count(form):
    text = form % ".".join("b" * 200) + f"\nc = {[0.5] * 200}"
    assert parse_toml(text) == tomllib.loads(text)


def test_a_long_dotted_name_is_refused_in_an_override_and_in_a_dictionary():
    name = ".".join("a" * 200)
    with pytest.raises(UsageError, match=SENTENCE):
        override({}, f"rule.options={{{name} = 1}}", {})
    with pytest.raises(UsageError, match=SENTENCE):
        option_tables.nested({name: 1})


def test_a_toml_file_may_have_4_mb_and_one_without_an_end_is_refused(tmp_path):
    path = tmp_path / "a.toml"
    path.write_text("a = 1\n#".ljust(4_000_000))
    assert read_toml("FILE", path) == {"a": 1}
    path.write_text("a = 1\n#".ljust(4_000_001))
    for large in (path, Path("/dev/zero")):
        with pytest.raises(UsageError, match="expected a TOML file of at most 4 MB"):
            read_toml("FILE", large)
