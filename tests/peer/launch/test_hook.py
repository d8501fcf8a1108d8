"""Which trainers the launcher makes peers, wherever they are started, and which it refuses."""

import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
import torch
from support.jobs.slurm_jobs import Cluster
from support.launch import ROOT, SUPPORT, finish, python
from support.peer.launch.launched import DEADLINE_S, neighbouring_ports, run_launcher

from healmpi.peer.launch import hook

pytestmark = pytest.mark.timeout(600)

UNEDITED = SUPPORT / "peer/launch/unedited_scripts.py"

LIGHTNING = """
import lightning, torch
from lightning.pytorch.plugins.environments import LightningEnvironment

class Net(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(2, 1)

    def training_step(self, x):
        return self.layer(x).square().mean()

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.05)

class Report(lightning.Callback):
    def __init__(self, name, inner=None):
        self.name, self.inner = name, inner

    def on_train_end(self, trainer, net):
        is_peer = any(type(one).__name__ == "PeerCallback" for one in trainer.callbacks)
        print(self.name, is_peer, trainer.global_step, flush=True)
        if self.inner:
            fit(self.inner)

def fit(name, inner=None, **more):
    quiet = dict(logger=False, enable_checkpointing=False, enable_progress_bar=False, enable_model_summary=False)
    callbacks, plugins = [Report(name, inner)], [LightningEnvironment()]
    trainer = lightning.Trainer(max_steps=3, callbacks=callbacks, plugins=plugins, **quiet, **more)
    trainer.fit(Net(), torch.utils.data.DataLoader(torch.randn(8, 2), 2, shuffle=True))
"""

TRAINER = """
import torch, transformers

class Net(torch.nn.Linear):
    def forward(self, x):
        return {"loss": super().forward(x).square().mean()}

def trainer(*callbacks):
    arguments = transformers.TrainingArguments("out", max_steps=3, use_cpu=True, disable_tqdm=True, report_to=[])
    samples = [{"x": x} for x in torch.randn(40, 2)]
    return transformers.Trainer(None, arguments, train_dataset=samples, model_init=lambda: Net(2, 1), callbacks=[*callbacks])
"""

FABRIC = """
import lightning, torch
from lightning.fabric.plugins.environments import LightningEnvironment
fabric = lightning.Fabric(accelerator="cpu", plugins=[LightningEnvironment()])
model = torch.nn.Linear(2, 1)
model, optimizer = fabric.setup(model, torch.optim.SGD(model.parameters(), 0.1))

def step():
    fabric.backward(model(torch.ones(2)).sum())
    optimizer.step()
    print("step")
"""


def launch(folder, script, *words):
    (folder / "script.py").write_text(script)
    return run_launcher(folder, *words, "script.py", HF_HUB_OFFLINE="1")


@pytest.mark.parametrize("kind", ["wheel", "editable"])
def test_an_installation_keeps_the_hook_without_pythonpath(tmp_path, kind):
    source, place = tmp_path / "source", tmp_path / "venv"
    shutil.copytree(ROOT / "healmpi", source / "healmpi", ignore=shutil.ignore_patterns("*.pyc"))
    (source / "analysis").mkdir()
    for name in "pyproject.toml", "setup.py", "README.md", "LICENSE":
        shutil.copy(ROOT / name, source)
    program = f"import setuptools.build_meta as build; build.build_{kind}('dist')"
    subprocess.run([python(), "-c", program], cwd=source, env={"CC": "false"}, check=True)
    subprocess.run([python(), "-m", "venv", "--without-pip", place], check=True)
    (site,) = place.glob("lib/python*/site-packages")
    with zipfile.ZipFile(*source.glob("dist/*.whl")) as wheel:
        wheel.extractall(site)

    def has_hook(*flags, **environment):
        command = [place / "bin/python", *flags, "-c", "import sys; print(sys.meta_path)"]
        return "_TrainerFinder" in subprocess.check_output(command, env=environment, text=True)

    folder = str(Path(hook.__file__).parent)
    assert has_hook(HEALMPI_HOOK=folder)
    assert not has_hook() and not has_hook("-I", HEALMPI_HOOK=folder)


def test_a_trainer_behind_a_shell_script_that_replaces_pythonpath_is_a_peer(tmp_path):
    (tmp_path / "script.py").write_text(LIGHTNING + "fit('only')")
    (tmp_path / "run.sh").write_text(f"export PYTHONPATH={ROOT}\n{sys.executable} script.py\n")
    done = run_launcher(tmp_path, "sh", "run.sh")
    assert (done.code, done.out) == (0, "only True 3\n"), done.err


def test_a_trainer_inside_another_training_is_no_peer_and_no_stage(tmp_path):
    script = """
import healmpi
with healmpi.Peer(torch.nn.Linear(3, 3)):
    fit("in-own")
fit("outer", inner="inner")
fit("last")
"""
    done = launch(tmp_path, LIGHTNING + script)
    expected = ["in-own False 3", "outer True 3", "inner False 3", "last True 3"]
    assert (done.code, done.out.splitlines()) == (0, expected), done.err
    assert sorted(path.name for path in tmp_path.glob("team-*/*/stage-*")) == ["stage-1", "stage-2"]


def test_that_holds_in_the_ranks_that_lightning_spawns(tmp_path):
    script = """
if __name__ == "__main__":
    fit("outer", inner="inner", strategy="ddp_spawn", devices=1)
"""
    done = launch(tmp_path, LIGHTNING + script)
    assert (done.code, done.out) == (0, "outer True 3\ninner False 3\n"), done.err


def test_a_trainer_that_raises_leaves_its_team_and_the_next_try_is_a_peer(tmp_path):
    script = """
class Fault(transformers.TrainerCallback):
    def on_step_end(self, *_, **__):
        raise MemoryError
try:
    trainer(Fault()).train()
except MemoryError:
    second = trainer()
    second.train()
    print("steps:", *(one.peer.global_step for one in second.callback_handler.callbacks if hasattr(one, "peer")))
"""
    done = launch(tmp_path, TRAINER + script)
    assert (done.code, done.out.splitlines()[-1]) == (0, "steps: 3"), done.err


@pytest.mark.parametrize(
    ("script", "sentence"),
    [
        (FABRIC + "step()", "Fabric is a loop of your own"),
        (TRAINER + "trainer().hyperparameter_search()", "Search without `healmpi launch`"),
    ],
    ids=["Fabric", "hyperparameter_search"],
)
def test_what_cannot_be_a_peer_is_refused_before_a_step(tmp_path, script, sentence):
    done = launch(tmp_path, script)
    assert (done.code, done.out) == (2, "") and "restart" not in done.err
    assert sentence in done.err.splitlines()[-1]


def test_fabric_trains_with_a_peer_of_its_own_whose_usage_error_is_not_restarted(tmp_path):
    script = """
import healmpi
step()
with healmpi.Peer(model, optimizer=optimizer) as peer:
    for _ in peer.steps(2):
        step()
        peer.step()
    peer.every(0)
"""
    done = launch(tmp_path, FABRIC + script)
    assert (done.code, done.out) == (2, 3 * "step\n") and "restart" not in done.err
    assert done.err.splitlines()[-1].startswith("healmpi: steps = 0 is not allowed")


def test_a_usage_error_in_a_spawned_process_is_not_restarted(tmp_path):
    script = """
import healmpi, torch

def train(rank):
    with healmpi.Peer(torch.nn.Linear(2, 1)) as peer:
        peer.every(0)

if __name__ == "__main__":
    torch.multiprocessing.spawn(train)
"""
    done = launch(tmp_path, script)
    assert done.code == 2 and "restart" not in done.err
    assert done.err.splitlines()[-1].startswith("healmpi: steps = 0 is not allowed")


@pytest.mark.slurm
def test_the_tasks_of_srun_are_the_peers_of_one_team(tmp_path, tmp_path_factory):
    # Without a plugin, Lightning looks for Slurm and MPI.
    script = UNEDITED.read_text().replace("None if devices > 1", "None if devices")
    (tmp_path / "script.py").write_text(script)
    launcher = [python(), "-m", "healmpi", "launch", "--listen", neighbouring_ports()]
    words = "--min-peers", "2", "script.py", "lightning.pytorch", "peer{peer}"
    cluster = Cluster(tmp_path_factory.mktemp("slurm"))  # PMIx needs a short path for its socket
    try:
        cluster.up(os.getpid())
        srun = ["srun", "--mpi=pmix", "--nodes=1", "--ntasks=2"]
        done = finish(cluster.start([*srun, *launcher, *words], tmp_path), DEADLINE_S)
    finally:
        cluster.down()
    assert done.code == 0 and "restart" not in done.err, done.err
    assert len([*tmp_path.glob("*.pt")]) == 2, done.err
    first, second = (torch.load(tmp_path / f"peer{number}-0.pt") for number in (0, 1))
    torch.testing.assert_close(first, second, rtol=0, atol=0)
