"""Runs of version 0.1 whose data are now read differently: export, replay and resume."""

import contextlib
import shutil
from dataclasses import replace
from pathlib import Path

import h5py
import numpy as np
import pytest
import torch
from support.runs.simulate import until

from healmpi.clocks.realtime import journal
from healmpi.datasets.splits import labels
from healmpi.datasets.tables import cells, leaks
from healmpi.engine.checkpoints import checkpoint
from healmpi.engine.guard import RunFailed
from healmpi.engine.stop_conditions import Limits
from healmpi.finished_runs.model_export import export
from healmpi.finished_runs.replay_run import replay
from healmpi.job.ranks import Ranks, Refused
from healmpi.results import info
from healmpi.results.folder import PartsFolder
from healmpi.results.integrity import seal
from healmpi.results.schema import UNRECORDED
from healmpi.runs import stored_reading
from healmpi.settings import UsageError
from healmpi.suites import run_suite, suite_file

RUN = ["run.algorithm=federated", "run.nodes=4", "run.cycles=2", "results.save_models=true"]
TOKENS = ["model.name=gpt", "task.name=next-token"]


def table(folder: Path, header: str, lines: list[str]) -> list[str]:
    (folder / "data.csv").write_text("\n".join([header, *lines]))
    return [f"data.file={folder / 'data.csv'}"]


def arrays(folder: Path, **named: np.ndarray) -> list[str]:
    np.savez(folder / "data.npz", **named)
    return [f"data.file={folder / 'data.npz'}"]


def counter(folder: Path) -> list[str]:
    values = np.random.default_rng(0).normal(size=80)
    lines = [f"{1001 + at},{one:.3f},{one > 0}" for at, one in enumerate(values)]
    return table(folder, "serial,height,label", lines)


def oversampled(folder: Path) -> list[str]:
    x = np.random.default_rng(0).normal(size=(40, 4)).repeat(3, axis=0)
    return arrays(folder, x=x, y=x[:, 0] > 0)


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


def plain(folder: Path) -> list[str]:
    values = np.random.default_rng(0).normal(size=80)
    return table(folder, "height,label", [f"{one:.3f},{one > 0}" for one in values])


@contextlib.contextmanager
def as_first_version():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(cells, "_has_sums", lambda *cell: False)
        patch.setattr(leaks, "numbers_samples", lambda column: False)
        patch.setattr(leaks, "ask_about_ids", lambda *column: None)
        patch.setattr(labels, "compare", lambda data: ())
        patch.setattr(stored_reading, "facts", lambda learner, extras: {})
        yield


def of_first_version(overrides: list[str], out: Path) -> Path:
    """Results as version 0.1 wrote them: without some checks of data, and without `computation`."""
    with as_first_version():
        until([*RUN, *overrides], out, None)
    with h5py.File(out, "r+") as file:
        del file["provenance"].attrs["computation"]
        seal(file)
    return out


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (counter, "the features were 2 but are now 1"),
        (oversampled, "copies of a sample lie on one side of the split"),
        (totals, "the samples were 81 but are now 80"),
        (windows, "test samples do not overlap training samples"),
        (shifted_labels, "labels that no training sample has"),
        (padded, "masks, token types and positions are read"),
    ],
)
def test_an_export_names_the_correction_and_the_release_that_can_do_it(data, why, tmp_path):
    out = of_first_version(data(tmp_path), tmp_path / "x.h5")
    with pytest.raises(UsageError, match=rf"{why}.* healmpi 0\.6\.0 reads the data as the run did"):
        export(out, tmp_path / "x.pt", 1, False)
    assert not (tmp_path / "x.pt").exists()


def test_a_run_that_no_correction_concerns_is_exported_with_its_score(tmp_path):
    out = of_first_version(plain(tmp_path), tmp_path / "x.h5")
    export(out, tmp_path / "x.pt", 1, False)
    facts = torch.load(tmp_path / "x.pt")["metadata"]
    with h5py.File(out) as file:
        assert facts["accuracy"] == pytest.approx(file["cycles/accuracy"][-1, 1])


@pytest.mark.parametrize("has_end_tokens", [True, False])
def test_a_classifier_is_refused_if_it_took_end_tokens_for_padding(has_end_tokens, tmp_path):
    transformers = pytest.importorskip("transformers")
    sizes = {"n_embd": 8, "n_layer": 1, "n_head": 1, "bos_token_id": 19, "eos_token_id": 19}
    network = transformers.GPT2LMHeadModel(transformers.GPT2Config(vocab_size=20, **sizes))
    network.save_pretrained(tmp_path / "base")
    tokens = np.random.default_rng(0).integers(0, 19, (40, 6))
    if has_end_tokens:
        tokens[:, -1] = 19
    data = arrays(tmp_path, input_ids=tokens, labels=tokens[:, 0] % 2)
    model = "model.name=huggingface", f"model.pretrained={tmp_path / 'base'}"
    out = of_first_version([*data, *model], tmp_path / "x.h5")
    refused = pytest.raises(UsageError, match="the end token is no padding")
    with refused if has_end_tokens else contextlib.nullcontext():
        export(out, tmp_path / "new", None, False)
    assert (tmp_path / "new").exists() != has_end_tokens


def test_a_replay_names_the_correction_that_gives_other_models(tmp_path):
    options = [*RUN, *plain(tmp_path), "run.algorithm=gossip", "rule.codec=int4"]
    out = until([*options, "clock.kind=realtime"], tmp_path / "x.h5", None)
    with h5py.File(out, "r+") as file:
        file["cycles/model_crc32"][-1] = 1
        seal(file)
    assert "WRONG" in replay(out).text
    with h5py.File(out, "r+") as file:
        file["provenance"].attrs["computation"] = UNRECORDED
        seal(file)
    with pytest.raises(
        UsageError, match=r"computes it differently .*rounded to few bits at random"
    ):
        replay(out)


def test_a_suite_repeats_the_results_of_the_first_version_that_a_correction_concerns(tmp_path):
    base = '[base]\nrun = { nodes = 4, cycles = 1 }\ndata.dataset = "synthetic"'
    (tmp_path / "s.toml").write_text(f'{base}\n[axes]\nalgorithm = ["federated", "heal-fast"]')
    suite = suite_file.load(str(tmp_path / "s.toml"), [])
    run_suite.run(suite, Ranks(), tmp_path, False, Limits())
    for path in tmp_path.glob("*.h5"):
        with h5py.File(path, "r+") as file:
            del file["provenance"].attrs["computation"]
            seal(file)
    assert run_suite.states(suite, tmp_path) == ["done", "open"]
    run_suite.run(suite, Ranks(), tmp_path, False, Limits())
    assert [path.name for path in tmp_path.glob("outdated-*/*")] == ["heal-fast.h5"]
    assert run_suite.states(suite, tmp_path) == ["done", "done"]


def stopped_by_first_version(overrides: list[str], out: Path) -> Path:
    with as_first_version():
        until(overrides, out, 1)
    checkpoint.commit(PartsFolder(out), replace(checkpoint.find(PartsFolder(out)), healmpi="0.1.0"))
    return out


def test_a_stopped_run_that_loses_a_column_is_refused(tmp_path):
    overrides = [*RUN, *counter(tmp_path)]
    out = stopped_by_first_version(overrides, tmp_path / "x.h5")
    with pytest.raises(Refused, match="the features were 2 but are now 1"):
        until(overrides, out, None)


def test_a_damaged_journal_is_named_and_the_run_continues_without_it(tmp_path):
    real = "clock.kind=realtime", "clock.period_s=0.1", "run.cycles=12"
    overrides = [*RUN, *windows(tmp_path), *real]
    out = stopped_by_first_version(overrides, tmp_path / "x.h5")
    folder = PartsFolder(out)
    with folder.journal(0).open("r+b") as file:
        file.write(np.array([journal.HEAD, 99], np.int64).tobytes())
    with pytest.raises(RunFailed, match="rank-00000 is damaged; remove it to continue"):
        until(overrides, out, None)
    shutil.rmtree(folder.journals)
    assert info.identity(until(overrides, out, None))[0], "the run is complete"
    with h5py.File(out) as file:
        assert "healmpi 0.1.0" in file["provenance"].attrs["earlier_jobs"], "it did not start again"
    assert "INCOMPLETE" in replay(out).text
