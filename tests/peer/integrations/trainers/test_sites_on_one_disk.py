"""Two sites run one script with default options, the same data and the same folders."""

import csv
import itertools
import json
from pathlib import Path

import pytest
import torch
from support import launch
from support.peer.integrations.twin_sites import SAMPLES
from support.peer.peers import free_address
from torch.utils.data import DataLoader

from healmpi import UsageError
from healmpi.peer.training import division

pytestmark = pytest.mark.filterwarnings("ignore:::lightning", "ignore:::torch")


def run_sites(library, folder, order):
    program = launch.SUPPORT / "peer/integrations/twin_sites.py"
    founder = free_address()
    places = {"a": {"listen": founder}, "b": {"listen": free_address(), "join": founder}}
    processes = [
        launch.start_forked(
            [launch.python(), program, library, order, name, json.dumps(place)],
            folder,
            FORK_SERVER_IMPORTS=launch.HUGGING_FACE,
        )
        for name, place in places.items()
    ]
    ends = [launch.finish(process, 280) for process in processes]
    assert [done.code for done in ends] == [0, 0], "\n".join(done.err for done in ends)
    assert all("have divided them" in done.err for done in ends)
    return [json.loads((folder / f"{name}.json").read_text()) for name in places]


@pytest.mark.timeout(600)
@pytest.mark.usefixtures("team")
@pytest.mark.parametrize("order", ["sequential", "stream"])
def test_sites_have_their_own_batches_and_files_and_one_pushes(library, tmp_path, order):
    sites = run_sites(library, tmp_path, order)

    trained = [*itertools.chain(*sites[0]["samples"], *sites[1]["samples"])]
    assert len(trained) == len({*trained})
    assert [site["samples"][:2] for site in sites] == [
        [[0, 1, 2, 3], [8, 9, 10, 11]],
        [[4, 5, 6, 7], [12, 13, 14, 15]],
    ]
    assert [site["is_writer"] for site in sites] == [True, False]

    saved = [tmp_path / site["checkpoint"] for site in sites]
    assert all(path.exists() and "20" in path.name for path in saved)
    assert sorted(path.parent == tmp_path / "out" for path in saved) == [False, True]

    logs = [site["log"] for site in sites]
    if library == "lightning":
        assert logs[0] != logs[1]
        texts = [Path(tmp_path, log, "metrics.csv").read_text() for log in logs]
        logs = [[*csv.DictReader(text.splitlines())] for text in texts]
    else:
        assert [site["pushes"] for site in sites] == [["model"], []]
        assert (tmp_path / "out/model.safetensors").exists()
    for rows in logs:
        assert any(row.get("team_loss") and float(row["team_peers"]) == 2 for row in rows)


def test_by_default_a_callback_counts_the_global_step(run_of, callback_of):
    assert len(run_of(callback_of(progress=18, global_step=6)).train().steps) == 20 - 6


@pytest.mark.parametrize("library", ["lightning"], indirect=True)
def test_a_site_that_counts_its_own_epochs_refuses_the_batches_of_another(
    team, run_of, callback_of, monkeypatch
):
    monkeypatch.setattr(division, "ANSWER_TIMEOUT_S", 280)
    loader = DataLoader(SAMPLES, 4, sampler=range(400))
    founder = team.add(1, model=torch.nn.ParameterDict({"weight": torch.zeros(1)}))
    next(founder.batches(loader, 100))
    callback = callback_of(count="progress", join=team.addresses[1], linger=0)
    run = run_of(callback, max_steps=-1, max_epochs=2)
    run.loader = loader
    with pytest.raises(UsageError, match=r"another peer has the same batches.*Shuffle"):
        run.train()
    assert not run.steps
