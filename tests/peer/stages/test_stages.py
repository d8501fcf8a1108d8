"""Several trainings of one script: their count, their stored ends, and peers that are behind."""

import json
import random
import runpy
import shutil
import signal
import subprocess
import sys
import threading
import tracemalloc
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
import torch
from support.launch import SUPPORT, wait_until
from support.peer.peers import DEADLINE_S, Tally, Team

import healmpi
from healmpi.peer.launch.command_file import Command
from healmpi.peer.launch.settings import VARIABLE, Launch
from healmpi.peer.protocol.description import StageId
from healmpi.peer.protocol.membership import other_stages
from healmpi.peer.stages.call_sites import checked_number
from healmpi.peer.stages.numbering import forget
from healmpi.settings import UsageError
from healmpi.transport.tcp.key import write_key


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path) as team:
        yield team


@pytest.fixture
def peer_of(team, tmp_path):
    """Makes the next Peer of a machine. The machines after the first call that one."""
    first = team.addresses[0]  # threads that ask for it at once would each draw one

    def make(model, machine=0, **arguments):
        usual = {
            "listen": team.addresses[machine],
            "join": [first] if machine else [],
            "key": team.key,
            "checkpoint": tmp_path / f"machine-{machine}",
            "timeout": DEADLINE_S,
            "linger": DEADLINE_S,
        }
        return healmpi.Peer(model, **usual | arguments)

    return make


@pytest.fixture
def start_command(team, tmp_path, monkeypatch):
    """Lets this process look as if the launcher had just started it."""
    place = {"listen": team.addresses[0], "advertise": None, "join": [], "key": str(team.key)}
    folders = {"checkpoint": str(tmp_path / "{peer}")}
    report = tmp_path / "report"
    launch = Launch("host", place, folders, None, True, str(tmp_path / "host.members"), str(report))
    launch = launch._replace(command=Command("team", {}, {}))
    monkeypatch.setattr(Launch, "show_messages", lambda _: None)

    def start(**changes):
        report.with_suffix(".stage").unlink(missing_ok=True)
        monkeypatch.setenv(VARIABLE, launch._replace(**changes).as_json())

    return start


def count(peer, model, steps):
    """Raise all values by 1 in each step. Returns the steps."""
    made = []
    with peer:
        for step in steps:
            model.counts.data += 1
            made.append(step)
            peer.step()
    return made


def train(make_peer, start, end, size=300, **arguments):
    """Returns the steps and the last value."""
    model = Tally(size, start)
    peer = make_peer(model, **arguments)
    return count(peer, model, peer.steps(end)), model.counts[-1].item()


def train_uncounted(make_peer, start, steps):
    model = Tally(start=start)
    peer = make_peer(model)
    count(peer, model, range(steps))
    return peer.global_step, model.counts[-1].item()


# One machine.


def test_each_fold_begins_from_its_weights_and_a_restart_gets_each_result(peer_of):
    assert train(peer_of, 100.0, 3) == ([0, 1, 2], 103)
    assert train(peer_of, 200.0, 2, size=7) == ([0, 1], 202)
    forget()
    assert train(peer_of, 0.0, 5) == ([], 103)  # a later stage has made it final
    assert train(peer_of, 0.0, 4, size=7) == ([2, 3], 204)


def test_each_trial_counts_its_own_stages(peer_of, tmp_path):
    for trial, start in (0, 10.0), (1, 20.0), (1, 30.0):
        assert train(peer_of, start, 1, trial=trial) == ([0], start + 1)
    ends = {str(path.parent.relative_to(tmp_path)) for path in tmp_path.rglob("end.json")}
    assert ends == {"machine-0", "machine-0/trial-1", "machine-0/trial-1/stage-1"}


def test_a_loop_that_does_not_count_is_undone_and_only_further_steps_stay(start_command):
    for steps, expected in (4, (4, 14)), (4, (4, 14)), (3, (4, 14)), (8, (7, 17)):
        start_command()  # the step that outruns the stage is undone too
        assert train_uncounted(healmpi.Peer, 10.0, steps) == expected


def test_a_loop_that_loads_its_best_weights_before_it_closes_has_them_as_its_result(start_command):
    for _ in range(2):
        start_command()
        model, best = Tally(), Tally()
        with healmpi.Peer(model) as peer:
            for step in peer.steps(9):
                model.counts.data += 1
                peer.step()
                if step == 3:
                    best.load_state_dict(model.state_dict())
            model.load_state_dict(best.state_dict())
        assert model.counts[0] == 4


def test_a_launched_script_is_told_that_its_last_peer_is_still_open(start_command):
    start_command()
    with healmpi.Peer(Tally()), pytest.raises(UsageError, match="last one is still open"):
        healmpi.Peer(Tally())


@pytest.mark.parametrize("counts", [False, True])
def test_an_ended_stage_leaves_a_scheduler_at_its_end(start_command, counts):
    for _ in range(2):
        start_command()
        model = Tally()
        optimizer = torch.optim.SGD(model.parameters())
        scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.1, total_steps=6)
        with healmpi.Peer(model, optimizer=optimizer, scheduler=scheduler) as peer:
            for _ in peer.steps(6) if counts else range(6):
                model.counts.sum().backward()
                optimizer.step()
                scheduler.step()
                peer.step()
        assert scheduler.last_epoch == 6


def test_a_loop_that_has_stopped_early_stays_ended_unless_it_plans_more(start_command):
    start_command()
    model = Tally()
    peer = healmpi.Peer(model)
    count(peer, model, (step for step, _ in zip(peer.steps(9), range(2), strict=False)))
    start_command()
    assert train(healmpi.Peer, 0.0, 9) == ([], 2)
    start_command()
    assert train(healmpi.Peer, 0.0, 10) == ([*range(2, 10)], 10)


def test_a_loop_that_a_signal_has_cut_short_goes_on(start_command):
    stops = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stops.set())
    start_command()
    model = Tally()
    with healmpi.Peer(model) as peer:
        next(peer.steps(3))
        model.counts.data += 1
        peer.step()
        signal.raise_signal(signal.SIGTERM)
        wait_until(stops.is_set, DEADLINE_S, "the handler has run")
    start_command()
    assert train(healmpi.Peer, 0.0, 3) == ([1, 2], 3)


@pytest.mark.parametrize(("is_new", "expected"), [(False, 3), (True, 53)])
def test_after_an_exception_only_another_model_is_the_next_stage(start_command, is_new, expected):
    start_command()
    model = Tally()
    with pytest.raises(ZeroDivisionError):
        count(healmpi.Peer(model), model, (1 / left for left in (1, 0)))
    model = Tally(start=50.0) if is_new else model
    peer = healmpi.Peer(model)
    count(peer, model, peer.steps(3))
    assert model.counts[0] == expected


def test_a_scripts_own_folder_of_another_team_is_refused_unless_it_resumes(
    start_command, tmp_path, peer_of
):
    write_key(tmp_path / "other.key")
    train(peer_of, 0.0, 2, key=tmp_path / "other.key")
    start_command()
    with pytest.raises(UsageError, match=r"another key.*--resume"):
        train(healmpi.Peer, 0.0, 2, checkpoint=tmp_path / "machine-0")
    start_command(resumes=True)
    assert train(healmpi.Peer, 0.0, 3, checkpoint=tmp_path / "machine-0") == ([2], 3)


@pytest.mark.parametrize("is_first", [False, True])
def test_a_launched_restart_that_is_refused_ends_unless_its_machine_has_made_the_key(
    team, start_command, tmp_path, is_first
):
    own, other = team.addresses[0], team.addresses[1]
    start_command()
    model = Tally()
    with pytest.raises(LookupError), healmpi.Peer(model) as peer:
        model.counts.data += 1
        peer.step()
        raise LookupError
    write_key(tmp_path / "other.key")
    command = [sys.executable, "-m", "healmpi", "hub", "--listen", other]
    hub = subprocess.Popen([*command, "--key", tmp_path / "other.key"], stderr=subprocess.PIPE)
    team.enter_context(hub)
    team.callback(hub.kill)
    assert any(b"waits for its first peer" in line for line in hub.stderr)
    (tmp_path / "host.members").write_text(f"{own}\n{other}\n")
    join = [own if is_first else other]
    place = {"listen": own, "advertise": None, "join": join, "key": str(team.key)}
    start_command(place=place, is_first=is_first)
    if is_first:
        assert train(healmpi.Peer, 0.0, 3) == ([1, 2], 3)
    else:
        with pytest.raises(UsageError, match="refuses this peer"):
            healmpi.Peer(Tally())


def test_a_mended_stage_with_another_model_begins_anew_as_the_refusal_says(start_command, tmp_path):
    start_command()
    for start in 10.0, 20.0:
        train(healmpi.Peer, start, 2)
    start_command(resumes=True)
    train(healmpi.Peer, 0.0, 2)
    with pytest.raises(UsageError, match=r"host/stage-1.*only stage 1 anew, move that folder"):
        healmpi.Peer(Tally(7))
    (tmp_path / "host/stage-1").rename(tmp_path / "host/old")
    start_command(resumes=True)
    assert train(healmpi.Peer, 0.0, 2) == ([], 12)
    assert train(healmpi.Peer, 30.0, 2, size=7) == ([0, 1], 32)


SKIPPING_SCRIPT = """
results = []
if "first" not in done:
    results.append(train(10.0))
for fold in range(2):
    if fold not in done:
        results.append(train(20.0 + 10 * fold))
"""


def test_a_script_that_leaves_out_trainings_never_gets_their_results(start_command, tmp_path):
    def run(*done):
        start_command()
        given = {"done": done, "train": lambda start: train(healmpi.Peer, start, 1)[1]}
        return runpy.run_path(str(tmp_path / "script.py"), given, "__main__")["results"]

    (tmp_path / "script.py").write_text(SKIPPING_SCRIPT)
    assert run() == [11, 21, 31]
    assert run("first") == [21, 31]
    with pytest.raises(UsageError, match=r"was stage 2 before.* in place of stage 1"):
        run("first", 0)
    assert run() == [11, 21, 31]


def test_huge_texts_and_numbers_tell_stages_apart_and_are_not_copied(tmp_path):
    script = compile("number = check()", "script.py", "exec")

    def number_of(stage, corpus):
        def check():
            return checked_number(StageId(0, stage), tmp_path / "host.stages")

        variables = {"__name__": "__main__", "check": check, "corpus": corpus, "big": 10**5000}
        exec(script, variables)
        return variables["number"]

    corpora = "a" * 10**7, "b" * 10**7
    tracemalloc.start()
    try:
        assert [number_of(0, corpora[0]), number_of(1, corpora[1])] == [0, 1]
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 5 * 10**6
    with pytest.raises(UsageError, match=r"was stage 1 before.* in place of stage 0"):
        number_of(0, corpora[1])


@pytest.mark.parametrize("text", ["", "[]", '{"format": "healmpi stage 2"}'])
def test_a_damaged_record_of_an_end_is_refused_and_left_alone(peer_of, tmp_path, text):
    train(peer_of, 0.0, 1)
    (tmp_path / "machine-0/end.json").write_text(text)
    forget()
    with pytest.raises(UsageError, match=r"end\.json cannot be read"):
        peer_of(Tally())
    assert (tmp_path / "machine-0/end.json").read_text() == text


def test_an_earlier_checkpoint_is_not_taken_for_the_result(start_command, tmp_path):
    for end in 2, 5:
        start_command()
        train(healmpi.Peer, 0.0, end)
    max(tmp_path.glob("host/*.npz")).write_bytes(b"damaged")
    start_command()
    assert train(healmpi.Peer, 0.0, 5) == ([2, 3, 4], 5)


def test_the_stored_stages_of_format_1_give_their_models_and_random_numbers(
    start_command, tmp_path
):
    """The script has seeded all generators with 0, and trained 3 steps from 10 and 2 from 20."""
    shutil.copytree(SUPPORT / "team_checkpoints/stages-1", tmp_path / "host")
    start_command(resumes=True)
    assert train(healmpi.Peer, 0.0, 3) == ([], 13)
    assert train(healmpi.Peer, 0.0, 2) == ([], 22)
    assert random.random() == random.Random(0).random()
    assert np.random.rand() == np.random.RandomState(0).rand()
    assert torch.rand(()) == torch.rand((), generator=torch.Generator().manual_seed(0))


# Machines that are behind.


def test_a_newcomer_fetches_each_result_and_then_has_it_without_a_team(peer_of):
    sizes = 1_500_000, 5  # the first needs more pieces than may be under way
    for size in sizes:
        train(peer_of, float(size), 2, size)
    with peer_of(Tally(), linger=0):
        for size in sizes:
            assert train(peer_of, 0.0, 9, size, machine=1) == ([], size + 2)
    forget()
    for size in sizes:
        assert train(peer_of, 0.0, 9, size, machine=1) == ([], size + 2)


def test_a_peer_that_still_trains_a_stage_which_the_team_has_left_takes_its_result(peer_of, team):
    train(peer_of, 100.0, 2)
    model = Tally()
    both = [team.addresses[0], team.addresses[1]]
    behind = peer_of(model, machine=1, join=both)  # nobody answers, so it founds a team
    with peer_of(Tally(), linger=0):
        count(behind, model, behind.steps(10**9))
    assert (behind.global_step, model.counts[0]) == (2, 102)


def test_on_a_shared_disk_a_peer_takes_the_result_beside_its_folder(peer_of, tmp_path):
    shared = tmp_path / "state/{peer}"
    for start in 10.0, 20.0:
        train(peer_of, start, 2, checkpoint=shared)
    assert train(peer_of, 0.0, 2, machine=1, checkpoint=shared) == ([], 12)


def test_a_stage_whose_result_nobody_has_stored_is_refused(peer_of, monkeypatch):
    monkeypatch.setattr(other_stages, "OFFER_TIMEOUT_TICKS", 1)
    train(peer_of, 0.0, 1, checkpoint=None)
    with peer_of(Tally(start=7.0), checkpoint=None, linger=0):
        with pytest.raises(UsageError, match=r"has left stage 0.*stage=NUMBER"):
            peer_of(Tally(), machine=1)
        with peer_of(model := Tally(), machine=1, stage=1, linger=0):
            assert model.counts[0] == 7


def test_a_loop_that_leaves_early_joins_again_and_ends_nobodys_stage(peer_of, tmp_path):
    with peer_of(Tally(), linger=0) as first:
        model = Tally()
        for _ in range(2):
            peer = peer_of(model, machine=1, linger=0)
            assert len(peer.members) == 2
            count(peer, model, range(2))
        assert first.members
    assert not (tmp_path / "machine-1/end.json").exists()


def test_a_later_stage_begins_although_the_first_machine_has_gone(peer_of):
    first = peer_of(Tally())
    model = Tally()
    second = peer_of(model, machine=1)
    first.__exit__(Exception)
    count(second, model, second.steps(2))
    assert train(peer_of, 50.0, 2, machine=1) == ([0, 1], 52)


# Further tensors.


class Layers(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.head = Tally(4)
        self.body = Tally(4).requires_grad_(False)


def train_layers(peer, model, change, end=8):
    """Each step calls `change`, and then raises all trained values by 1."""
    with peer:
        for step in peer.steps(end):
            change(model, step)
            for tensor in model.parameters():
                tensor.data += tensor.requires_grad
            peer.step()
    return {name: tensor[0].item() for name, tensor in model.named_parameters()}


def unfreeze(model, step):
    model.body.requires_grad_(step >= 3)


def take_turns(model, step):
    model.body.requires_grad_(step % 2 == 1)
    model.head.requires_grad_(step % 2 == 0)


def wrap(model, step):
    """As peft does, it renames a layer, freezes it, and adds one."""
    if step >= 3 and isinstance(model.head, Tally):
        base = model.head.requires_grad_(False)
        model.head = torch.nn.ModuleDict({"base": base, "adapter": Tally(2)})


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (unfreeze, {"head.counts": 8, "body.counts": 5}),
        (take_turns, {"head.counts": 4, "body.counts": 4}),
        (wrap, {"head.base.counts": 3, "head.adapter.counts": 5, "body.counts": 0}),
    ],
)
def test_further_tensors_begin_one_stage_which_a_restart_finds(peer_of, tmp_path, change, expected):
    for _ in range(2):
        forget()
        model = Layers()
        peer = peer_of(model)
        assert train_layers(peer, model, change) == expected
        assert peer.global_step == 8
    assert [path.name for path in tmp_path.rglob("stage-*")] == ["stage-1"]


def test_a_loop_that_does_not_count_trains_further_after_unfreezing(start_command):
    for steps, expected in (8, 5), (8, 5), (11, 7):  # the step that outruns the stage is undone
        start_command()
        model = Layers()
        with healmpi.Peer(model) as peer:
            for step in range(steps):
                unfreeze(model, step)
                model.body.counts.data += model.body.counts.requires_grad
                peer.step()
        assert model.body.counts[0] == expected


def test_a_slow_peer_comes_to_the_teams_change_or_gets_an_error(peer_of, tmp_path):
    def follow(machine, change):
        model = Layers()
        peer = peer_of(model, machine)
        joined.wait()
        wait_until(lambda: peer._session.standing.must_turn, DEADLINE_S, "it hears of the change")
        return train_layers(peer, model, change, end=50)

    def lead():
        def after_all_have_come(model, step):
            unfreeze(model, step)
            if step == 4:
                wait_until(lambda: len(peer.members) == 2, DEADLINE_S, "the slow peer has come")

        model = Layers()
        peer = peer_of(model)
        joined.wait()
        wait_until(lambda: len(peer.members) == 3, DEADLINE_S, "all are there")
        return train_layers(peer, model, after_all_have_come, end=50)

    joined = threading.Barrier(3, timeout=DEADLINE_S)
    with ThreadPoolExecutor(3) as pool:
        fast = pool.submit(lead)
        slow = pool.submit(follow, 1, unfreeze)
        never = pool.submit(follow, 2, lambda model, step: None)
        with pytest.raises(UsageError, match=r"from step 3 on, the team.*step >= N"):
            never.result()
        assert fast.result() == slow.result()
        assert fast.result()["body.counts"] > 0
    assert json.loads((tmp_path / "machine-1/end.json").read_text())["change_at"] == 3


def test_a_private_peer_refuses_further_tensors(peer_of):
    pytest.importorskip("opacus")
    model = Layers()
    options = {"privacy.unit": "node", "privacy.noise": 1.0, "privacy.clip_norm": 1.0}
    with pytest.raises(UsageError, match=r"body\.counts, but a private peer"):
        train_layers(peer_of(model, options=options), model, unfreeze)
