"""The ranks of a torch process group as one peer: real processes, with gloo on loopback."""

import time

import pytest
import torch
from support import launch
from support.peer.integrations import sites as programs
from support.peer.integrations.sites import RATE, Network, Sites, digests_of
from support.peer.peers import DEADLINE_S, Tally, free_address
from support.peer.training.observed_models import Odd

import healmpi
from healmpi.peer.checkpoint.folder import read_latest
from healmpi.results import peer_log


@pytest.fixture
def sites(tmp_path):
    with Sites(tmp_path) as started:
        yield started


def shared(digests, but=("home.",)):
    return {name: digest for name, digest in digests.items() if not name.startswith(but)}


@pytest.mark.parametrize(
    ("kinds", "dtype"),
    [
        ([("fsdp", 3), ("alone", 1)], "float32"),
        ([("ddp", 2), ("columns", 2)], "float32"),
        ([("columns", 2), ("hybrid", 4)], "float32"),
        ([("fsdp", 2), ("ddp", 2)], "bfloat16"),
    ],
    ids=str,
)
def test_two_sites_learn_from_each_other_and_their_ranks_stay_equal(sites, kinds, dtype):
    processes = sum(count for _, count in kinds)
    for kind, count in kinds:
        sites.start(programs.train, count, kind=kind, processes=processes, dtype=dtype)
    results = [sites.results(0), sites.results(1)]
    models = [Network(seed).to(getattr(torch, dtype)) for seed in (0, 1)]
    models[0].norm.num_batches_tracked += 100
    initial = [*map(digests_of, models)]
    for site, ranks in enumerate(results):
        for rank in ranks:
            assert shared(rank["first"]) == shared(initial[0])
            assert rank["first"]["home.weight"] == initial[site]["home.weight"]
            assert rank["trace"] == ranks[0]["trace"]
            assert rank["last"] == ranks[0]["last"]
            assert rank["losses"][0] == rank["losses"][1]
            assert rank["warnings"] == []
        # The site's share is a half, and more after the other one has finished.
        learnt = ranks[0]["counts"][site] / RATE
        assert 0.45 <= learnt / len(ranks[0]["trace"]) <= 1.01
        assert ranks[0]["trace"][-1][3] == sorted(sites.addresses)
    own = ("home.", "norm.num_batches_tracked")
    assert shared(results[0][0]["last"], own) == shared(results[1][0]["last"], own)


def test_a_replicated_site_and_then_a_sharded_one_continue_a_plain_peer(sites, tmp_path):
    """Each site makes three steps, and a step adds 1."""
    folder = tmp_path / "saved"
    where = {"listen": free_address(), "key": tmp_path / "team.key", "checkpoint": folder}
    healmpi.Peer(Tally(size=2, start=7.0), progress=50, **where).close()
    sites.start(programs.resume, 2, kind="ddp", checkpoint="saved")
    assert sites.results(0) == [[50, [7, 7]]] * 2
    sites.start(programs.resume, 2, kind="fsdp", join=None, checkpoint="saved")
    assert sites.results(1) == [[53, [10, 10]]] * 2
    assert read_latest(folder, "").fragments[0].tolist() == [13, 13]


def test_weights_in_the_state_of_a_sharded_optimizer_move_with_the_model(sites):
    for _ in range(2):
        sites.start(programs.count, 2, kind="fsdp", processes=4, has_slow_weights=True)
    first = sites.results(0)[0]
    second = sites.results(1)[0]
    assert first["last"] == second["last"]
    # Each step of the optimizer would otherwise set the other site's entry to 0 again.
    assert first["seen"][-1][1] > 0
    assert second["seen"][-1][0] > 0


def test_a_step_in_which_nothing_is_due_costs_one_broadcast(sites):
    sites.start(programs.count_broadcasts, 2)
    assert max(sites.results(0)) <= 10 + 2  # the site may become a hub meanwhile


def test_a_site_that_dials_out_continues_where_the_team_is_and_adds_its_steps(sites, tmp_path):
    model = Tally(size=2, start=7.0)
    key = tmp_path / "team.key"
    with healmpi.Peer(model, listen=sites.reserve(), key=key, progress=50, linger=0) as peer:
        sites.start(programs.resume, 2, kind="fsdp", listen=None, linger=0.1)
        assert sites.results(1) == [[50, [7, 7]]] * 2
        launch.wait_until(lambda: peer.progress == 53, DEADLINE_S, "the site's steps count")
        assert peer.global_model().counts.min() > 7


@pytest.mark.parametrize(
    ("kind", "last_steps_s", "is_late"), [("ddp", 0.2, True), ("fsdp", 1.5, False)]
)
def test_after_sigterm_a_site_saves_each_step_runs_all_handlers_and_resumes(
    sites, tmp_path, kind, last_steps_s, is_late
):
    """torchrun signals all ranks at once, and Lightning the others after the first has saved."""
    sites.start(programs.count_until_sigterm, 2, kind=kind, last_steps_s=last_steps_s)
    launch.wait_until(lambda: len([*tmp_path.glob("training-*")]) == 2, DEADLINE_S, "five steps")
    sites.terminate(0, rank=0)
    (tmp_path / "signalled").touch()
    if is_late:
        launch.wait_until(lambda: [*tmp_path.glob("saved/team-*.npz")], DEADLINE_S, "a checkpoint")
    sites.terminate(0, rank=1)
    first, second = sites.results(0)
    steps = len(first["trace"])
    state = [steps, [steps, steps]]
    assert first == second == {"trace": [*range(1, steps + 1)], "handled": [state]}

    sites.start(programs.resume, 2, kind=kind, join=None, checkpoint="saved")
    assert sites.results(1) == [state, state]


def test_only_the_first_rank_writes_the_log(sites, tmp_path):
    sites.start(programs.count, 2, kind="ddp", processes=3, log="site.h5")
    sites.start(programs.count, 1, kind="alone", processes=3)
    steps = len(sites.results(0)[1]["seen"])
    assert [path.name for path in tmp_path.glob("*.h5")] == ["site.h5"]
    assert peer_log.read(tmp_path / "site.h5").figures["value"].tolist() == [0] * steps


def test_the_samples_of_all_ranks_are_added_and_a_bad_number_stops_all(sites):
    sites.start(programs.report_samples, 3)
    ranks = sites.results(0)
    assert ranks[0]["reported"] == [111, 6]
    assert "samples = -1 is not allowed" in ranks[1]["errors"][0]
    assert all("another rank" in ranks[rank]["errors"][0] for rank in (0, 2))
    assert all(f"samples = {3 * 2**21} is not allowed" in rank["errors"][1] for rank in ranks)


def test_a_private_site_gives_all_ranks_the_same_noise_and_budget(sites):
    sites.start(programs.use_up_budget, 2)
    first, second = sites.results(0)
    assert first == second
    assert 2.9 < first["trace"][-1][1] <= 3
    assert all(first["last"])  # no step has touched 49 of these values
    assert first["error"].startswith("UsageError: the privacy budget is used up")


def test_each_replica_gets_the_global_model_and_after_closing_needs_no_other_rank(sites):
    sites.start(programs.copy_global_model, 2, kind="ddp")
    assert sites.results(0) == [[[3, 3]], [[3, 3], [4, 3]]]


def test_a_sharded_model_is_not_copied(sites):
    sites.start(programs.copy_global_model, 2, kind="fsdp")
    assert all("cannot copy a sharded model" in error for error in sites.results(0))


def test_bad_arguments_are_refused_on_all_ranks(sites):
    sites.start(programs.be_refused, 2)
    expected = {
        "no listen": "expected HOST:PORT at which other peers reach the first rank",
        "no key": "missing.key",
        "bad option": "rule.weighting",
        "bad pattern": "model.local",
        "sample": "add up gradients that are not clipped",
        "no group": "expected a torch process group",
        "destroyed": "process_group has been destroyed",
        "other shapes": "the shape of counts is [3] on rank 0 and [4] on rank 1",
        "one has no module": "expected a torch.nn.Module",
        "not DDP's": "expected the ranks of the model's DistributedDataParallel, [0, 1]",
        "not FSDP's": "counts lies on the ranks [0, 1]",
        "FSDP alone": "process_group",
    }
    for errors in sites.results(0):
        assert errors.keys() == expected.keys()
        for name, words in expected.items():
            assert errors[name].startswith("UsageError"), errors[name]
            assert words in errors[name], name


GROUP_TIMEOUT_S = 5


def test_joining_may_take_longer_than_the_timeout_of_the_group(sites):
    sites.start(programs.wait_for_nobody, 2, GROUP_TIMEOUT_S, address=free_address())
    first, second = sites.results(0)
    assert first == second
    assert "expected a running peer" in first


def test_closing_may_take_longer_than_the_timeout_of_the_group(sites, tmp_path):
    model = Tally(size=2)
    with healmpi.Peer(model, listen=sites.reserve(), key=tmp_path / "team.key") as peer:
        sites.start(programs.close_at_once, 2, GROUP_TIMEOUT_S)
        launch.wait_until((tmp_path / "closing").exists, DEADLINE_S, "the site closes")
        time.sleep(1.5 * GROUP_TIMEOUT_S)
        model.counts.data[0] += 1
        peer.step()
    assert model.counts[0] > 0
    assert sites.results(1) == [model.counts.tolist()] * 2


@pytest.mark.parametrize(
    ("how", "errors"),
    [
        (
            "thread",
            ["OSError: no buffers", "rank 0 of process_group has failed: OSError: no buffers"],
        ),
        ("all", ["ZeroDivisionError", "ZeroDivisionError"]),
        ("rank 0", ["ZeroDivisionError", "RuntimeError"]),
        ("rank 1", ["RuntimeError", "ZeroDivisionError"]),
        ("one step more", ["RuntimeError", "has called step(), and rank 0 close()"]),
    ],
)
def test_a_failure_on_one_rank_ends_all_without_waiting_for_a_timeout(sites, how, errors):
    sites.start(programs.fail, 2, group_timeout_s=10**4, how=how)
    for end, error in zip(sites.ends(0), errors, strict=True):
        assert end.code not in (0, None)
        assert error in end.err


def test_replicas_without_a_process_group_are_refused_with_the_cure(sites):
    sites.start(programs.without_group, 2, has_own_group=False)
    refusal = sites.results(0)[0]["refusal"]
    assert "one of 2 replicas" in refusal
    assert "process_group=torch.distributed.group.WORLD" in refusal


def test_ddp_with_a_single_rank_gets_no_warning(sites):
    sites.start(programs.without_group, 2, has_own_group=True)
    assert sites.results(0) == [[], []]


def test_a_sharded_newcomer_gets_a_frozen_parameter_that_has_changed(sites, tmp_path):
    model = programs.with_teacher()
    teacher = torch.arange(15.0).view(5, 3)
    with healmpi.Peer(model, listen=sites.reserve(), key=tmp_path / "team.key", linger=0) as peer:
        model.teacher.copy_(teacher)
        peer.step()
        sites.start(programs.take_teacher, 3)
        assert sites.results(1) == [teacher.tolist()] * 3


@pytest.mark.parametrize(("is_sharded", "is_fresh"), [(True, True), (True, False), (False, False)])
def test_all_ranks_get_the_state_that_cannot_be_averaged(sites, tmp_path, is_sharded, is_fresh):
    arguments = {"key": tmp_path / "team.key", "checkpoint": tmp_path / "state", "linger": 0}
    model = Odd()
    with healmpi.Peer(model, listen=free_address(), **arguments) as peer:
        model.advance(3.0)
        peer.step()
    with healmpi.Peer(Odd(), listen=sites.reserve(), **arguments):
        sites.start(programs.take_ranges, 2, is_sharded=is_sharded, is_fresh=is_fresh)
        assert sites.results(1) == [[5, 5, 5]] * 2


def test_a_sharded_newcomer_with_other_frozen_values_is_refused(sites, tmp_path):
    model = programs.with_teacher(start=1.0)
    with healmpi.Peer(model, listen=sites.reserve(), key=tmp_path / "team.key", linger=0):
        sites.start(programs.take_teacher, 2)
        assert all("the digest of the frozen teacher" in done.err for done in sites.ends(1))


def test_closing_names_a_sharded_frozen_parameter_that_differs(sites):
    for _ in range(2):
        sites.start(programs.change_teacher, 2)
    (warning,) = sites.results(0)[0]
    assert "the peers differ in teacher" in warning
