"""Two sites run one script with default options, the same data and the same folders."""

import contextlib
import csv
import itertools
import json
from pathlib import Path

import pytest
import torch
from support import launch
from support.peer.integrations.twin_sites import SAMPLES, Stream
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


@pytest.mark.parametrize("accumulation", [1, 2])
@pytest.mark.parametrize("order", ["sequential", "stream"])
def test_a_restart_goes_on_in_its_part_of_the_data(
    library, team, run_of, callback_of, tmp_path, monkeypatch, order, accumulation
):
    """The founder has the same batches, and makes no step. The site dies after 12 of its 20."""
    monkeypatch.setattr(division, "ANSWER_TIMEOUT_S", 280)
    data = Stream() if order == "stream" else SAMPLES
    founder = team.add(1, model=torch.nn.ParameterDict({"weight": torch.zeros(1)}))
    settings = {"accumulate_grad_batches": accumulation}
    if library == "transformers":
        settings = {"gradient_accumulation_steps": accumulation}
        settings["train_sampling_strategy"] = "sequential"
    trained = []
    for last in 12 * accumulation + 1, None:
        place = {"listen": free_address(), "join": team.addresses[1]}
        callback = callback_of(**place, checkpoint=tmp_path / "state", linger=0)
        run = run_of(callback, **settings)
        if library == "transformers":
            run.trainer.train_dataset = data
            loader = run.trainer.get_train_dataloader()
        else:
            loader = run.loader = DataLoader(data, 4)
        if last:
            helper = team.add(2, [1], torch.nn.ParameterDict({"weight": torch.zeros(1)}))
            launch.wait_until(lambda: founder.world_size == 2, 280, "the founder has company")
            with monkeypatch.context() as patch:
                patch.setattr(division, "ANSWER_TIMEOUT_S", 0)
                next(founder.batches(loader, 100))
            helper.__exit__(Exception)
            launch.wait_until(lambda: founder.world_size == 1, 280, "it is alone again")
        run.before_step = lambda number, last=last: 1 / (number != last)
        with contextlib.suppress(ZeroDivisionError):
            run.train()
        callback.peer.__exit__(ZeroDivisionError)
        launch.wait_until(lambda: founder.world_size == 1, 280, "the site has gone")
        trained += [samples[0] // 4 for samples in run.each("samples")]
    own = [index for index in range(100) if index // accumulation % 2]
    assert trained == own[: 20 * accumulation]
