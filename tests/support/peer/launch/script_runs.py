"""Runs the scripts of scripts/ alone, or under `healmpi launch` on machines that are folders.

They are forked by servers that have their imports. That of the launched ones has the launcher's hook.
"""

import json
import os
import shutil
import signal
from pathlib import Path
from typing import NamedTuple

from support.checkout import ROOT
from support.launch import SERVER, finish, processes, python, start, wait_until
from support.peer.launch.launched import DEADLINE_S, start_launcher
from support.peer.launch.scripts.witness import rows_in
from support.peer.peers import free_address
from testbed import launching

from healmpi.peer.checkpoint.folder import read_latest_head
from healmpi.peer.launch import hook

FOLDER = Path(__file__).with_name("scripts")

SHELL_SCRIPT = "two_programs.sh"

SCRIPTS = (
    "own_loop.two_stages",
    "own_loop.folds",
    "own_loop.unfreezing",
    "own_loop.gan",
    "trainer.two_stages",
    "trainer.folds",
    "trainer.adapter",
    "trainer.unfreezing",
    "trainer.best_model",
    "trainer.early_stopping",
    "trainer.stream",
    "trainer.inner_trainer",
    "lightning.two_stages",
    "lightning.folds",
    "lightning.backbone_finetuning",
    "lightning.gan",
    "lightning.early_stopping",
    "lightning.growing_loader",
    "lightning.inner_trainer",
)
"""A *program* is one or several of them, with spaces between, or SHELL_SCRIPT."""

WITH_OWN_BEST = ("trainer.best_model", "trainer.early_stopping", "lightning.early_stopping")
"""A slow machine evaluates at other steps. So these keep to the run alone only with --wait."""

IMPORTS = {
    "own_loop": "torch._dynamo",  # an optimizer imports it
    "trainer": "peft transformers.trainer healmpi.peer.integrations.transformers",
    "lightning": "lightning healmpi.peer.integrations.lightning",
}

OFFLINE = {"HF_HUB_OFFLINE": "1", "HF_HUB_DISABLE_TELEMETRY": "1", "OMP_NUM_THREADS": "1"}


class Life(NamedTuple):
    """One run of a program on one machine.

    - rows: those that it has added to the record (scripts/witness.py)
    - files: those of the program afterwards
    - saved: for each stage that has a checkpoint afterwards, its global step
    """

    code: int | None
    err: str
    rows: list[dict]
    files: set[str]
    saved: dict[int, int]


class Machine:
    """A folder in which a program is run, again and again. `with` kills what is left of it."""

    def __init__(self, folder, program, **environment):
        folder.mkdir(parents=True)
        self.folder = folder
        self.record = folder / "record.jsonl"
        self.lives = []
        self._program = program
        imports = [IMPORTS[library] for library in IMPORTS if f"{library}." in program]
        self._environment = OFFLINE | environment
        self._environment |= {"FORK_SERVER_IMPORTS": " ".join(imports), "CHECKOUT": str(ROOT)}
        self._listen = free_address()
        self._process = None

    def run_alone(self):
        command = self._command(ALONE="1")
        self._process = start(command, self.folder, ALONE="1", **self._environment)
        return self.finish()

    def launch(self, *options, **plan):
        """options: those of the launcher. plan: see scripts/witness.py."""
        path = os.pathsep.join(filter(None, [*hook.__path__, os.environ.get("PYTHONPATH")]))
        words = "--listen", self._listen, "--max-restarts", "0", *options
        self._process = start_launcher(
            self.folder,
            *words,
            *self._command(PYTHONPATH=path),
            WITNESS=json.dumps(plan),
            **self._environment,
        )
        return self

    def _command(self, **of_server):
        if self._program == SHELL_SCRIPT:
            return ["bash", FOLDER / SHELL_SCRIPT, python()]
        forking = []
        if launching.forked:
            forking = ["-I", "-S", SERVER, launching.server_socket(**OFFLINE, **of_server)]
        return [python(), *forking, FOLDER / "run.py", *self._program.split()]

    def await_step(self, training=None):
        """Wait for a step of this training, or of any."""

        def has_stepped():
            has_ended = self._process.poll() is not None
            steps = [row["training"] for row in rows_in(self.record) if row["kind"] == "step"]
            is_there = training in steps if training else steps
            assert is_there or not has_ended, self.finish().err
            return is_there

        wait_until(has_stepped, DEADLINE_S, f"a step of {training or 'any training'}")

    def invite(self, other):
        wait_until((self.folder / "team.toml").exists, DEADLINE_S, "the team's file is there")
        shutil.copy(self.folder / "team.toml", other.folder)

    @property
    def code(self):
        return self._process.poll()

    def finish(self):
        done = finish(self._process, DEADLINE_S)
        rows = rows_in(self.record)[sum(len(life.rows) for life in self.lives) :]
        files = {str(path.relative_to(self.folder)) for path in self.folder.glob("*.*/**/*.*")}
        files = {name for name in files if not name.endswith(".lock")}
        self.lives.append(Life(done.code, done.err, rows, files, self._saved_steps()))
        (self.folder / f"life-{len(self.lives)}.txt").write_text(done.err)
        return self.lives[-1]

    def _saved_steps(self):
        saved = {}
        for folder in *self.folder.glob("team-*/*/"), *self.folder.glob("team-*/*/stage-*/"):
            stage = int(folder.name[6:]) if folder.name.startswith("stage-") else 0
            if head := read_latest_head(folder, "folder"):
                saved[stage] = head.global_step
        return dict(sorted(saved.items()))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self._process is not None and self._process.returncode is None:
            for process in processes(self._process, self.folder):
                os.kill(process, signal.SIGKILL)
            self.finish()


def finish_all(*machines):
    """A machine that fails is reported at once, since the other may wait for it."""

    def have_ended():
        codes = [machine.code for machine in machines]
        return any(codes) or None not in codes

    wait_until(have_ended, DEADLINE_S, "the machines have ended")
    for machine in sorted(machines, key=lambda machine: not machine.code):
        life = machine.finish()
        assert life.code == 0, life.err
