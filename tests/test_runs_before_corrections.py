"""Finished runs of version 0.1 are exported and replayed with the data that they were trained on."""

from pathlib import Path

import h5py
import numpy as np
import pytest
import torch
from simulate import until

from healmpi.launch import computation
from healmpi.launch.export_model import export
from healmpi.launch.replay import replay
from healmpi.learning import uncorrected
from healmpi.results.integrity import seal
from healmpi.settings import UsageError

pytestmark = pytest.mark.slow

RUN = ["run.algorithm=federated", "run.nodes=4", "run.cycles=2", "results.save_models=true"]
TOKENS = ["model.name=gpt", "task.name=next-token"]


def table(folder: Path, header: str, lines: list[str]) -> list[str]:
    (folder / "data.csv").write_text("\n".join([header, *lines]))
    return [f"data.file={folder / 'data.csv'}"]


def arrays(folder: Path, **named: np.ndarray) -> list[str]:
    np.savez(folder / "data.npz", **named)
    return [f"data.file={folder / 'data.npz'}"]


def names(folder: Path) -> list[str]:
    values = np.random.default_rng(0).normal(size=80)
    lines = [f"{'x' * (1 + at)},{one:.3f},{one > 0}" for at, one in enumerate(values)]
    return table(folder, "who,height,label", lines)


def totals(folder: Path) -> list[str]:
    values = np.random.default_rng(0).uniform(1, 2, 80).round(3)
    lines = [f"{one:.3f},{one > 1.5}" for one in (*values, values.sum())]
    return table(folder, "height,label", lines)


def windows(folder: Path) -> list[str]:
    series = np.random.default_rng(0).normal(size=300).cumsum().astype(np.float32)
    rows = np.lib.stride_tricks.sliding_window_view(series, 17)
    return arrays(folder, x=rows[:, :16], y=rows[:, 16] > rows[:, 15])


def shifted_labels(folder: Path) -> list[str]:
    x, y = np.random.default_rng(0).normal(size=(160, 4)), np.arange(160) % 3
    return arrays(folder, train_x=x[:100], train_y=y[:100], test_x=x[100:], test_y=y[100:] + 1)


def padded(folder: Path) -> list[str]:
    draw = np.random.default_rng(0)
    tokens = draw.integers(1, 20, (40, 12)) * (np.arange(12) <= draw.integers(3, 10, (40, 1)))
    return TOKENS + arrays(folder, input_ids=tokens, labels=tokens, attention_mask=tokens > 0)


def of_first_version(overrides: list[str], out: Path) -> Path:
    """Results as version 0.1 wrote them: with uncorrected data, and without a `computation`."""
    with uncorrected.reading(True):
        until([*RUN, *overrides], out, None)
    with h5py.File(out, "r+") as file:
        del file["provenance"].attrs["computation"]
        seal(file)
    return out


@pytest.mark.parametrize(
    ("data", "doubt"),
    [
        (names, "column 1 (who) with a different text"),
        (totals, "has the sums of the other lines"),
        (windows, "test samples overlap training samples"),
        (shifted_labels, "labels that no training sample has"),
        (padded, "the token 0 looks like padding"),
    ],
)
def test_an_exported_network_has_the_score_of_its_run_and_a_note(data, doubt, tmp_path, capfd):
    out = of_first_version(data(tmp_path), tmp_path / "x.h5")
    capfd.readouterr()
    export(out, tmp_path / "x.pt", 1, False)
    assert doubt in " ".join(capfd.readouterr().err.split())
    facts = torch.load(tmp_path / "x.pt")["metadata"]
    with h5py.File(out) as file:
        if data is padded:
            assert facts["perplexity"] == pytest.approx(scores_of(file)[-1, 1])
        else:
            assert facts["accuracy"] == pytest.approx(file["cycles/accuracy"][-1, 1])
        trained = np.sort(file["partition/sample_indices"][:])
    if data is windows:
        assert len(trained) == 256, "nine tenths of 284 windows"


def test_a_replay_reads_the_data_as_the_run_did(tmp_path):
    out = of_first_version([*windows(tmp_path), "clock.kind=realtime"], tmp_path / "x.h5")
    assert (report := replay(out)).good, report.text


def test_a_replay_names_the_correction_that_gives_other_models(tmp_path):
    out = until([*RUN, *padded(tmp_path), "clock.kind=realtime"], tmp_path / "x.h5", None)
    with h5py.File(out, "r+") as file:
        file["cycles/model_crc32"][-1] = 1
        seal(file)
    assert "WRONG" in replay(out).text
    with h5py.File(out, "r+") as file:
        file["provenance"].attrs["computation"] = computation.UNRECORDED
        seal(file)
    with pytest.raises(UsageError, match=r"computes it differently .*padding is not scored"):
        replay(out)
