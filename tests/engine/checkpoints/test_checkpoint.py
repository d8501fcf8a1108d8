"""An interrupted and resumed run gives the same bits, and unsuitable checkpoints are rejected."""

import functools
import itertools
import json
import os
import shutil
import time
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.launch import (
    SUPPORT,
    finish,
    healmpi,
    healmpi_mpi,
    python,
    sets,
    start,
    wait_until,
)
from support.results.compare import assert_same, tables
from support.runs import drawn
from support.runs.simulate import bits, execute, in_pieces

from healmpi.config.configuration import Config
from healmpi.engine import stop_conditions
from healmpi.engine.checkpoints import checkpoint
from healmpi.engine.guard import RunFailed
from healmpi.job.ranks import Ranks, Refused
from healmpi.learning.learners.batched import BatchedLearner
from healmpi.results import info, merge, merged_file
from healmpi.results.folder import PartsFolder
from healmpi.runs import run_one
from healmpi.runs.options import Options
from healmpi.runs.preparation import prepare
from healmpi.settings import UsageError
from healmpi.suites import suite_file as suites

FLAVOURS = ["openmpi", "mpich"]
EXTENSIONS = SUPPORT / "extensions"

# Everything that has a state: groups, optimizers, message loss, churn, crashes inside a cycle.
HARD = [
    *drawn.TINY, "run.nodes=12", "run.cycles=14", "run.warmup_cycles=2", "elevator.hub_count=3", "topology.view_size=6",
    "learner.optimizer=adam", "faults.loss_fraction=0.1", "faults.churn_fraction=0.1", "faults.churn_first_cycle=2",
    "faults.churn_last_cycle=12", (
        'faults.plan=[{cycle = 6, hubs = "one", point = "in_reduction"}, {cycle = 9, fraction '
        '= 0.2}]'
    ),
]  # fmt: skip


@pytest.fixture(scope="module")
def whole(tmp_path_factory) -> dict:
    """Return the tables of the run HARD without interruptions."""
    return tables(execute(HARD, tmp_path_factory.mktemp("whole") / "whole.h5"))


def test_an_interrupted_run_gives_the_same_tables(whole, tmp_path):
    assert_same(whole, tables(in_pieces(HARD, tmp_path, [-1, 1, 6, 7, 13])), "in pieces")
    assert not (tmp_path / "pieces.h5.parts").exists(), "all checkpoints are removed"


def test_an_interrupted_run_of_fedlay_gives_the_same_bits():
    overrides = [*HARD, "run.algorithm=fedlay"]
    assert_same(bits(overrides), bits(overrides, stops=[-1, 1, 5, 6, 7, 13]), "fedlay")


@settings(max_examples=10)
@given(st.integers(0, 10**9), st.integers(1, 7))
def test_any_configuration_can_be_interrupted_in_any_cycle(number, cycle):
    overrides = drawn.pair(number)
    assert_same(bits(overrides), bits(overrides, stops=[cycle]), str(overrides))


@pytest.mark.mpi
@pytest.mark.parametrize("flavour", FLAVOURS)
def test_stopped_by_a_file_and_resumed_under_mpirun(flavour, whole, tmp_path):
    arguments = ["run", *sets(*HARD), "-o", "part.h5", "--resume"]
    (tmp_path / "part.h5.stop").touch()
    stopped = healmpi_mpi(flavour, 2, *arguments, cwd=tmp_path)
    assert stopped.code == 75, (stopped.code, stopped.err)
    assert (
        "healmpi: stopped after cycle -1: part.h5.stop exists" in stopped.err
        and "--resume continues the run" in stopped.err
    )
    left = sorted(
        path.name for path in (tmp_path / "part.h5.parts").iterdir() if path.name != "lock"
    )
    assert left == [
        "checkpoint.json",
        *(f"rank-0000{rank}.h5" for rank in range(2)),
        *(f"state-1-rank-0000{rank}" for rank in range(2)),
    ]

    (tmp_path / "part.h5.stop").unlink()
    if flavour == "openmpi":
        mine, other_rank = (PartsFolder(tmp_path / "part.h5").state(1, rank) for rank in range(2))
        aside = mine.rename(tmp_path / "aside")
        other_rank.rename(mine)
        swapped = healmpi_mpi(flavour, 2, *arguments, cwd=tmp_path)
        assert swapped.code == 2 and swapped.err.count("state-1-rank-00000") == 1, (
            "all ranks end, and one prints the message"
        )
        mine.rename(other_rank)
        aside.rename(mine)
    ended = healmpi_mpi(flavour, 2, *arguments, cwd=tmp_path)
    assert ended.code == 0 and "VALID" in ended.out.splitlines(), ended.err
    assert "continuing after 1 of 16 cycles" in ended.out
    assert_same(whole, tables(tmp_path / "part.h5"), flavour)
    if flavour == "openmpi":
        once_more = healmpi_mpi(flavour, 2, *arguments, cwd=tmp_path)
        assert (
            once_more.code == 0
            and "VALID" in once_more.out.splitlines()
            and "cycle/s" not in once_more.err
        ), "the run is finished and not repeated"


@pytest.mark.mpi
def test_killed_and_resumed_from_the_last_periodic_checkpoint(tmp_path):
    """Each rank is killed when it trains after the checkpoint of cycle 10."""
    shutil.copy(EXTENSIONS / "fatal.py", tmp_path)
    overrides = [*HARD, "results.flush_every=1", "model.name=custom"]
    overrides.append(f"model.factory={tmp_path}/fatal.py:make")
    arguments = ["run", *sets(*overrides), "-o", "part.h5", "--resume", "--checkpoint-every", "5"]
    parts = PartsFolder(tmp_path / "part.h5")
    (tmp_path / "armed").write_text(str(parts.state(12, 0)))
    killed = healmpi_mpi("openmpi", 2, *arguments, cwd=tmp_path)
    assert killed.code not in (None, 0) and "Traceback" not in killed.err, killed
    wait_until(lambda: not parts.is_running(), 280, "all ranks have ended")
    assert 1 <= len(list(parts.path.glob("state-*-rank-00000"))) <= 2, "old checkpoints are removed"
    (tmp_path / "armed").unlink()
    resumed = healmpi_mpi("openmpi", 2, *arguments, cwd=tmp_path)
    assert resumed.code == 0 and "continuing after" in resumed.out, resumed.err
    assert_same(
        tables(execute(overrides, tmp_path / "whole.h5")), tables(tmp_path / "part.h5"), "killed"
    )


def test_a_run_stops_before_its_time_limit(tmp_path):
    endless = sets(*drawn.TINY, "run.cycles=1000000", "results.views_every=0", "results.audit=off")
    done = healmpi("run", *endless, "-o", "x.h5", "--time-limit", "6", cwd=tmp_path)
    assert done.code == 75 and "the time limit is near" in done.err, done
    assert (tmp_path / "x.h5.parts" / "checkpoint.json").exists()


def test_a_stopped_suite_resumes_without_an_option(tmp_path):
    (tmp_path / "s.toml").write_text(
        "[base.run]\n"
        "nodes = 6\n"
        "cycles = 6\n"
        "[base.data]\n"
        "dataset = 'synthetic'\n"
        "samples = 60\n"
        "[axes]\n"
        "algorithm = ['heal', 'ring']\n"
    )
    command = ["suite", "s.toml", "-o", "out"]
    (tmp_path / "out").mkdir()
    (tmp_path / "out/heal.h5.stop").touch()
    before = healmpi(*command, cwd=tmp_path)
    assert before.code == 75 and "stopped before heal: out/heal.h5.stop exists" in before.err
    assert not list((tmp_path / "out").glob("*.h5"))
    (tmp_path / "out/heal.h5.stop").unlink()
    (experiment,) = suites.load(str(tmp_path / "s.toml"), only=["heal"]).experiments
    flipped(stopped(experiment.config, tmp_path / "out/heal.h5").state(3, 0))
    damaged = healmpi(*command, cwd=tmp_path)
    assert damaged.code == 1 and "2 experiments: 1 valid, 0 invalid, 1 failed" in damaged.out, (
        "the other experiment is run"
    )
    assert (
        "healmpi: heal has failed: cannot resume from out/heal.h5.parts/state-3-rank-00000"
        ": it is damaged" in damaged.err
    )
    assert "--resume" not in damaged.err and "--force starts again" in damaged.err
    done = healmpi(*command, "--force", cwd=tmp_path)
    assert done.code == 0 and "1 of them done already" in done.out, done.err
    (tmp_path / "out/STOP").touch()
    assert healmpi(*command, "--force", "--set", "run.cycles=7", cwd=tmp_path).code == 75


def test_resume_rejects_a_checkpoint_of_another_run(tmp_path):
    base = sets(*drawn.TINY, "run.cycles=4")
    (tmp_path / "x.h5.stop").touch()
    assert healmpi("run", *base, "-o", "x.h5", cwd=tmp_path).code == 75
    (tmp_path / "x.h5.stop").unlink()
    there = healmpi("info", "x.h5", cwd=tmp_path)
    assert there.code == 2 and "its state after cycle 1 of 4 is saved" in there.err
    assert "--resume" in there.err and "merge" not in there.err
    other = healmpi("run", *base, "--set", "run.seed=2", "-o", "x.h5", "--resume", cwd=tmp_path)
    assert (
        other.code == 2
        and "run.seed was 1 but is now 2" in other.err
        and "--force starts again" in other.err
    )
    plain = healmpi("run", *base, "-o", "x.h5", cwd=tmp_path)
    assert (
        plain.code == 2
        and "--resume continues that run" in plain.err
        and "--force deletes" in plain.err
    )
    assert healmpi("run", *base, "-o", "x.h5", "--force", cwd=tmp_path).code == 0


def rejection_of(config, out) -> str:
    """Return the message with which a run refuses to resume. It must suggest --force."""
    with pytest.raises(Refused) as refusal:
        run_one.execute(
            prepare(config, Ranks()),
            Ranks(),
            out,
            lambda progress: None,
            Options(resume=True),
        )
    assert str(refusal.value).endswith("; --force starts again")
    return str(refusal.value)


STOPPED: dict[str, dict[str, bytes]] = {}
"""Hash of a configuration -> files of its parts, after the run was stopped."""


def stopped(config, out) -> PartsFolder:
    """Return the parts of a run that was stopped after its third cycle. Each run is executed once."""
    folder, stop = PartsFolder(out), out.with_name("stop")
    if config.hash() in STOPPED:
        folder.path.mkdir()
        for name, content in STOPPED[config.hash()].items():
            (folder.path / name).write_bytes(content)
        return folder
    options = Options(resume=True, limits=stop_conditions.Limits(files=(stop,)))
    with pytest.raises(stop_conditions.Stopped):
        run_one.execute(
            prepare(config, Ranks()),
            Ranks(),
            out,
            lambda now: stop.touch() if now.cycle == 3 else None,
            options,
        )
    stop.unlink()
    STOPPED[config.hash()] = {path.name: path.read_bytes() for path in folder.path.iterdir()}
    return folder


@pytest.fixture(scope="module")
def tables_of(tmp_path_factory):
    """Return a function that gives the tables of a run without interruptions, which it runs once."""

    @functools.cache
    def run(*overrides: str) -> dict:
        return tables(execute(overrides, tmp_path_factory.mktemp("whole") / "whole.h5"))

    return run


def test_a_stopped_run_can_continue_with_more_cycles_and_other_recording_options(
    tables_of, tmp_path
):
    base, out = [*drawn.TINY, *FAULTY], tmp_path / "x.h5"
    stopped(Config.load(None, [*base, "run.cycles=6"]).resolve(), out)
    longer = Config.load(
        None, [*base, "run.cycles=9", "limits.step_timeout_s=5", "results.flush_every=2"]
    ).resolve()
    seen: list = []
    run_one.execute(
        prepare(longer, Ranks()),
        Ranks(),
        out,
        seen.append,
        Options(resume=True),
    )
    assert [one.cycle for one in seen] == [4, 5, 6, 7, 8, 9]
    assert_same(tables_of(*base, "run.cycles=9"), tables(out), "longer")
    assert info.identity(out) == (True, longer.identity()) and info.conclusion(out)[0] == []


FAULTY = [
    "faults.churn_fraction=0.1",
    "faults.churn_first_cycle=2",
    "faults.churn_last_cycle=5",
    "evaluation.every=4",
]

SIMULATED = [
    "clock.kind=virtual",
    "network.profile=uniform",
    "compute.availability=markov",
    "compute.on_s=2",
    "compute.off_s=0.2",
]


def whole_run(out, *overrides, **options) -> list[int]:
    """Run to the end with these options and return the executed cycles."""
    config, seen = Config.load(None, overrides).resolve(), list[int]()
    run_one.execute(
        prepare(config, Ranks()),
        Ranks(),
        out,
        lambda now: seen.append(now.cycle),
        Options(**options),
    )
    return seen


@pytest.mark.parametrize(
    "more",
    [
        [],
        ["run.algorithm=gaia", *SIMULATED],
        ["run.algorithm=fedasync", *SIMULATED],
        ["run.algorithm=elevator"],
    ],
    ids=str,
)
def test_a_finished_run_can_be_extended_with_the_same_bits(more, tables_of, tmp_path):
    base, out, keep = (
        [*drawn.TINY, *FAULTY, *more],
        tmp_path / "x.h5",
        stop_conditions.Limits(keep=True),
    )
    assert whole_run(out, *base, "run.cycles=6", limits=keep) == [1, 2, 3, 4, 5, 6]
    assert PartsFolder(out).index.exists() and info.conclusion(out)[0] == []
    assert whole_run(out, *base, "run.cycles=9", resume=True) == [6, 7, 8, 9], (
        "the last cycle is repeated, since it is now followed by others"
    )
    assert not PartsFolder(out).path.exists()
    assert_same(tables_of(*base, "run.cycles=9"), tables(out), "longer")


def test_without_a_checkpoint_a_longer_run_is_repeated_and_a_shorter_one_rejected(tmp_path, capfd):
    base, out = [*drawn.TINY, *FAULTY], tmp_path / "x.h5"
    whole_run(out, *base, "run.cycles=6")
    for fewer, why in (
        (
            "run.cycles=5",
            "run.cycles = 5 is not allowed: .* already has 6 cycles; use at least that many",
        ),
        ("run.seed=9", "run.seed was 1 but is now 9"),
    ):
        with pytest.raises(Refused, match=why):
            whole_run(out, *base, "run.cycles=6", fewer, resume=True)
    assert info.identity(out)[1].cycles == 6 and not PartsFolder(out).path.exists()
    assert whole_run(out, *base, "run.cycles=8", resume=True) == list(range(1, 9))
    assert (
        "the run is repeated from the start" in capfd.readouterr().err
        and info.identity(out)[1].cycles == 8
    )


def killed(out, *overrides) -> None:
    """Write the parts of a run that was killed in its fourth cycle and has no checkpoint."""

    def kill(now) -> None:
        if now.cycle == 4:
            raise KeyboardInterrupt

    config = Config.load(None, [*overrides, "results.flush_every=1"]).resolve()
    with pytest.raises(KeyboardInterrupt):
        run_one.execute(
            prepare(config, Ranks()),
            Ranks(),
            out,
            kill,
            Options(force=True),
        )


def test_an_extension_replaces_neither_another_run_nor_a_longer_file(tmp_path):
    out, parts = tmp_path / "x.h5", PartsFolder(tmp_path / "x.h5")
    whole_run(out, *drawn.TINY, "run.cycles=3")
    killed(out, *drawn.TINY, "run.cycles=9", "run.seed=2")
    before = [one.read_bytes() for one in parts.parts()]
    with pytest.raises(
        Refused,
        match=r"contains the parts of another run \(run\.seed was 2 but is now 1\): `healmpi merge",
    ):
        whole_run(out, *drawn.TINY, "run.cycles=4", resume=True)
    assert before and [one.read_bytes() for one in parts.parts()] == before

    merge.merge(out, remove_parts=False, force=True)
    parts.remove()
    with pytest.raises(
        Refused,
        match=r"run\.cycles = 2 is not allowed: .* was configured for 9 cycles; use at least that many",
    ):
        whole_run(
            out, *drawn.TINY, "run.cycles=2", "run.seed=2", "results.flush_every=1", resume=True
        )
    assert (
        whole_run(
            out, *drawn.TINY, "run.cycles=9", "run.seed=2", "results.flush_every=1", resume=True
        )[-1]
        == 9
    )


@pytest.mark.mpi
def test_a_run_can_be_extended_on_several_ranks(tables_of, tmp_path):
    base = [*drawn.TINY, *FAULTY]

    def run_to(cycles, *more):
        setting = sets(*base, f"run.cycles={cycles}")
        return healmpi_mpi("openmpi", 2, "run", *setting, "-o", "x.h5", *more, cwd=tmp_path)

    assert run_to(6, "--keep-state").code == 0
    longer = run_to(9, "--resume", "--set", "limits.step_timeout_s=55")
    assert longer.code == 0 and "continuing after 5 of 9 cycles" in longer.out, longer.err
    assert_same(
        tables_of(*base, "run.cycles=9"),
        tables(tmp_path / "x.h5"),
        "longer",
    )


@pytest.mark.parametrize(("version", "which"), [(2, "an earlier"), (99, "a later")])
def test_a_suite_repeats_a_run_only_if_its_checkpoint_is_too_old(version, which, tmp_path, capfd):
    """A later version can still resume its own checkpoint, so that one must stay."""
    overrides, out = [*drawn.TINY, "run.cycles=4"], tmp_path / "x.h5"
    config = Config.load(None, overrides).resolve()
    index = stopped(config, out).index
    index.write_text(json.dumps(json.loads(index.read_text()) | {"version": version}))
    assert f"a checkpoint of {which} version of healmpi" in rejection_of(config, out)
    if which == "a later":
        with pytest.raises(Refused, match="its format is 99"):
            whole_run(out, *overrides, resume=True, renew=True)
        assert index.exists()
    else:
        assert whole_run(out, *overrides, resume=True, renew=True) == [1, 2, 3, 4]
        assert "reads 3 to 9; the run starts again" in capfd.readouterr().err


def test_a_run_does_not_resume_with_other_data(tmp_path):
    rows = [f"{i % 7},{i % 5},{i % 2}" for i in range(60)]
    data, out = tmp_path / "d.csv", tmp_path / "x.h5"
    data.write_text("\n".join(["a,b,label", *rows]))
    config = Config.load(
        None, ["run.nodes=4", "run.cycles=4", "data.dataset=csv", f"data.file={data}"]
    ).resolve()
    stopped(config, out)
    data.write_text("\n".join(["a,b,label", *rows[1:], rows[1]]))
    assert f"the data file, {data}, has changed since" in rejection_of(config, out)


def flipped(path) -> None:
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)


DAMAGES = {
    "flipped": flipped,
    "gone": lambda path: path.unlink(),
    "empty": lambda path: path.write_bytes(b""),
}


@pytest.mark.parametrize(
    ("what", "damage"),
    # test_part_integrity.py tests single flipped bits in parts.
    sorted({*itertools.product(("state", "index", "part"), DAMAGES)} - {("part", "flipped")}),
)
def test_damaged_checkpoints_are_rejected_and_force_starts_again(what, damage, tmp_path):
    config, out = Config.load(None, [*drawn.TINY, "run.cycles=5"]).resolve(), tmp_path / "x.h5"
    folder = stopped(config, out)
    path = {"state": folder.state(3, 0), "index": folder.index, "part": folder.part(0)}[what]
    DAMAGES[damage](path)
    seen: list = []
    forced = Options(force=True, resume=True)
    if what == "index" and not path.exists():
        # There is no checkpoint, so that the run starts again without --force.
        forced = Options(resume=True)
    else:
        assert rejection_of(config, out).startswith(f"cannot resume from {path}: ")
    run_one.execute(prepare(config, Ranks()), Ranks(), out, seen.append, forced)
    assert [one.cycle for one in seen] == [1, 2, 3, 4, 5] and not folder.path.exists()


def prepared_state(folder: PartsFolder, host: dict) -> None:
    """Replace the host's state, and update the digest in the index."""
    index = checkpoint.find(folder)
    state = checkpoint.read_state(folder, index, 0) | {"host": host}
    digest = checkpoint.write_state(folder, index.step, 0, state)
    checkpoint.commit(folder, replace(index, states=(digest,)))


def test_force_starts_again_if_the_state_does_not_fit_the_nodes(tmp_path):
    config, out = Config.load(None, [*drawn.TINY, "run.cycles=4"]).resolve(), tmp_path / "x.h5"
    folder = stopped(config, out)
    prepared_state(folder, {"tick": 5})
    with pytest.raises(RunFailed, match=r"x.h5.parts cannot be resumed: rank 0: KeyError"):
        run_one.execute(
            prepare(config, Ranks()),
            Ranks(),
            out,
            lambda progress: None,
            Options(resume=True),
        )
    seen: list = []
    run_one.execute(
        prepare(config, Ranks()),
        Ranks(),
        out,
        seen.append,
        Options(force=True, resume=True),
    )
    assert [one.cycle for one in seen] == [1, 2, 3, 4] and not folder.path.exists()


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        *(("rank-00000.h5", kind) for kind in ("fifo", "folder", "link")),
        *(("lock", "link"), ("checkpoint.json", "fifo"), ("state-3-rank-00000", "folder")),
    ],
)
def test_force_replaces_pipes_folders_and_links_in_place_of_its_files(name, kind, tmp_path):
    config, out = Config.load(None, [*drawn.TINY, "run.cycles=4"]).resolve(), tmp_path / "x.h5"
    folder, precious = stopped(config, out), tmp_path / "precious"
    path = folder.path / name
    path.rename(precious)
    content = precious.read_bytes()
    {
        "fifo": lambda: os.mkfifo(path),
        "folder": path.mkdir,
        "link": lambda: path.symlink_to(precious),
    }[kind]()
    if kind == "folder":
        (path / "inside").write_text("x")
    if name == "lock":
        with pytest.raises(Refused, match="it cannot be written"):
            run_one.execute(
                prepare(config, Ranks()),
                Ranks(),
                out,
                lambda progress: None,
                Options(resume=True),
            )
    else:
        assert str(path) in rejection_of(config, out)
    options = Options(force=True, resume=True)
    run_one.execute(
        prepare(config, Ranks()),
        Ranks(),
        out,
        lambda progress: None,
        options,
    )
    assert precious.read_bytes() == content and out.exists() and not folder.path.exists()


def test_a_link_in_place_of_the_folder_is_rejected_and_force_removes_only_the_link(tmp_path):
    config, out = Config.load(None, [*drawn.TINY, "run.cycles=4"]).resolve(), tmp_path / "x.h5"
    other = stopped(config, tmp_path / "y.h5")
    PartsFolder(out).path.symlink_to(other.path)
    with pytest.raises(Refused, match="is a symbolic link, but must be a folder"):
        run_one.execute(
            prepare(config, Ranks()),
            Ranks(),
            out,
            lambda progress: None,
            Options(resume=True),
        )
    before = sorted(path.name for path in other.path.iterdir())
    run_one.execute(
        prepare(config, Ranks()),
        Ranks(),
        out,
        lambda progress: None,
        Options(force=True),
    )
    assert (
        sorted(path.name for path in other.path.iterdir()) == before
        and not PartsFolder(out).path.is_symlink()
    )


def test_after_a_full_disk_a_run_resumes_from_the_previous_checkpoint(tmp_path):
    wide = [
        "data.dataset=synthetic",
        "data.samples=60",
        "data.features=20000",
        "model.name=logistic",
        "run.nodes=12",
        "run.cycles=4",
        "topology.heals=false",
    ]
    base = ["run", *sets(*wide), "-o", "x.h5", "--resume", "--checkpoint-every", "1"]
    limited = ["bash", "-c", 'ulimit -f 2500; exec "$@"', "-", python(), "-m", "healmpi", *base]
    # In the first cycle all nodes are hubs and get the same model, so that its state is small.
    full = finish(start(limited, tmp_path), 280)
    assert full.code == 1 and "Traceback" not in full.err, full.err
    words = (
        "rank 0: OSError",
        "File too large",
        "the checkpoint after cycle 1 is kept, and --resume",
        "x.h5.parts/state-2-rank-00000",
    )
    assert all(word in full.err for word in words), full.err
    assert not list((tmp_path / "x.h5.parts").glob("*.new")), "incomplete files are removed"
    done = healmpi(*base, cwd=tmp_path)
    assert done.code == 0 and "continuing after 1 of 4" in done.out, done.err
    assert_same(
        tables(execute(wide, tmp_path / "whole.h5")), tables(tmp_path / "x.h5"), "after a full disk"
    )


def test_force_with_resume_replaces_other_runs_and_resumes_this_one(tmp_path):
    base = ["run", *sets(*drawn.TINY, "run.cycles=4"), "-o", "x.h5", "--resume", "--force"]
    (tmp_path / "x.h5.stop").touch()
    assert healmpi(*base, cwd=tmp_path).code == 75
    again = healmpi(*base, cwd=tmp_path)
    assert again.code == 75 and "continuing after 1 of 4" in again.out
    other = healmpi(*base, "--set", "run.seed=2", cwd=tmp_path)
    assert other.code == 75 and "continuing after" not in other.out


def test_a_run_that_was_merged_before_its_end_can_still_resume(tmp_path):
    base = ["run", *sets(*drawn.TINY, "run.cycles=4"), "-o", "x.h5"]
    (tmp_path / "x.h5.stop").touch()
    assert healmpi(*base, cwd=tmp_path).code == 75
    (tmp_path / "x.h5.stop").unlink()
    merged = healmpi("merge", "x.h5", cwd=tmp_path)
    assert merged.code == 0 and "--resume" in merged.out and (tmp_path / "x.h5").exists()
    done = healmpi(*base, "--resume", cwd=tmp_path)
    assert (
        done.code == 0
        and "continuing after 1 of 4" in done.out
        and "VALID" in done.out.splitlines()
    ), done.err


def test_after_a_failed_merge_the_parts_are_merged_without_repeating_the_run(tmp_path, monkeypatch):
    ranks, config, out = (
        Ranks(),
        Config.load(None, [*drawn.TINY, "run.cycles=4"]).resolve(),
        tmp_path / "x.h5",
    )
    with monkeypatch.context() as patch:
        patch.setattr(
            merged_file,
            "write",
            lambda *_: (_ for _ in ()).throw(OSError(28, "No space left on device")),
        )
        with pytest.raises(RunFailed, match="No space left"):
            run_one.execute(prepare(config, ranks), ranks, out, lambda progress: None)
    seen = []
    run_one.execute(prepare(config, ranks), ranks, out, seen.append, Options(resume=True))
    assert out.exists() and seen == [], "no cycle was repeated"


def test_an_empty_or_unreadable_folder_of_parts_does_not_prevent_a_run(tmp_path):
    parts = tmp_path / "x.h5.parts"
    parts.mkdir()
    (parts / "lock").touch()
    assert healmpi("run", *sets(*drawn.TINY, "run.cycles=2"), "-o", "x.h5", cwd=tmp_path).code == 0
    parts.mkdir()
    (parts / "rank-00000.h5").write_bytes(b"rubbish")
    (tmp_path / "x.h5").unlink()
    assert (
        healmpi(
            "run", *sets(*drawn.TINY, "run.cycles=2"), "-o", "x.h5", "--resume", cwd=tmp_path
        ).code
        == 0
    )


def test_resume_starts_from_the_beginning_if_there_is_no_checkpoint(tmp_path):
    overrides = [*drawn.TINY, "run.cycles=4"]
    assert healmpi("run", *sets(*overrides), "-o", "a.h5", "--resume", cwd=tmp_path).code == 0
    parts = tmp_path / "b.h5.parts"
    (tmp_path / "b.h5.stop").touch()
    assert healmpi("run", *sets(*overrides), "-o", "b.h5", cwd=tmp_path).code == 75
    (tmp_path / "b.h5.stop").unlink()
    for path in (*parts.glob("state-*"), parts / "checkpoint.json"):
        path.unlink()
    done = healmpi("run", *sets(*overrides), "-o", "b.h5", "--resume", cwd=tmp_path)
    assert done.code == 0 and "continuing after" not in done.out
    assert_same(tables(tmp_path / "a.h5"), tables(tmp_path / "b.h5"), "started again")


def test_a_run_does_not_resume_with_another_learner(tmp_path, monkeypatch):
    """Simulates a machine on which nodes cannot be trained in batches."""
    ranks, out, stop = Ranks(), tmp_path / "a.h5", tmp_path / "stop"
    config = Config.load(None, [*drawn.TINY, "run.cycles=4"]).resolve()
    stop.touch()
    with pytest.raises(stop_conditions.Stopped):
        options = Options(limits=stop_conditions.Limits(files=(stop,)))
        run_one.execute(prepare(config, ranks), ranks, out, lambda progress: None, options)
    monkeypatch.setattr(BatchedLearner, "is_independent_of_batch", lambda self: False)
    with pytest.raises(
        RunFailed,
        match="trained by the batched learner, but only the serial learner is available here",
    ):
        run_one.execute(
            prepare(config, ranks),
            ranks,
            out,
            lambda progress: None,
            Options(resume=True),
        )


# Time limits, without a run.


@pytest.mark.parametrize(
    "text, seconds",
    [("90", 90), ("1.5h", 5400), ("30m", 1800), ("01:02:03", 3723), ("1-00:00:10", 86410)],
)
def test_time_spans_are_parsed(text, seconds):
    assert stop_conditions.seconds(text) == seconds


@pytest.mark.parametrize("text", ["", "soon", "1:2", "-5", "0", "5", "10:99:00", "5w"])
def test_invalid_time_spans_are_rejected(text):
    with pytest.raises(UsageError, match="--time-limit"):
        stop_conditions.seconds(text)


def test_the_earlier_of_the_time_limit_and_the_jobs_end_applies():
    now, begun = time.time(), time.monotonic()
    assert stop_conditions.deadline(None, {}) is None
    assert stop_conditions.deadline(
        "100", {"SLURM_JOB_END_TIME": str(int(now) + 60)}
    ) == pytest.approx(begun + 30, abs=9)
    assert stop_conditions.deadline(
        "10", {"SLURM_JOB_END_TIME": str(int(now) + 60)}
    ) == pytest.approx(begun + 10, abs=9)


def test_a_run_stops_early_enough_to_save_its_state():
    stopper = stop_conditions.Stopper(
        stop_conditions.Limits(deadline=time.monotonic() + 100), cycles=10
    )
    assert stopper.decide(1) == stop_conditions.GO_ON
    stopper.saved(30)
    assert stopper.decide(2) == stop_conditions.GO_ON
    stopper.saved(50)
    assert stopper.decide(3) == stop_conditions.STOP and stopper.reason
    assert stopper.decide(10) == stop_conditions.GO_ON, (
        "no checkpoint is needed after the last cycle"
    )


def test_checkpoints_are_saved_at_the_configured_interval():
    stopper = stop_conditions.Stopper(stop_conditions.Limits(every=3), cycles=9)
    decided = {cycle: one for cycle in range(1, 10) if (one := stopper.decide(cycle))}
    assert decided == {3: stop_conditions.SAVE, 6: stop_conditions.SAVE}
