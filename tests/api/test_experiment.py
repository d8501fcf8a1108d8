"""`healmpi.Experiment` and `Result`: options, bits, files, models, errors."""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

import h5py
import numpy as np
import pytest
import torch
from support.launch import sets
from torch import nn

import healmpi
from healmpi.algorithms.epidemic import Epidemic
from healmpi.cli import dispatch

SMALL = {
    "data.dataset": "synthetic",
    "data.samples": 200,
    "data.noise": 3.0,
    "run.nodes": 6,
    "run.cycles": 3,
}
OVERLAY = {"run.algorithm": "elevator", "run.nodes": 6, "run.cycles": 2}

X = torch.randn(200, 4, generator=torch.Generator().manual_seed(0))
Y = (X[:, 0] > 0).long()
OWN = {"train": (X[:150], Y[:150]), "test": (X[150:], Y[150:])}


def run(options, overrides=None, out=None, **how) -> healmpi.Result:
    return healmpi.Experiment(options, overrides).run(out, progress=False, **how)


def bits(path: str) -> tuple:
    with h5py.File(path) as file:
        return file["models/sha256"][:].tolist(), file["cycles/loss"][:].tobytes()


def test_a_run_has_the_bits_and_the_figures_of_the_command_line(here, capsys):
    given = sets(*(f"{name}={value}" for name, value in SMALL.items()))
    assert dispatch.main(["run", *given, "-o", "cli.h5"]) == 0
    printed = capsys.readouterr().out
    result = run(SMALL, out="api.h5")
    assert bits("api.h5") == bits("cli.h5")
    assert result.valid and result.reasons == [] and result.path == here / "api.h5"
    assert f"FOM accuracy_mean {result.figures['accuracy_mean']:.6g} 1" in printed
    assert list(result.curve.index) == [1, 2, 3]
    for name in ("accuracy_mean", "accuracy_min", "loss_mean", "hubs"):
        assert result.curve[name].iloc[-1] == result.figures[name]
    assert healmpi.Result.open("cli.h5").curve.equals(result.curve)
    assert repr(result).startswith("<Result of heal: 6 nodes, 3 cycles, accuracy 0.")
    assert capsys.readouterr().out == ""
    written = Path("cli.h5").read_bytes()
    assert run(SMALL, out="cli.h5", resume=True).valid and Path("cli.h5").read_bytes() == written


def test_options_can_be_flat_nested_or_in_a_file_and_have_types_of_numpy(here):
    Path("a.toml").write_text('[run]\nalgorithm = "elevator"\nnodes = 9\ncycles = 2\n')
    faults = {"crash_nodes": (np.int64(1), 2), "crash_cycle": np.array(2)}
    more = {"faults": faults, "run.nodes": np.int32(6), "faults.loss_fraction": np.float32(0.1)}
    plain = {"faults.crash_nodes": [1, 2], "faults.crash_cycle": 2, "faults.loss_fraction": 0.1}
    assert run(Path("a.toml"), more).options == run(OVERLAY | plain).options


def test_a_dictionary_that_changes_later_does_not_change_the_experiment():
    options = {"run": {"algorithm": "elevator", "cycles": 2}}
    experiment = healmpi.Experiment(options)
    options["run"]["cycles"] = 3
    assert experiment.run(progress=False).options["run.cycles"] == 2


def test_without_out_nothing_is_left_and_the_result_works_in_full(here, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(here))
    results = []
    for width in (3, 5):
        model = lambda: nn.Sequential(nn.Linear(4, width), nn.Linear(width, 2))  # noqa: B023, E731
        experiment = healmpi.Experiment({"run.nodes": 6, "run.cycles": 3}, model=model, **OWN)
        results.append(experiment.run(progress=False))
    first, last = results
    network = first.model(node=2)
    assert network[0].out_features == 3 and not network.training and first.path is None
    assert first.model() is not first.model()
    assert not [*here.glob("*healmpi*"), *here.glob("*.h5*")]
    first.save("first.h5")
    with h5py.File("first.h5") as file:
        stored, accuracy = file["models/parameters"][2], file["cycles/accuracy"][-1, 2]
    assert np.array_equal(nn.utils.parameters_to_vector(network.parameters()).detach(), stored)
    assert (network(X[150:]).argmax(1) == Y[150:]).float().mean() == accuracy
    last.save("last.h5")
    opened = healmpi.Result.open("last.h5", model=model, **OWN)
    assert torch.equal(opened.model()(X), last.model()(X))


def test_the_model_is_that_of_export_model_until_the_file_is_replaced(here):
    result = run(SMALL, out="a.h5")
    assert dispatch.main(["export-model", "a.h5", "-o", "a.pt"]) == 0
    exported = torch.load("a.pt")["state_dict"]
    torch.testing.assert_close(dict(result.model().state_dict()), exported, rtol=0, atol=0)
    run(SMALL, {"run.seed": 7}, "a.h5", force=True)
    with pytest.raises(healmpi.ResultsError, match="replaced by the results of another run"):
        result.model()


def with_targets(y, outputs, **options) -> healmpi.Result:
    options |= {"run.algorithm": "federated", "run.nodes": 4, "run.cycles": 3}
    data = {"train": (X[:150], y[:150]), "test": (X[150:], y[150:])}
    experiment = healmpi.Experiment(options, model=lambda: nn.Linear(4, outputs), **data)
    return experiment.run(progress=False)


def test_a_model_of_a_regression_has_the_reported_error_in_plain_torch():
    y = 100 + 30 * X[:, :1]
    result = with_targets(y, 1)
    error = (result.model()(X[150:]) - y[150:]).square().mean().sqrt().item()
    assert error == pytest.approx(result.figures["rmse_mean"], rel=1e-4)

    result = with_targets(y, 1, **{"task.scale_targets": True})
    with pytest.warns(UserWarning, match="outputs of this model are scaled"):
        network = result.model()
    (mean,), (std,) = (network.healmpi_facts[name] for name in ("target_mean", "target_std"))
    error = (network(X[150:]) * std + mean - y[150:]).square().mean().sqrt().item()
    assert error == pytest.approx(result.figures["rmse_mean"], rel=1e-4)


def test_a_model_says_if_its_outputs_are_not_the_numbers_of_the_labels():
    y = X[:, :3].argmax(1) + 1
    result = with_targets(y, 3)
    with pytest.warns(UserWarning, match="output 0 of this model stands for the label 1"):
        network = result.model()
    labels = torch.tensor([int(name) for name in network.healmpi_facts["classes"]])
    accuracy = (labels[network(X[150:]).argmax(1)] == y[150:]).double().mean().item()
    assert accuracy == pytest.approx(result.figures["accuracy_mean"])


def test_an_invalid_run_is_a_result_with_its_reasons():
    class Diverges(nn.Linear):
        def forward(self, x):
            return super().forward(x) * (1 if self.bias.eq(0).all() else torch.inf)

    def model():
        network = Diverges(20, 2)
        nn.init.zeros_(network.bias)
        return network

    result = healmpi.Experiment(SMALL, model=model).run(progress=False)
    assert not result.valid and "not finite" in result.reasons[0]
    assert f"INVALID: {result.reasons[0]}" in repr(result)


def test_the_curve_goes_on_when_all_nodes_have_crashed():
    result = run(SMALL, {"faults.crash_fraction": 1.0, "faults.crash_cycle": 2})
    assert list(result.curve["live"]) == [6, 0, 0]


def test_an_error_of_a_rule_is_the_cause_of_run_failed_and_is_not_printed(capsys):
    class Fails(Epidemic):
        def begin(self, tick, cycle):
            raise KeyError("on purpose")

    with pytest.raises(healmpi.RunFailed, match="KeyError: 'on purpose'") as caught:
        healmpi.Experiment(SMALL, {"run.algorithm": "epidemic"}, rule=Fails).run(progress=False)
    assert isinstance(caught.value.__cause__, KeyError)
    assert "Traceback" not in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "how", "message"),
    [
        ({"run.nodes": -1}, {}, "run.nodes = -1 is not allowed"),
        ({"run.nodes": None}, {}, "run.nodes = None is not allowed"),
        ({"nodes": 4}, {}, "unknown section"),
        ({"run.nodes": 4, "run": {"nodes": 5}}, {}, "it is set twice"),
        (["run.nodes=4"], {}, "expected a dictionary, or the path of a TOML file"),
        ("absent.toml", {}, "cannot be read"),
        (OVERLAY, {"resume": True}, "it needs `out`"),
        (OVERLAY, {"out": 3}, "expected a path"),
        (OVERLAY, {"out": "a.h5", "time_limit": 2}, "--time-limit is time_limit="),
        (OVERLAY, {"world": "tcp"}, "expected one of 'auto'"),
    ],
)
def test_bad_input_raises_usage_error(options, how, message, here, capsys):
    with pytest.raises(healmpi.UsageError, match=message):
        run(options, **how)
    assert capsys.readouterr() == ("", "") and not [*here.iterdir()]


def test_an_error_has_the_sentence_of_the_command_line_and_its_cause(here, capsys):
    run(OVERLAY, out="a.h5")
    with pytest.raises(healmpi.UsageError, match="--force is force=True") as caught:
        run(OVERLAY, out="a.h5")
    assert dispatch.main(["run", "--set", "run.algorithm=elevator", "-o", "a.h5"]) == 2
    assert capsys.readouterr().err == f"healmpi: {caught.value}\n"
    with pytest.raises(healmpi.UsageError) as caught:
        healmpi.Experiment(SMALL, model=lambda: 1 / 0).run()
    assert isinstance(caught.value.__cause__, ZeroDivisionError)


def test_a_stopped_run_can_be_resumed(here):
    Path("a.h5.stop").touch()
    with pytest.raises(healmpi.Stopped, match="after cycle 1"):
        run(SMALL, out="a.h5")
    Path("a.h5.stop").unlink()
    assert run(SMALL, out="a.h5", resume=True).curve.equals(run(SMALL).curve)


def test_progress_is_only_a_bar_on_stderr(capsys):
    healmpi.Experiment(OVERLAY).run()
    shown = capsys.readouterr()
    assert shown.out == "" and all(line.startswith("elevator: ") for line in shown.err.splitlines())
    assert "2/2" in shown.err


def test_a_plot_tells_runs_apart_and_marks_crashes():
    import matplotlib.pyplot as plt

    crash = {"faults.crash_nodes": [1], "faults.crash_cycle": 2}
    results = [run(SMALL | crash, {"learner.learning_rate": rate}) for rate in (0.1, 0.01)]
    results.append(run(SMALL, {"run.algorithm": "gossip"}))
    figure = results[0].plot(*results[1:])
    labels = ["gossip", "heal learning_rate=0.01", "heal learning_rate=0.1", "fault"]
    assert [one.get_text() for one in figure.legends[0].get_texts()] == labels
    quiet, crashed = figure.axes
    assert list(quiet.lines[0].get_ydata()) == list(results[2].curve["averaged_accuracy_mean"])
    assert 1 < crashed.lines[-1].get_xdata()[0] < 2
    assert healmpi.plot({"mine": results[2]}, y="live").axes[0].lines[0].get_label() == "mine"
    with pytest.raises(healmpi.UsageError, match="expected a column that gossip has"):
        results[2].plot(x="seconds")
    plt.close("all")


def test_a_missing_package_is_named_with_a_way_to_install_it(monkeypatch):
    result = run(OVERLAY)
    for package, use in (("pandas", lambda: result.curve), ("matplotlib", result.plot)):
        monkeypatch.setitem(sys.modules, package, None)
        with pytest.raises(ModuleNotFoundError, match=f"needs {package}; .*install"):
            use()
