"""cnn and resnet20, against plain torch and the figures of He et al. 2016, section 4.2."""

from __future__ import annotations

import pickle

import h5py
import numpy as np
import pytest
import torch
from support.datasets.image_files import loaded, stripes
from support.launch import run_many, sets
from support.runs.simulate import bits, check_valid, simulate
from torch.nn import functional

from healmpi.cli.dispatch import main
from healmpi.config.catalogue import MODELS
from healmpi.settings import UsageError

NETWORKS = {
    "cnn": ["model.name=cnn"],
    "batch": ["model.name=resnet20"],
    "group": ["model.name=resnet20", "model.norm=group"],
}


def built(name: str, shape=(3, 32, 32), classes=10, **options) -> torch.nn.Module:
    torch.manual_seed(0)
    return MODELS[name](MODELS[name].Settings(**options)).build(shape, classes)


def plain_resnet(parameters, x, norm):
    """6n + 2 layers with n = 3, and shortcuts of option A."""
    taken = iter(parameters)

    def layer(x, stride=1):
        x = functional.conv2d(x, next(taken), stride=stride, padding=1)
        if norm == "group":
            return functional.group_norm(x, 2, next(taken), next(taken))
        return functional.batch_norm(x, None, None, next(taken), next(taken), training=True)

    x = layer(x).relu()
    for stride in (1, 1, 1, 2, 1, 1, 2, 1, 1):
        out = layer(layer(x, stride).relu())
        first = (out.shape[1] - x.shape[1]) // 2
        out[:, first : first + x.shape[1]] += functional.avg_pool2d(x, 1, stride)
        x = out.relu()
    assert x.shape[1:] == (64, 8, 8)
    return functional.linear(functional.avg_pool2d(x, 8).flatten(1), *taken)


@pytest.mark.parametrize("norm", ["batch", "group"])
def test_resnet20_is_the_published_network(norm):
    network, x = built("resnet20", norm=norm), torch.randn(3, 3, 32, 32)
    parameters = list(network.parameters())
    assert sum(one.numel() for one in parameters) == 269_722  # "0.27M" in table 6
    assert sum(one.ndim > 1 for one in parameters) == 20
    assert bool(list(network.buffers())) == (norm == "batch")
    assert parameters[-5].std().item() == pytest.approx((2 / (64 * 9)) ** 0.5, rel=0.03)
    torch.testing.assert_close(network(x), plain_resnet(parameters, x, norm))


def test_cnn_is_three_convolutions_and_two_linear_layers_for_cifar():
    network, x = built("cnn"), torch.randn(3, 3, 32, 32)
    taken, out = network.parameters(), x
    for _ in range(3):
        out = functional.conv2d(out, next(taken), next(taken), padding=1)
        out = functional.max_pool2d(out.relu(), 2)
    out = functional.linear(out.flatten(1), next(taken), next(taken)).relu()
    torch.testing.assert_close(network(x), functional.linear(out, *taken))
    assert sum(one.numel() for one in network.parameters()) == 122_570


@pytest.mark.parametrize("name", ["cnn", "resnet20"])
@pytest.mark.parametrize("shape", [(1, 28, 28), (4, 5, 5), (3, 1, 37), (2, 65, 33)])
def test_images_may_have_any_size_and_channels(name, shape):
    assert built(name, shape)(torch.randn(1, *shape)).shape == (1, 10)


def test_other_samples_are_refused():
    for name in ("cnn", "resnet20"):
        with pytest.raises(UsageError, match=rf"{name} needs images.* shape \(57,\)"):
            built(name, (57,))
    with pytest.raises(UsageError, match=r"model\.norm = 'batch' .* expected 'group'"):
        built("resnet20", (3, 4, 4))


@pytest.fixture
def small(tmp_path) -> list[str]:
    x, y = stripes(160, 8)
    np.savez(tmp_path / "set.npz", x=x, y=y)
    data = [f"data.file={tmp_path / 'set.npz'}", "data.test_fraction=0.25"]
    return [*data, "run.nodes=3", "run.algorithm=fedavg", "learner.batch_size=20"]


@pytest.mark.parametrize("network", NETWORKS.values(), ids=NETWORKS)
def test_vmap_trains_like_the_serial_learner(small, network):
    run = *small, *network, "run.cycles=1", "learner.optimizer=sgd", "learner.learning_rate=0.001"
    serial, together = (simulate(*run, f"learner.kind={kind}") for kind in ("serial", "vmap"))
    check_valid(together)
    np.testing.assert_allclose(together.column("loss"), serial.column("loss"), rtol=1e-3)


@pytest.mark.parametrize("network", NETWORKS.values(), ids=NETWORKS)
def test_the_exported_network_has_the_loss_of_the_run(small, network, tmp_path):
    run, file = str(tmp_path / "run.h5"), str(tmp_path / "net.pt")
    options = sets(*small, *network, "run.cycles=1", "results.save_models=true")
    assert main(["run", "-o", run, *options]) == main(["export-model", run, "-o", file]) == 0
    saved, data = torch.load(file), loaded(*small)
    name, *norm = (one.split("=")[1] for one in network)
    net = built(name, (3, 8, 8), 2, **({"norm": norm[0]} if norm else {})).eval()
    net.load_state_dict(saved["state_dict"])
    mean, std = (torch.tensor(saved["metadata"][one]) for one in ("mean", "std"))
    scores = net((torch.from_numpy(data.test_x) - mean) / std)
    loss = functional.cross_entropy(scores, torch.from_numpy(data.test_y)).item()
    with h5py.File(run) as results:
        assert loss == pytest.approx(results["cycles/loss"][-1, 0], rel=1e-4)


def test_cnn_learns_the_direction_of_stripes(small):
    assert simulate(*small, "model.name=cnn", "run.cycles=12").accuracy()[-1] > 0.9


@pytest.mark.mpi
def test_two_ranks_give_the_bits_of_one(small, tmp_path):
    runs = [[*small, *one, "run.cycles=1", "data.augment=crop+flip"] for one in NETWORKS.values()]
    run_many("openmpi", 2, runs, tmp_path, tmp_path, "bits")
    for number, run in enumerate(runs):
        found = pickle.loads((tmp_path / f"{number}.pickle").read_bytes())
        np.testing.assert_equal(found, bits(run))
