"""healmpi.Peer without addresses, under a real mpirun. The ranks run tests/support/peer/transport/peer_ranks.py."""

import json
import shutil
import sys

import pytest
from support.launch import PREFIXES, SUPPORT, mpirun, run_command
from support.peer.peers import Tally, Team, without_summary

import healmpi

on_each_mpi = pytest.mark.parametrize("flavour", PREFIXES)


def found_by_ranks(flavour, ranks, scene, folder):
    command = [*mpirun(flavour, ranks), SUPPORT / "peer/transport/peer_ranks.py", scene]
    done = run_command(command, folder, FORK_SERVER_IMPORTS="pytest")  # launch.py imports it
    assert (done.code, without_summary(done.err)) == (0, ""), done.err
    return json.loads(done.out)


@pytest.mark.mpi
@pytest.mark.parametrize("flavour", [pytest.param("openmpi", marks=pytest.mark.smoke), "mpich"])
def test_ranks_that_finish_at_different_times_end_with_the_same_bits(flavour, tmp_path):
    first, *others = found_by_ranks(flavour, 3, "together", tmp_path)
    assert others == [first, first]
    assert first["start"] == 0
    assert min(first["counts"]) > 1


@pytest.mark.mpi
@on_each_mpi
def test_the_others_go_on_if_one_rank_raises_and_one_is_refused(flavour, tmp_path):
    raised, one, other, refused = found_by_ranks(flavour, 4, "mishaps", tmp_path)
    assert "mishap" in raised
    assert "has another model or options" in refused
    assert one == other
    assert min(one["counts"][1:3]) > 1


@pytest.mark.mpi
def test_ranks_save_on_sigterm_and_resume_even_if_the_last_has_lost_its_folder(tmp_path):
    earlier = found_by_ranks("openmpi", 3, "terminated", tmp_path)
    assert all(outcome["saved"] > 0 for outcome in earlier)
    assert [outcome["end"]["progress"] for outcome in earlier] == [30, 30, 30]
    shutil.rmtree(tmp_path / "saved-2")
    later = found_by_ranks("openmpi", 3, "terminated", tmp_path)
    assert [outcome["start"]["progress"] for outcome in later] == [30, 30, 30]
    for outcome in later:
        assert outcome["start"]["counts"] == pytest.approx(earlier[0]["end"]["counts"])


@pytest.mark.mpi
def test_ranks_end_with_the_mean_of_their_finite_models(tmp_path):
    assert found_by_ranks("mpich", 4, "unequal", tmp_path) == [[2, 5]] * 3 + [[7, 7, 7]]


@pytest.mark.mpi
@on_each_mpi
def test_the_last_mean_is_made_in_place_in_little_memory(flavour, tmp_path):
    for outcome in found_by_ranks(flavour, 3, "large", tmp_path):
        assert outcome["is_mean"]
        assert outcome["further_models"] < 0.2


@pytest.mark.mpi
def test_parts_arrive_as_one_message(tmp_path):
    assert found_by_ranks("openmpi", 2, "parts", tmp_path) == [True, True]


@pytest.mark.mpi
@pytest.mark.parametrize(
    ("scene", "text"), [("absent", "All ranks must do so"), ("funneled", "MPI_THREAD_MULTIPLE")]
)
def test_a_script_that_cannot_work_gets_a_sentence(scene, text, tmp_path):
    assert text in found_by_ranks("openmpi", 2, scene, tmp_path)[0]


def test_without_a_launcher_a_peer_needs_an_address():
    with pytest.raises(healmpi.UsageError, match=r"HOST:PORT.*mpirun or srun"):
        healmpi.Peer(Tally())


@pytest.fixture
def launched(monkeypatch):
    for name, value in {"PMI_RANK": "0", "PMI_SIZE": "2", "PMI_FD": "9"}.items():
        monkeypatch.setenv(name, value)


def test_under_a_launcher_a_peer_with_join_alone_dials_out(launched, tmp_path):
    model = Tally()
    with Team(tmp_path) as team:
        team.add(0, model=Tally(start=7.0))
        arguments = {"key": team.key, "options": team.options, "linger": 0}
        with healmpi.Peer(model, join=team.addresses[0], **arguments):
            assert model.counts[0] == 7


def test_without_mpi4py_a_rank_gets_a_sentence(launched, monkeypatch):
    monkeypatch.setitem(sys.modules, "mpi4py", None)
    monkeypatch.delitem(sys.modules, "healmpi.peer.transport.mailbox", raising=False)
    with pytest.raises(healmpi.UsageError, match="a Peer needs mpi4py"):
        healmpi.Peer(Tally())


@pytest.mark.mpi
def test_the_steps_of_a_diverged_rank_are_left_out(tmp_path):
    first, last = found_by_ranks("openmpi", 2, "diverged", tmp_path)
    assert first["crc"] == last["crc"] and max(first["counts"]) < 1e6
    assert "1 are left out" in first["warning"]
    assert last["warning"].startswith("steps of member 1 (this peer)")
