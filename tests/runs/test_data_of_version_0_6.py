"""Runs of version 0.6 whose columns now have another order: export, replay and resume."""

import json
from pathlib import Path

import pytest
import torch
from support.datasets.typed_tables import patients
from support.runs.simulate import until

from healmpi.finished_runs.model_export import export
from healmpi.finished_runs.replay_run import replay
from healmpi.runs import computation, stored_reading
from healmpi.settings import UsageError

pytestmark = pytest.mark.usefixtures("here")

OF_0_6 = 9

RUN = ["run.algorithm=federated", "run.nodes=4", "run.cycles=2", "results.save_models=true"]
RUN += ["data.file=t.jsonl", "data.label=label"]


def run_of_0_6(*options, row_without_dose=0, last=None):
    columns = patients()
    records = [
        {name: columns[name][row] for name in ("dose", "pulse", "label")} for row in range(60)
    ]
    del records[row_without_dose]["dose"]
    Path("t.jsonl").write_text("\n".join(map(json.dumps, records)))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(computation, "VERSION", OF_0_6)
        patch.setattr(stored_reading, "facts", lambda learner, extras: {})
        return until([*RUN, *options], Path("x.h5"), last)


def test_a_run_whose_features_have_changed_is_neither_exported_nor_replayed():
    results = run_of_0_6("clock.kind=realtime")
    refusal = r"first record lacks are the last columns\); healmpi 0\.6\.0"
    with pytest.raises(UsageError, match=refusal):
        export(results, Path("x.pt"), None, False)
    assert not Path("x.pt").exists()
    with pytest.raises(UsageError, match=refusal):
        replay(results)


def test_a_run_with_the_same_features_is_exported_and_replayed():
    results = run_of_0_6("clock.kind=realtime", row_without_dose=1)
    export(results, Path("x.pt"), None, False)
    assert list(torch.load("x.pt")["metadata"]["features"]) == ["dose", "pulse"]
    assert (report := replay(results)).good, report.text


@pytest.mark.parametrize(("row", "is_concerned"), [(0, True), (1, False)])
def test_a_resumed_run_is_told_if_its_features_have_changed(row, is_concerned, capfd):
    until(RUN, run_of_0_6(row_without_dose=row, last=1), None)
    said = " ".join(capfd.readouterr().err.split())
    assert ("computed differently: keys that the first record" in said) == is_concerned
