"""Runs the commands of the documents, each document in a fresh copy of the checkout.

    python tests/support/docs/documents.py [DOCUMENT ...]

Prints each command with its exit code and duration, and returns exit code 1 if one fails. Commands
that take minutes are shortened (SHORTER). Those that do not run here are listed in ELSEWHERE with
the reason. A block of Python or TOML is written to the file that the paragraph before it names;
other Python blocks are executed. GIVEN contains files that a reader is assumed to have.
"""

from __future__ import annotations

import functools
import importlib.util
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))  # tests/

import numpy as np
from support.datasets.image_files import striped_folder
from support.launch import ENVIRONMENT, ROOT, Done, finish

DOCUMENTS = (
    "README.md",
    "CONTRIBUTING.md",
    *sorted(str(path.relative_to(ROOT)) for path in (ROOT / "docs").rglob("*.md")),
)

LONGEST_S = 300
WIDTH = 80
"""Maximum width of commands and of their output."""

FIRST_WORDS = (
    *("healmpi", "healmpi-report", "mpirun", "python", "python3", "pip"),
    *("bash", ".", "cp", "git", "touch", "srun", "sbatch", "tar", "torchrun", "$EDITOR"),
)

ELSEWHERE = {
    r"bash jobs/(test|setup|main)\.sh|python -m pytest": "sets up an environment of its own",
    r"pip install|python3 -m venv|\.venv/bin/pip": "tested by jobs/setup.sh and test_report_page.py",
    r"conda": "tested by test_environment_yml.py",
    r"git clone|\$EDITOR": "left to the reader",
    r"healmpi merge killed": "tested by test_cli.py with a killed run",
    r"bash jobs/pitch\.sh|healmpi suite (cost|heal-options)": "takes minutes; checked by test_suite.py",
    r"sbatch|srun|local-cluster\.sh|submit-array\.sh|SLURM_CONF": "tested by test_slurm.py on a local Slurm",
    r"--hosts? alpha": "needs several machines; tested by test_hosts.py",
    r"--listen (alpha|beta)": "needs several machines; tested by test_own_loop.py and test_trainer_callbacks.py",
    r"with healmpi\.Peer\(model|in peer\.(steps|epochs)|peer\.sampler": "part of a loop; the examples in docs/examples are tested",
    r"alpha\.h5": "needs the logs of a team; tested by test_report_of_peers.py",
    r"import PeerCallback": "part of a program; tested by test_trainer_callbacks.py",
    r"healmpi demo": "tested by test_demo.py",
    r"healmpi launch": "would listen on this machine's network; tested in tests/peer/launch, and by test_readme.py",
    r"status alpha|export-model state": "needs a team; tested by test_hub_and_status.py and test_death_of_all.py",
    r"--at alpha": "needs a team; tested in tests/peer/keys",
    r"tests/support/mutants\.py": "takes a quarter of an hour",
    r"jobs/benchmarks/on_hosts\.py": "takes minutes and needs root",
    r"python jobs/benchmarks/differences\.py": "by test_jobs.py",
    r"python jobs/benchmarks/\w+\.py": "takes minutes and needs idle cores",
    r"healmpi-report (\w+ )?out/(whole|hubs-wait|spared|longer|privacy)\b": "its suite is only listed",
    r"--with-ft ulfm": "tested by test_realtime.py",
    r"healmpi bench compare": "tested by test_bench.py",
    r"healmpi ledger (verify|anchor)": "exit code 3, or needs a chain; tested by test_ledger.py",
    r"results\.trackers": "needs packages of others; tested by test_trackers.py",
}
"""Pattern of a command -> why it does not run here, or where it is tested instead."""

if importlib.util.find_spec("transformers") is None:
    ELSEWHERE["huggingface|transformers"] = "needs the packages of Hugging Face"

SHORTER = (
    (r"run\.cycles=1000", "run.cycles=20"),
    (r"\$share", "0.1"),  # one turn of a loop
    (r"healmpi bench (?!--list)", "healmpi bench --time 1 "),
    (
        r"suite (A|W|B|faults|skew|hubs|elevator|crowds|byzantine\S*|capture|contest|dumbbell|language\S*|networks-W|participation|realtime"
        r"|privacy|reproduction|uplinks|ledger-cost|ledger)\b(?!.*--list)",
        r"suite \1 --list",
    ),
    (r"drawn_healing\.py 500", "drawn_healing.py 3"),
    (r"benchmarks/periods\.py 60", "benchmarks/periods.py 1 6"),
    (r"suite claim ", "suite claim --only 'equal-*-none-s[12]' "),
    (r"suite S (?!.*--list)", "suite S --only 'spambase-heal-*' "),
    (r"run( jobs/main\.toml.*)? -o (first|eight|seed2)\.h5", r"run\1 --set run.cycles=10 -o \2.h5"),
    (r"run --preset main", "run --preset main --set run.cycles=10"),
    (r"suite mine\.toml", r"\g<0> --set run.cycles=10 --only '*-s1'"),
    (r"suite docs/findings/\S*", r"\g<0> --list"),
    (r"(findings/table\.py) \S+", r"\1 out/given"),
    (r"healmpi-report out/mine", "healmpi-report out/mine --no-figures"),
    (r"suite networks (?!.*--list)", "suite networks --only 'gossip-lan-*' "),
    (r"-n HealmpiSuite ", "-n HealmpiSuite -S HealmpiSuite.only=spambase-heal-none-s1 "),
)
"""Pattern -> replacement, so that each command takes only seconds."""

OWN_SUITE = """
[base.run]
nodes = 4
cycles = 2
[base.data]
dataset = "synthetic"
[axes]
algorithm = ["heal", "federated"]
"""
SMALL = '[run]\ncycles = 3\n[data]\ndataset = "synthetic"\n'
TABLE = "size,age,kind\n" + "".join(
    f"{line},{line % 7},{'yes' if line % 2 else 'no'}\n" for line in range(200)
)
LOOP_OF_A_RANK = """
import healmpi
import torch

model = torch.nn.Linear(4, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
with healmpi.Peer(model) as peer:
    for _ in range(50):
        optimizer.zero_grad()
        model(torch.randn(8, 4)).square().mean().backward()
        optimizer.step()
        peer.step()
"""
GIVEN = {
    "my.toml": OWN_SUITE,
    "big.toml": SMALL,
    "FILE.toml": SMALL,
    "mine.csv": TABLE,
    "train.py": LOOP_OF_A_RANK,
}
"""Files that a reader is assumed to have. `own_data` creates others."""


def own_data(folder: Path) -> None:
    """Create the data that the guide and the recipes use."""
    draw = np.random.default_rng(0)
    size, age = draw.uniform(20, 200, 300), draw.integers(0, 90, 300)
    numbers = np.column_stack([size, age, 3000 * size - 900 * age, 12 * size - age])
    save = functools.partial(np.savetxt, fmt="%.1f", delimiter=",", comments="")
    save(folder / "houses.csv", numbers, header="size,age,price,rent")
    shown = (draw.random((300, 3)) < 0.4).astype(int)
    pixels = draw.random((300, 6)) + np.hstack([shown, shown])
    save(folder / "photos.csv", np.hstack([pixels, shown]), header="a,b,c,d,e,f,cat,dog,car")
    spam = draw.integers(0, 2, 300)
    words = draw.integers(0, 1000, (300, 12)) // (1 + spam[:, None])
    np.savez(folder / "mails.npz", x=words, y=spam)
    (folder / "hospitals").mkdir()
    for place in ("Bonn", "Ulm", "Jena"):
        ill = draw.integers(0, 2, 80)
        table = np.column_stack([draw.random(80) + ill, draw.integers(20, 90, 80), ill])
        save(folder / "hospitals" / f"{place}.csv", table, header="marker,age,diagnosis")
    striped_folder(folder / "pets", 40, 16)
    (folder / "book.txt").write_text("The hub waits, and the hub averages.\n" * 100)
    rows = [f"{'cheap pills' if one else 'see you'} today,{one}\n" for one in spam]
    (folder / "mails.csv").write_text("text,spam\n" + "".join(rows))
    small_distilbert(folder / "distilbert" / "distilbert-base-uncased")


def small_distilbert(folder: Path) -> None:
    """Create a small network and its tokenizer in a folder, which has precedence over a download."""
    import torch
    from transformers import DistilBertConfig, DistilBertModel

    sizes = {"vocab_size": 1000, "dim": 16, "hidden_dim": 32, "n_layers": 1, "n_heads": 2}
    with torch.random.fork_rng():
        torch.manual_seed(1)
        DistilBertModel(DistilBertConfig(max_position_embeddings=64, **sizes)).save_pretrained(
            folder
        )
    words = {"type": "WordLevel", "vocab": {"[PAD]": 0, "cheap": 1, "see": 2}, "unk_token": "[PAD]"}
    split = {"tokenizer_class": "PreTrainedTokenizerFast", "pad_token": "[PAD]"}
    files = {
        "tokenizer.json": {
            "added_tokens": [],
            "pre_tokenizer": {"type": "Whitespace"},
            "model": words,
        },
        "tokenizer_config.json": split,
    }
    for name, content in files.items():
        (folder / name).write_text(json.dumps(content))


ENDINGS = {"python": r"\.py", "toml": r"\.toml"}
"""Language of a block -> pattern of the file extension."""

GIVEN_RESULTS = {
    "docs/contest.md": ("out/contest/a.h5",),
    "docs/analysis.md": ("a.h5", "b.h5", "results/a.h5", "before/a.h5", "after/a.h5"),
    "docs/claim.md": ("out/given/a.h5",),
    "docs/findings.md": ("out/given/a.h5",),
    "docs/results.md": ("out.h5",),
    **{
        f"docs/reproduction/{name}.md": ("out/a.h5",)
        for name in ("spambase", "mnist", "digits", "elevator")
    },
}
"""Results files that a document reads without having created them."""


@dataclass(frozen=True)
class Block:
    """A block that a reader copies.

    - line: its first line, counted from 1.
    - before: the paragraph before it.
    """

    line: int
    language: str
    text: str
    before: str


def blocks(text: str) -> Iterator[Block]:
    """Yield fenced blocks, and blocks indented by four spaces (language ""), without indentation."""
    lines, before = text.splitlines(), ""
    place = 0
    while place < len(lines):
        begun, line = place, lines[place]
        place += 1
        if line.startswith("```"):
            while not lines[place].startswith("```"):
                place += 1
            place += 1
            yield Block(
                begun + 1, line[3:].strip(), "\n".join(lines[begun + 1 : place - 1]), before
            )
        elif line.startswith("    ") and (begun == 0 or not lines[begun - 1].strip()):
            while place < len(lines) and (
                lines[place].startswith("    ") or not lines[place].strip()
            ):
                place += 1
            yield Block(
                begun + 1, "", "\n".join(one[4:] for one in lines[begun:place]).rstrip(), before
            )
        elif line.strip():
            before = line if not lines[begun - 1].strip() else f"{before}\n{line}"


def commands(block: Block) -> list[str]:
    """Return the shell commands of a block, one per line and without comments. Other blocks have
    none.
    """
    if block.language not in ("", "bash", "sh", "console"):
        return []
    whole = re.sub(r"\\\n\s*", "", block.text).splitlines()
    found = [re.sub(r"\s+#\s.*$", "", line).strip() for line in whole]
    return [line for line in found if _is_command(line)]


def _is_command(line: str) -> bool:
    words = [word for word in line.split() if not re.fullmatch(r"[A-Z_]+=\S*", word)]
    # A synopsis such as "healmpi-report DIR [DIR ...]" is not a command.
    return (
        bool(words)
        and (words[0] in FIRST_WORDS or words[0].startswith(".venv"))
        and not re.search(r"\[[A-Z-].*\]|\.\.\.", line)
    )


def reason_to_skip(command: str) -> str | None:
    """Return why a command does not run here, or None if it does."""
    return next(
        (place for pattern, place in ELSEWHERE.items() if re.search(pattern, command)), None
    )


def shorter(command: str) -> str:
    """Return a variant of the command that takes only seconds."""
    for pattern, replacement in SHORTER:
        command = re.sub(pattern, replacement, command)
    return command


def checkout(folder: Path) -> Path:
    """Copy all files under version control to `folder`, and link the virtual environments."""
    listed = subprocess.run(
        ["git", "ls-files", "-z"], cwd=ROOT, capture_output=True, text=True, check=True, timeout=280
    ).stdout
    for name in filter(None, listed.split("\0")):
        if (ROOT / name).exists():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, folder / name, follow_symlinks=False)
    for environment in ROOT.glob(".venv*"):
        (folder / environment.name).symlink_to(environment)
    return folder


def prepare(folder: Path, document: str) -> None:
    """Create the files that a document assumes to exist."""
    for name, content in GIVEN.items():
        (folder / name).write_text(content)
    own_data(folder)
    for number, name in enumerate(GIVEN_RESULTS.get(document, ())):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        small = f"--set data.dataset=synthetic --set run.cycles=3 --set run.seed={number + 1}"
        done = shell(folder, f"healmpi run {small} -o {shlex.quote(name)}")
        assert done.code == 0, done.err


def shell(folder: Path, command: str) -> Done:
    """Run a command in bash, in the environment of the checkout."""
    path = f"{Path(sys.prefix) / 'bin'}{os.pathsep}{os.environ['PATH']}"
    clean = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("OMPI_COMM", "PMIX", "PMI_", "SLURM_", "PYTEST_"))
    }
    process = subprocess.Popen(
        ["bash", "-c", command], cwd=folder, env=clean | ENVIRONMENT | {"PATH": path, "COLUMNS": str(WIDTH)},
        start_new_session=True, text=True, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
    )  # fmt: skip
    return finish(process, LONGEST_S)


@dataclass(frozen=True)
class Step:
    """One executed or skipped step.

    - what: the command, or the first line of a Python block.
    - skipped: the reason; empty if it was executed.
    """

    where: str
    what: str
    done: Done
    seconds: float
    skipped: str = ""


def follow(document: str, folder: Path, run: Callable[[Path, str], Done] = shell) -> Iterator[Step]:
    """Execute all steps of a document in a copy of the checkout.

    run: executes a command in a folder.
    """
    text = (ROOT / document).read_text(encoding="utf-8")
    prepare(checkout(folder), document)
    before = set(os.listdir(folder))
    for block in blocks(text):
        steps = [(command, shorter(command)) for command in commands(block)]
        if block.language in ENDINGS:
            named = re.findall(rf"`(\w+{ENDINGS[block.language]})`", block.before)
            (folder / (named[-1] if named else ".block.py")).write_text(block.text)
            if block.language == "python" and not named:
                steps = [(block.text, "python .block.py")]
        for what, command in steps:
            place, started = reason_to_skip(what), time.monotonic()
            done = Done(0, "", "") if place else run(folder, command)
            where, seconds = f"{document}:{block.line}", time.monotonic() - started
            yield Step(where, what.partition("\n")[0], done, seconds, place or "")
    litter = sorted(
        name
        for name in set(os.listdir(folder)) - before
        if name not in text and not name.startswith((".", "__")) and not name.endswith(".py")
    )
    yield Step(
        document,
        "leaves only files that it names",
        Done(int(bool(litter)), "", ", ".join(litter)),
        0.0,
    )


def main() -> int:
    failed = 0
    for document in sys.argv[1:] or DOCUMENTS:
        with tempfile.TemporaryDirectory() as folder:
            for step in follow(document, Path(folder)):
                state = (
                    f"skipped: {step.skipped}"
                    if step.skipped
                    else f"exit {step.done.code}, {step.seconds:.0f} s"
                )
                print(f"{step.where}: {step.what}\n    {state}", flush=True)
                if step.done.code != 0:
                    failed += 1
                    print(step.done.out[-2000:] + step.done.err[-4000:], flush=True)
    print(f"{failed} failed" if failed else "all commands succeeded")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
