"""healmpi checks the rules of docs/classes.md, and says whether runs are their class."""

import gzip
import json
import shlex
import shutil
import struct
from pathlib import Path

import h5py
import pytest
from healmpi_analysis.report import make_report
from support.launch import ROOT, healmpi, healmpi_mpi, sets

from healmpi.cli import class_lines, dispatch
from healmpi.config.configuration import Config
from healmpi.datasets.images.idx import IDX_NAMES
from healmpi.job.ranks import Ranks, Refused
from healmpi.results import class_claim, info
from healmpi.results.class_claim import Claim
from healmpi.settings import UsageError
from healmpi.suites import class_data, classes, suite_file
from healmpi.suites.run_suite import Outcome

RUN = "spambase-heal-none-s1"
ONE_OF_S = "part of class S, revision 1: 1 of its 99 runs"
MAIN_FILE = ROOT / "jobs" / "main.toml"
FASHION = Path("/usr/share/datasets/fashion-mnist")


def statement_on(name, *overrides, ranks=1, only=(), seeds=(), spread=None):
    """What would be said about a suite whose runs all end VALID."""
    suite = suite_file.load(name, overrides, ranks, only, seeds=seeds).spreading(spread)
    return class_claim.statement(classes._claims(suite, suite.experiments, ranks))


def words(text):
    """A text without its line breaks."""
    return " ".join(text.split())


def class_c():
    (experiment,) = suite_file.load("C", ranks=4).experiments
    return experiment.config


# Options.


@pytest.mark.parametrize(
    ("name", "ranks", "expected"),
    [
        ("S", 3, "class S, revision 1"),
        ("W", 1, "class W, revision 1"),
        ("A", 2, "class A, revision 1"),
        ("B", 500, "class B, revision 1"),
        ("C", 4, "class C, revision 2"),
        ("C", 1024, "class C, revision 2"),
    ],
)
def test_an_unchanged_class_is_that_class(name, ranks, expected):
    assert statement_on(name, ranks=ranks) == expected


@pytest.mark.parametrize(
    "override",
    [
        "learner.threads=2",
        "learner.kind=vmap",
        "learner.device=cuda",
        "results.audit=off",
        "results.headline=true",
        "limits.step_timeout_s=5",
        "run.cycles=20",
        "run.seed=2",
        "run.algorithm=gossip",
    ],
)
def test_a_change_that_the_rules_allow_or_that_gives_a_run_of_the_class_keeps_it(override):
    assert statement_on("S", override, only=[RUN]) == ONE_OF_S


@pytest.mark.parametrize(
    ("override", "reason"),
    [
        ("run.cycles=21", "run.cycles = 21 (the class has 20)"),
        ("run.seed=7", "run.seed = 7 (the class has 1, 2, 3)"),
        ("run.placement=block", 'run.placement = "block" (the class has "cyclic")'),
        ("run.algorithm=allreduce", 'run.algorithm = "allreduce" (the class has "heal")'),
        ("evaluation.every=0", "evaluation.every = 0 (the class has 1)"),
        ("learner.precision=bfloat16", 'learner.precision = "bfloat16" (the class has "float32")'),
        ("model.factory=torch.nn:Linear", 'model.factory = "torch.nn:Linear" (the class has none)'),
    ],
)
def test_a_change_that_the_rules_forbid_is_named(override, reason):
    assert statement_on("S", override, only=[RUN]) == f"not class S, because {reason}"


def test_fewer_seeds_are_a_part_of_the_class_and_other_seeds_are_none():
    only = ["spambase-heal-none-*"]
    fewer = statement_on("S", only=only, seeds=[3, 1])
    assert fewer == "part of class S, revision 1: 2 of its 99 runs"
    other = statement_on("S", only=only, seeds=[1, 4])
    assert other == "not class S, because in 1 of 2 runs, run.seed = 4 (the class has 1, 2, 3)"


@pytest.mark.parametrize(
    ("ranks", "spread", "size"),
    [
        (1, None, "4 nodes on 1 rank"),
        (3, None, "4 nodes on 3 ranks"),
        (8, "never", "8 nodes on 1 rank"),
    ],
)
def test_class_c_needs_a_rank_for_each_node(ranks, spread, size):
    rule = "the class has one node on each of at least 4 ranks"
    expected = f"not class C, because it has {size} ({rule})"
    assert statement_on("C", ranks=ranks, spread=spread) == expected


def test_class_c_needs_its_figures():
    expected = "not class C, because results.headline = false (the class has true)"
    assert statement_on("C", "results.headline=false", ranks=4) == expected


@pytest.mark.parametrize(
    ("more_cycles", "later_crash", "every", "named"),
    [
        (40, 40, None, None),
        (40, 40, 0, None),
        (40, 40, 10_000, None),
        (40, 40, 7, "evaluation.every"),
        (40, 30, None, "run.cycles"),
        (40, 0, None, "run.cycles"),
        (-10, -10, None, "run.cycles"),
    ],
)
def test_class_c_may_run_longer_before_its_crash(more_cycles, later_crash, every, named):
    usual = class_c()
    overrides = [
        f"run.cycles={usual.run.cycles + more_cycles}",
        f"faults.crash_cycle={usual.faults.crash_cycle + later_crash}",
        f"evaluation.every={usual.evaluation.every if every is None else every}",
    ]
    expected = f"not class C, because {named} = " if named else "class C, revision 2"
    assert statement_on("C", *overrides, ranks=4).startswith(expected)


def test_the_advice_to_run_longer_keeps_class_c_also_the_second_time():
    overrides, crash_cycles = ["learner.threads=2"], []
    for _ in range(2):
        suite = suite_file.load("C", overrides, 4)
        call = class_lines.Call(suite, Path("/my results"), overrides, 4)
        advice = class_lines.how_to_run_longer(call, suite.experiments[0].config)
        command = shlex.split(advice.splitlines()[1])
        assert command[:4] == ["healmpi", "suite", "C", "-o"]
        assert command[4].startswith("/my results-")
        overrides = command[6::2]
        assert overrides[0] == "learner.threads=2" and len(overrides) == 4
        assert statement_on("C", *overrides, ranks=4) == "class C, revision 2"
        crash_cycles.append(
            suite_file.load("C", overrides, 4).experiments[0].config.faults.crash_cycle
        )
    before = class_c().faults.crash_cycle - 1
    assert crash_cycles == [2 * before + 1, 4 * before + 1]


@pytest.mark.parametrize(
    ("overrides", "tf32", "expected"),
    [
        ([], "1", "the main job, revision 1"),
        (["run.algorithm=heal+", "learner.device=cuda"], "0", "the main job, revision 1"),
        (
            ["learner.device=cuda"],
            "1",
            "not the main job, because TORCH_ALLOW_TF32_CUBLAS_OVERRIDE=1",
        ),
        (["run.algorithm=gaia"], "0", 'not the main job, because run.algorithm = "gaia"'),
    ],
)
def test_the_main_job_has_two_algorithms_and_no_tf32(overrides, tf32, expected, monkeypatch):
    monkeypatch.setenv("TORCH_ALLOW_TF32_CUBLAS_OVERRIDE", tf32)
    config = Config.load(str(MAIN_FILE), overrides).resolve()
    claim = class_claim.parsed(classes.judged_main_job(config, MAIN_FILE, Ranks()).claim)
    assert class_claim.statement([claim]).startswith(expected)


# Ends of runs.


@pytest.mark.parametrize(
    ("is_complete", "is_valid", "expected"),
    [
        (True, True, "class C, revision 2"),
        (True, False, "not class C, because the run is not VALID"),
        (False, False, "not class C, because the run is not complete"),
    ],
)
def test_only_a_complete_and_valid_run_is_its_class(is_complete, is_valid, expected):
    provenance = {"benchmark_class": Claim("C", 2, "heal-s1", 1).text}
    claim = class_claim.of_results(provenance, is_complete, is_valid)
    assert class_claim.statement([claim]) == expected


@pytest.mark.parametrize("stored", ["", "[]", '{"name": "C"}', 3])
def test_a_claim_that_cannot_be_read_claims_nothing(stored):
    assert class_claim.stored_in({"benchmark_class": stored}) is None


def test_a_suite_with_a_failed_run_is_not_its_class():
    suite = suite_file.load("S", only=["spambase-heal-none-s[12]"])
    outcomes = [Outcome(suite.experiments[0]), Outcome(suite.experiments[1], "no space left")]
    call = class_lines.Call(suite, Path("S"), [], 1)
    lines = class_lines.of_suite(call, outcomes, {RUN: Claim("S", 1, RUN, 99)})
    assert lines == ["not class S, because in 1 of 2 runs, the run has failed"]


# Data.


def write_made_up(folder):
    folder.mkdir()
    for name in IDX_NAMES:
        images = struct.pack(">4i", 2051, 10, 28, 28) + bytes(10 * 28 * 28)
        labels = struct.pack(">2i", 2049, 10) + bytes(range(10))
        (folder / name).write_bytes(images if "images" in name else labels)


def test_made_up_files_do_not_pass_as_mnist(tmp_path):
    write_made_up(tmp_path / "mnist")
    suite = suite_file.load("A", [f"data.folder={tmp_path}"], only=["*-heal-common-s1"])
    with pytest.raises(Refused, match=r"mnist/train-images-idx3-ubyte.* needs the true 'mnist'"):
        classes.judged_suite(suite, (), True, Ranks())


def test_missing_data_are_refused_before_any_run(tmp_path):
    only = ["--only", "*-heal-common-s1"]
    done = healmpi("suite", "A", *only, *sets("data.folder=."), "-o", "A", cwd=tmp_path)
    assert done.code == 2 and "for 'mnist', expected a folder that contains" in done.err
    assert not list((tmp_path / "A").iterdir())


def test_data_folder_skips_embedded_data_only_if_the_suite_reads_a_folder():
    suite = suite_file.load("A", ["data.folder=/data"], only=["*-heal-common-s1"])
    folders = {one.config.data.dataset: one.config.data.folder for one in suite.experiments}
    assert folders == {"spambase": "", "mnist": "/data"}
    with pytest.raises(UsageError, match=r"data\.folder"):
        suite_file.load("S", ["data.folder=/data"], only=[RUN])


@pytest.mark.skipif(not FASHION.is_dir(), reason="needs Debian's dataset-fashion-mnist")
def test_fashion_mnist_passes_packed_and_plain_but_not_as_mnist(tmp_path):
    for name in IDX_NAMES:
        (tmp_path / name).write_bytes(gzip.decompress((FASHION / f"{name}.gz").read_bytes()))

    def check(dataset, folder):
        overrides = [f"data.dataset={dataset}", f"data.folder={folder}"]
        class_data.check([Config.load(None, overrides).resolve()])

    check("fashion-mnist", FASHION)
    check("fashion-mnist", tmp_path)
    with pytest.raises(UsageError, match="this file belongs to 'fashion-mnist'"):
        check("mnist", tmp_path)


@pytest.mark.parametrize(
    ("dataset", "file"), [("spambase", "spambase.csv.gz"), ("mnist10k", "mnist10k.npz")]
)
def test_embedded_data_with_one_changed_bit_are_refused(dataset, file, tmp_path, monkeypatch):
    config = Config.load(None, [f"data.dataset={dataset}"]).resolve()
    class_data.check([config])
    content = bytearray((ROOT / "healmpi" / "data" / file).read_bytes())
    content[1000] ^= 1
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / file).write_bytes(content)
    monkeypatch.setattr(class_data.resources, "files", lambda package: tmp_path)
    with pytest.raises(UsageError, match="install healmpi again"):
        class_data.check([config])


# Output, results and report.


@pytest.mark.smoke
def test_output_results_and_report_say_which_part_of_the_class_was_run(tmp_path):
    done = healmpi("suite", "S", "--only", RUN, "-o", "S", cwd=tmp_path)
    assert done.out.startswith("Published algorithms on 20 nodes") and f"\n{ONE_OF_S}\n" in done.out
    path = tmp_path / "S" / f"{RUN}.h5"
    assert info.describe(path).count(ONE_OF_S) == 1
    with h5py.File(path) as file:
        stored = json.loads(file["provenance"].attrs["benchmark_class"])
        assert stored == {"name": "S", "revision": 1, "run": RUN, "runs": 99, "breaches": []}
        assert file["summary"].attrs["notes"][0] == ONE_OF_S
    report = make_report([path.parent], tmp_path / "report", figures=False)
    assert f"This is {ONE_OF_S}." in report.page.read_text() and ONE_OF_S in report.answer


def test_a_changed_class_says_so_first_and_last_and_loses_its_title(tmp_path):
    done = healmpi("suite", "S", "--only", RUN, *sets("run.cycles=2"), "-o", "S", cwd=tmp_path)
    expected = "not class S, because run.cycles = 2 (the class has 20)"
    assert done.code == 0 and expected in done.err and expected in done.out
    assert expected in info.describe(tmp_path / "S" / f"{RUN}.h5")
    page = make_report([tmp_path / "S"], tmp_path / "report", figures=False).page.read_text()
    assert f"This is {expected}." in page
    assert "Published algorithms" not in page + done.out


def test_a_copy_of_a_class_is_none_and_its_results_do_not_become_one(tmp_path):
    shutil.copy(ROOT / "healmpi" / "suites" / "S.toml", tmp_path)
    copy = healmpi("suite", "S.toml", "--only", RUN, "-o", "S", cwd=tmp_path)
    assert copy.code == 0
    assert "class S" not in copy.out + info.describe(tmp_path / "S" / f"{RUN}.h5")
    again = healmpi("suite", "S", "--only", RUN, "-o", "S", cwd=tmp_path)
    assert "not class S, because the results were not started as revision 1" in again.out


def test_a_class_without_a_headline_prints_a_command_that_keeps_the_class(
    tmp_path, monkeypatch, capsys
):
    """Here class C is a tiny suite, with too few cycles for an interval."""
    base = {
        "run": {"nodes": 4, "cycles": 6},
        "faults": {"crash_cycle": 4, "crash_hubs": "all"},
        "data": {"dataset": "synthetic", "samples": 100},
        "results": {"headline": True},
    }
    monkeypatch.setattr(suite_file, "read", lambda name: {"base": base, "axes": {"seed": [1]}})
    assert dispatch.main(["suite", "C", "-o", str(tmp_path / "C")]) == 0
    out = capsys.readouterr().out
    (advice,) = [line for line in out.splitlines() if line.startswith("    healmpi suite")]
    assert dispatch.main(shlex.split(advice)[1:]) == 0
    assert "\nclass C, revision 2\nresults: " in capsys.readouterr().out
    with h5py.File(tmp_path / "C-9-cycles" / "s1.h5") as file:
        assert file["cycles/cycle"][-1] == 9


def test_what_any_job_of_a_resumed_run_has_broken_stays_broken(tmp_path):
    def statement_after(cycles, *more):
        options = sets(
            "learner.local_steps=1", "data.test_samples=20", f"run.cycles={cycles}", *more
        )
        command = "run", "--preset", "main", "--keep-state", "--resume", "-o", "main.h5"
        done = healmpi(*command, *options, cwd=tmp_path)
        assert done.code == 0, done.err
        return info.describe(tmp_path / "main.h5").rpartition("\n\n")[2]

    assert "evaluation.every" not in statement_after(10)
    second = words(statement_after(11, "evaluation.every=5"))
    assert "; evaluation.every = 5 (the class has 1)" in second
    assert "before it was resumed, run.cycles = 10 (the class has 30)" in second
    statement_after(12)
    with h5py.File(tmp_path / "main.h5") as file:
        breaches = json.loads(file["provenance"].attrs["benchmark_class"])["breaches"]
    assert "before it was resumed, evaluation.every = 5 (the class has 1)" in breaches
    assert "before it was resumed, run.cycles = 10 (the class has 30)" in breaches


@pytest.mark.mpi
def test_runs_that_single_ranks_take_keep_the_class_but_not_its_speed(tmp_path):
    only = "--only", "spambase-heal-none-s[12]"
    done = healmpi_mpi(
        "openmpi", 2, "suite", "S", *only, "--spread", "never", "-o", "S", cwd=tmp_path
    )
    assert "part of class S, revision 1: 2 of its 99 runs" in done.out, done.err
    assert "has the speed of one process" in words(done.out)
