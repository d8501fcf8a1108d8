"""A run that cannot fit is refused before it starts, and one that would have fitted never is."""

import random
import re
import tracemalloc

import h5py
import pytest
import torch
from support.launch import healmpi, healmpi_mpi, sets, shell
from support.runs import drawn
from support.runs.simulate import simulate_config

from healmpi.config.configuration import Config
from healmpi.job.ranks import Ranks, Refused
from healmpi.learning.models.cnn import Cnn
from healmpi.learning.models.gpt import Gpt
from healmpi.learning.models.lenet5 import Lenet5
from healmpi.learning.models.logistic import Logistic
from healmpi.learning.models.mlp import Mlp
from healmpi.learning.models.resnet20 import Resnet20
from healmpi.machine import cgroups, memory
from healmpi.runs import memory_need, preparation

HUGE = ["data.dataset=spambase", "model.name=mlp", "model.hidden=[4096,4096]", "run.nodes=2000"]
"""2,000 models of 68 MB with Adam's moments: over 400 GB."""

SMALL = ["data.dataset=synthetic", "model.name=mlp", "run.nodes=4", "run.cycles=2"]


def prepare(*options: str):
    return preparation.prepare(Config.load(None, options).resolve(), Ranks())


@pytest.mark.parametrize(
    ("model", "shape", "classes"),
    [
        (Logistic(None), (57,), 2),
        (Mlp(Mlp.Settings(hidden=(30, 7))), (1, 28, 28), 10),
        (Lenet5(Lenet5.Settings()), (1, 28, 28), 26),
        (Cnn(None), (3, 45, 32), 7),
        (Resnet20(Resnet20.Settings()), (3, 32, 32), 100),
        (Gpt(Gpt.Settings(layers=3, width=16)), (24,), 65),
    ],
    ids=lambda value: getattr(value, "name", ""),
)
def test_the_sizes_of_shipped_models_are_those_that_torch_finds(model, shape, classes):
    network, saved = model.build(shape, classes), {}
    parameters, kept = model.sizes(shape, classes)
    assert parameters == sum(one.numel() for one in network.parameters())

    def save(tensor):
        saved[tensor.untyped_storage().data_ptr()] = tensor.untyped_storage().nbytes()
        return tensor

    x = torch.zeros(16, *shape, dtype=torch.int64 if model.reads_tokens else torch.float32)
    with torch.autograd.graph.saved_tensors_hooks(save, lambda tensor: tensor):
        outputs = network(x).log_softmax(-1)
    for one in network.parameters():
        saved.pop(one.untyped_storage().data_ptr(), None)
    assert outputs.requires_grad and 0.5 <= sum(saved.values()) / (16 * 4 * kept) <= 1.5


def test_a_run_is_refused_with_its_need_the_limit_and_the_options():
    with pytest.raises(Refused) as refusal:
        prepare(*HUGE)
    assert re.fullmatch(
        r"run\.nodes = 2000 is not allowed: the run needs about 4\d\d\.\d GB of memory \(at least "
        r"40\d\.\d GB\), but (the machine|its cgroup) has [\d.,]+ GB; use fewer nodes, a smaller model "
        r"\(model\.hidden\), learner\.optimizer_state = 'fresh', or ranks on more machines; "
        r"limits\.check_memory = false starts it anyway",
        str(refusal.value),
    )


def test_a_network_that_does_not_fit_is_refused_before_it_is_built(monkeypatch):
    monkeypatch.setattr(Mlp, "build", None)
    with pytest.raises(Refused, match=r"at least 2\d,\d\d\d\.\d GB.*\(model\.hidden\)"):
        prepare(
            *SMALL, "model.hidden=[1000000, 1000000]", "learner.optimizer=sgd", "run.algorithm=ring"
        )


def test_a_dry_run_refuses_it_too_unless_the_option_says_otherwise(tmp_path):
    refused = healmpi("run", "--dry-run", *sets(*HUGE), cwd=tmp_path)
    assert (refused.code, refused.out) == (2, "") and "GB of memory" in refused.err
    shown = healmpi("run", "--dry-run", *sets(*HUGE, "limits.check_memory=false"), cwd=tmp_path)
    assert shown.code == 0 and re.search(r"memory: about 4\d\d\.\d GB in one process", shown.err)
    assert "memory: about" not in shown.out, "two dry runs must print the same file"


def test_a_dry_run_counts_the_parameters_of_a_custom_model(tmp_path):
    (tmp_path / "net.py").write_text(
        "from torch import nn\n"
        "def make(): return nn.Sequential(nn.Linear(57, 10**6), nn.Linear(10**6, 2))"
    )
    options = "data.dataset=spambase", "model.factory=net.py:make", "run.nodes=4000"
    refused = healmpi("run", "--dry-run", *sets(*options), cwd=tmp_path)
    assert refused.code == 2 and "(at least 95" in refused.err, refused


def test_the_limit_of_a_process_is_real(tmp_path):
    options = " ".join(sets(*SMALL, "model.hidden=[2048,2048]", "run.nodes=100"))
    done = shell(f"ulimit -d 2000000; healmpi run -o a.h5 {options}", tmp_path)
    assert done.code == 2 and "but a process under `ulimit -d` has 2.0 GB" in done.err, done
    assert not [*tmp_path.iterdir()]


@pytest.mark.parametrize(
    ("files", "line", "size"),
    [
        ({"job/memory.max": 5000, "job/step/memory.max": "max"}, "0::/job/step", 5000),
        ({"memory/job/memory.limit_in_bytes": 7000}, "4:memory:/job", 7000),
    ],
)
def test_the_limit_of_a_cgroup_counts_with_the_swap_that_it_allows(
    files, line, size, tmp_path, monkeypatch
):
    swap = {"job/memory.swap.max": 30, "memory/job/memory.memsw.limit_in_bytes": 7030}
    for name, value in (files | swap).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{value}\n")
    (tmp_path / "own").write_text(line)
    monkeypatch.setattr(cgroups, "ROOT", tmp_path)
    monkeypatch.setattr(cgroups, "OWN_GROUPS", tmp_path / "own")
    monkeypatch.setattr(memory, "_kilobytes", lambda path: {"MemTotal": 9000, "SwapTotal": 100})
    assert [limit[:2] for limit in memory.limits()[:2]] == [
        ("the machine", 9100),
        ("its cgroup", size + 30),
    ]


@pytest.mark.parametrize(
    ("variables", "megabytes"),
    [
        ({"SLURM_MEM_PER_NODE": "4000"}, [4000]),
        ({"SLURM_MEM_PER_NODE": "0"}, []),
        ({"SLURM_MEM_PER_CPU": "100", "SLURM_JOB_CPUS_PER_NODE": "8(x40),36"}, [3600]),
        ({"SLURM_MEM_PER_CPU": "100"}, []),
    ],
)
def test_the_limit_of_a_slurm_job(variables, megabytes, monkeypatch):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert [one.size / 2**20 for one in memory.limits() if "Slurm" in one.what] == megabytes


@pytest.mark.mpi
@pytest.mark.parametrize("flavour", ["openmpi", "mpich"])
def test_the_ranks_of_a_machine_share_its_limit(flavour, tmp_path):
    command = "run", *sets(*SMALL, "model.hidden=[2048,2048]", "run.nodes=30"), "-o", "a.h5"
    done = healmpi_mpi(flavour, 3, *command, cwd=tmp_path, SLURM_MEM_PER_NODE="1000")
    assert done.code == 2 and done.err.count("healmpi: ") == 1, done
    assert re.search(r"for 3 ranks together .* the Slurm job on this host has 1\.0 GB", done.err)


def test_a_run_that_may_fit_gets_a_note_and_starts(monkeypatch, capsys):
    needs = memory_need.Need(least=9e9, expected=12e9)
    monkeypatch.setattr(memory_need, "need_of", lambda *arguments: needs)
    monkeypatch.setattr(memory, "limits", lambda: [memory.Limit("the machine", 10e9, "a")])
    prepare(*SMALL)
    note = (
        "note: the run needs about 12.0 GB of memory (at least 9.0 GB), but the machine has 10.0 GB"
    )
    assert capsys.readouterr().err.count(note) == 1


def drawn_run(name: str, variant: int) -> list[str]:
    """Variant 0 is calm, 1 has faults and options, and 2 also has simulated time."""
    rng = random.Random(f"{name} {variant}")
    options = [*drawn.TINY, f"run.algorithm={name}", f"run.nodes={rng.choice([6, 8, 16])}"]
    if variant:
        options = drawn.of_algorithm(variant, name)
    if variant == 2:
        options += [one for one in drawn.simulated(rng) if not one.startswith("rule.")]
    model = ["model.name=mlp", "model.hidden=[300,300]", "learner.kind=serial"]
    lean = ["evaluation.every=0", "results.audit=off", "learner.local_steps=1"]
    return [*options, *model, *lean, *([] if variant else ["run.cycles=2"])]


@pytest.mark.parametrize("name", drawn.ALGORITHM_NAMES)
@pytest.mark.parametrize("variant", range(3))
def test_no_run_needs_less_than_the_least(name, variant, monkeypatch):
    """tracemalloc sees numpy's vectors. The optimizers' states are counted in the learner."""
    config, least = Config.load(None, drawn_run(name, variant)).resolve(), []
    check = memory_need.check

    def checking(config, sizes, *more):
        if sizes.is_built:
            least.append(memory_need._least_for_learning(config, sizes._replace(step_bytes=0), 1.0))
            tracemalloc.start()
        return check(config, sizes, *more)

    monkeypatch.setattr(memory_need, "check", checking)
    try:
        run = simulate_config(config)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    ever_trained = run.column("trained").any(axis=0).sum()
    moments = 2 * 4 * run.learner.size * ever_trained * (config.learner.optimizer != "sgd")
    assert least[0] <= peak + moments
    if variant == 0 and not config.hubs_wanted:
        assert least[0] > (peak + moments) / 3, "and it is not far below"


@pytest.mark.new_processes
@pytest.mark.parametrize(
    "options",
    [
        ["run.algorithm=federated", "run.nodes=40", "model.hidden=[1024,1024]"],
        [
            "run.algorithm=gossip",
            "run.nodes=40",
            "model.hidden=[1024,1024]",
            "learner.optimizer=sgd",
        ],
    ],
)
def test_the_estimate_is_near_the_peak_that_the_kernel_has_seen(options, tmp_path):
    done = healmpi("run", *sets(*SMALL, *options), "-o", "a.h5", cwd=tmp_path)
    assert done.code == 0, done
    with h5py.File(tmp_path / "a.h5") as file:
        expected, peak = (file[f"ranks/{name}_memory_bytes"][0] for name in ("expected", "peak"))
    assert peak > 6e8 and 1 / memory_need.MARGIN < expected / peak < memory_need.MARGIN
