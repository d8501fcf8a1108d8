"""Reports of real runs have their figures, work in a real browser, and install from a wheel."""

from __future__ import annotations

import hashlib
import inspect
import os
import re
import signal
import subprocess
import sys
import zipfile
from importlib import metadata
from pathlib import Path

import h5py
import numpy as np
import pytest
from packaging.requirements import Requirement
from packaging.version import Version

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

from healmpi_analysis.cli import main
from healmpi_analysis.figures.catalogue import makers, styled
from healmpi_analysis.groups import group_records
from healmpi_analysis.hubs.section import script
from healmpi_analysis.records import read_record, read_records
from healmpi_analysis.report import make_report
from healmpi_analysis.scenario import FAULT_FREE
from healmpi_analysis.sections import HEADINGS
from healmpi_analysis.source import find_sources
from support.analysis.analysis_browser import browser, look
from support.analysis.analysis_sample import CYCLES, NODES, config, tables, write
from support.analysis.studies import main_figure, result_of
from support.launch import ROOT, finish, healmpi_mpi, python, sets, start_forked, wait_until
from support.runs.simulate import execute

from healmpi.results.folder import PartsFolder

SMALL = [
    "run.nodes=24", "run.cycles=16", "data.dataset=synthetic", "data.samples=600", "model.name=logistic", "learner.optimizer=sgd",
    "learner.learning_rate=0.3", "evaluation.every=2", "results.save_models=true",
]  # fmt: skip
CRASH = ["faults.crash_hubs=all", "faults.crash_cycle=8"]
CHURN = ["faults.churn_fraction=0.1", "faults.churn_first_cycle=6", "faults.churn_last_cycle=9"]
RUNS = {
    "no fault 1.h5": [],
    "no fault 2.h5": ["run.seed=2"],
    "crash 1.h5": CRASH,
    "crash 2.h5": [*CRASH, "run.seed=2"],
    "churn.h5": CHURN,
    "overlay.h5": ["run.algorithm=elevator"],
}

EVERY_FIGURE = {
    "survive",
    "cost_bytes",
    "cost_models",
    "cost_seconds",
    "cost_front",
    "heal",
    "accuracy_classes",
    "accuracy_own",
    "hub_membership",
    "overlay",
    "topology",
    "in_degree",
    "traffic_kinds",
    "load",
    "time_ranks",
    "time_strong",
}


def all_pictures(groups):
    """Yield the figures of a report, except those that compare the faults of one task."""
    for name, make in makers(groups).items():
        if name not in ("costs", "heal"):
            yield from styled(make)


@pytest.fixture(scope="module")
def folder(tmp_path_factory) -> Path:
    """Execute runs in this process, and one on two ranks."""
    made = tmp_path_factory.mktemp("runs with a space")
    for name, more in RUNS.items():
        execute([*SMALL, *more], made / name)
    done = healmpi_mpi("openmpi", 2, "run", *sets(*SMALL), "-o", made / "two ranks.h5", cwd=made)
    assert done.code == 0, done.err
    return made


@pytest.fixture(scope="module")
def report(folder, tmp_path_factory) -> Path:
    """Write the report of these runs."""
    out = tmp_path_factory.mktemp("out") / "a report"
    assert main([str(folder), "-o", str(out), "-q", "--detailed", "1", "--question", "all"]) == 0
    return out


def kinds_of(pictures: Path) -> set[str]:
    return {re.sub(r"-\d+$", "", path.stem) for path in pictures.glob("*.png")}


def test_a_report_of_real_runs_has_every_figure(report):
    assert kinds_of(report / "figures") == EVERY_FIGURE
    for png in (report / "figures").glob("*.png"):
        assert png.read_bytes().startswith(b"\x89PNG") and png.with_suffix(
            ".svg"
        ).read_text().startswith("<?xml")
        assert len(png.with_suffix(".csv").read_text().splitlines()) > 1, png.stem


def test_every_table_exists_in_three_formats(report):
    names = {
        "answers",
        "accuracy",
        "time_to_accuracy",
        "traffic",
        "load",
        "time",
        "recovery",
        "healed",
        "strong_scaling",
        "consensus",
        "class_accuracy",
        "runs",
    }
    assert {path.stem for path in (report / "tables").iterdir()} == names
    assert {path.suffix for path in (report / "tables").iterdir()} == {".csv", ".md", ".tex"}


@pytest.mark.gate
def test_the_page_is_complete_and_readable_in_a_browser(report, tmp_path):
    with browser(tmp_path / "profile") as opened:
        narrow, wide = (look(opened, report / "index.html", width_px) for width_px in (390, 1280))
    for seen in (narrow, wide):
        assert seen["log"] == []
        assert seen["images"] == len(list((report / "figures").glob("*.png")))
        assert seen["broken"] == 0 and seen["outside"] == []
        assert seen["loose"] == [] and seen["scroll"] <= seen["width"], "the page scrolls sideways"
        assert seen["smallest_px"] >= 12
        # Figures are 5.2 in wide with text of 9 pt. At this width a letter is still about 8 px high.
        assert seen["narrowest_image"] >= 340
        assert seen["headings"] == [
            *(HEADINGS[name] for name in ("survive", "cost", "hubs", "heal", "machine")),
            "For your paper",
            "All tables",
            "Runs in this report",
        ]
        assert seen["early"] == 0, "folded figures are loaded only when they are unfolded"


def test_the_page_needs_nothing_from_outside(report):
    text = (report / "index.html").read_text()
    # The only script is the animation of the package, inside the page.
    assert re.findall(r"<script.*?</script>", text, re.DOTALL) == [f"<script>{script()}</script>"]
    assert not re.search(r'(?:src|href)="(?!data:|#|figures/|paper/)', text)
    assert all(
        (report / name).is_file()
        for name in re.findall(r'(?:src|href)="((?:figures|paper)/[^"]*)', text)
    )


def test_the_page_lists_the_runs_and_their_provenance(report, folder):
    text = (report / "index.html").read_text()
    scenarios = {read_record(folder / name).scenario for name in RUNS}
    assert FAULT_FREE in scenarios and len(scenarios) == 3
    for piece in (
        "All 7 runs are VALID",
        *scenarios,
        "faults.churn_fraction",
        "mpi_library",
        "crash 1.h5",
    ):
        assert piece in text, piece


def test_the_numbers_agree_with_the_figures_of_merit_of_healmpi(folder):
    learning = 0
    for path in find_sources([folder]):
        record = read_record(path)
        with h5py.File(path) as file:
            said = {name: value[()] for name, value in file["summary"].items()}
        series = record.series
        assert series["messages"].mean() == pytest.approx(said["messages_per_cycle"])
        assert series["bytes"].mean() == pytest.approx(said["bytes_per_cycle"])
        assert (
            series["live"].iloc[-1] == said["live_nodes"]
            and series["hubs"].iloc[-1] == said["hubs"]
        )
        if record.config["rule.name"] != "none":
            learning += 1
            assert record.accuracy.iloc[-1] == pytest.approx(said["accuracy_mean"])
            assert series["accuracy_std"].dropna().iloc[-1] == pytest.approx(
                said["accuracy_std"], abs=1e-7
            )
            assert series["model_messages"].mean() == pytest.approx(
                said["model_messages_per_cycle"]
            )
    assert learning


def test_a_run_that_was_killed_is_reported(tmp_path):
    out = tmp_path / "killed.h5"
    process = start_forked(
        [
            python(),
            "-m",
            "healmpi",
            "run",
            *sets(*SMALL, "run.cycles=1000000", "results.flush_every=5"),
            "-o",
            out,
        ],
        tmp_path,
    )
    seen = ""
    while not re.search(r"([6-9]|\d\d)/1000000", seen):
        letter = process.stderr.read(1)
        assert letter, seen
        seen += letter
    os.kill(process.pid, signal.SIGKILL)
    finish(process, 280)
    parts = PartsFolder(out)
    wait_until(lambda: not parts.is_running(), 280, "it has ended")
    assert not out.exists()
    record = read_record(out.with_name("killed.h5.parts"))
    assert len(record.series) >= 5 and len(record.series) % 5 == 0  # the cycles that were flushed
    assert record.series["live"].tolist() == [24] * len(record.series)
    made = make_report([tmp_path], tmp_path / "report", figures=False)
    assert (
        made.used == 1
        and "1 of 1 runs are not VALID and are included" in made.page.read_text()
        and "not merged, so there is no verdict" in made.page.read_text()
    )


# Runs without hubs, views or accuracy, and files that cannot be read.


def test_without_hubs_there_are_no_figures_of_hubs(tmp_path):
    settings = config(run__algorithm="gossip", faults__crash_hubs="none", run__seed=1)
    path = write(tmp_path / "gossip.h5", settings, hubs=False, hub_count=0, recorded=[0])
    names = {picture.name for picture in all_pictures(group_records([read_record(path)]))}
    assert names >= {"overlay", "topology", "in_degree", "traffic_kinds", "time_ranks"}
    assert not names & {"hub_membership", "load"}


def test_without_views_there_is_no_graph_and_without_accuracy_no_learning(tmp_path):
    accuracy = np.full_like(tables()["accuracy"], np.nan)
    path = write(
        tmp_path / "a.h5",
        recorded=[],
        accuracy=accuracy,
        model_crc32=np.zeros((6, NODES), np.uint32),
    )
    names = {picture.name for picture in all_pictures(group_records([read_record(path)]))}
    assert names == {"hub_membership", "traffic_kinds", "load", "time_ranks"}


def test_many_groups_are_spread_over_figures(tmp_path):
    for fanout in range(1, 18):
        write(tmp_path / f"{fanout}.h5", config(rule__fanout=fanout))
    records, _ = read_records(find_sources([tmp_path]))
    figures = makers(group_records(records), detailed=1)
    assert [picture.name for picture in styled(figures["heal"])] == ["heal-1", "heal-2", "heal-3"]
    assert [picture.name for picture in styled(figures["overlay"])] == ["overlay"]


def test_unreadable_and_invalid_files_are_named_and_left_out(tmp_path, capsys):
    runs = tmp_path / "runs"
    runs.mkdir()
    write(runs / "good.h5")
    write(runs / "bad.h5", config(run__seed=2), verdict="INVALID")
    write(runs / "newer.h5", version="2.0")
    (runs / "empty.h5").write_bytes(b"")
    assert main([str(runs), "-o", str(tmp_path / "out"), "-q", "--no-figures"]) == 0
    printed = capsys.readouterr()
    assert (
        "1 of 2 runs, 2 files cannot be read" in printed.out and printed.err.count("left out") == 2
    )
    text = (tmp_path / "out" / "index.html").read_text()
    assert (
        "1 of 2 runs are not VALID and are left out" in text
        and "rank 1 left no part file &lt;&amp;&gt;" in text
        and "has schema version 2.0" in text
    )
    assert (
        main([str(runs), "-o", str(tmp_path / "out"), "-q", "--no-figures", "--include-invalid"])
        == 0
    )
    assert "and are included in figures and tables" in (tmp_path / "out" / "index.html").read_text()


# The user's settings of matplotlib.


USERS = """
text.usetex: True
savefig.transparent: True
font.weight: bold
font.family: serif
axes.grid.axis: x
axes.prop_cycle: cycler(color=["red"])
axes.facecolor: yellow
path.sketch: (1, 100, 2)
savefig.bbox: tight
savefig.dpi: 30
svg.fonttype: none
xtick.direction: in
axes.xmargin: 0.4
backend: nonsense
no.such.key: 1
"""


def first_picture(path: Path) -> bytes:
    made = next(all_pictures(group_records([read_record(path)])))
    return made.png() + made.svg()


DRAW = f"""
import hashlib, sys
from healmpi_analysis.figures.catalogue import makers, styled
from healmpi_analysis.groups import group_records
from healmpi_analysis.records import read_record
{inspect.getsource(all_pictures)}
{inspect.getsource(first_picture)}
print(hashlib.sha256(first_picture(sys.argv[1])).hexdigest())
"""


@pytest.mark.parametrize(
    ("rc", "variables"),
    [
        (USERS.encode(), {"MPLBACKEND": "nonsense"}),
        (b"font.weight: b\xe9ld\n", {"MPLCONFIGDIR": "."}),
    ],
    ids=["another look", "no text"],
)
def test_the_users_matplotlib_settings_do_not_change_figures(tmp_path, rc, variables):
    (tmp_path / "matplotlibrc").write_bytes(rc)
    path = write(tmp_path / "a.h5")
    done = subprocess.run(
        [sys.executable, "-c", DRAW.replace(": Path", ""), path], cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True,
        timeout=280,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    assert done.stdout.strip() == hashlib.sha256(first_picture(path)).hexdigest()


def test_the_style_of_the_calling_program_does_not_change_figures_and_is_restored(tmp_path):
    import matplotlib

    (group,) = group_records([read_record(write(tmp_path / "a.h5"))])

    def first() -> bytes:
        return main_figure(group.runs).svg()

    plain = first()
    with matplotlib.rc_context(
        {"lines.linewidth": 9, "font.size": 30, "axes.grid.axis": "x", "figure.facecolor": "red"}
    ):
        assert first() == plain and matplotlib.rcParams["font.size"] == 30


# Content of the figures.


def lines_of(picture) -> dict[str, np.ndarray]:
    """Return label -> points of all labelled lines in a figure."""
    lines = [line for axes in picture.figure.axes for line in axes.get_lines()]
    return {
        str(line.get_label()): np.asarray(line.get_xydata())
        for line in lines
        if not str(line.get_label()).startswith("_")
    }


def test_a_crash_at_the_start_of_a_cycle_is_drawn_before_the_values_of_this_cycle(tmp_path):
    (axes,) = main_figure([read_record(write(tmp_path / "a.h5"))]).figure.axes
    (mark,) = [line.get_xdata()[0] for line in axes.get_lines() if line.get_gid() == "fault"]
    assert 2 < mark < 2.5


def central(path: Path) -> Path:
    """Write a run of one node that sends nothing, with the data and model of the other runs."""
    silent = {
        name: 0 * table
        for name, table in tables().items()
        if name.startswith(("messages", "bytes"))
    }
    changes = {name: table[:, :1] for name, table in (tables(lift=0.01) | silent).items()} | {
        "alive": np.ones((CYCLES, 1), np.int8)
    }
    changes |= {
        "accuracy": np.full((CYCLES, 1), 0.97, np.float32),
        "is_hub": np.zeros((CYCLES, 1), np.int8),
    }
    write(
        path,
        config(run__algorithm="upper", run__nodes=1, faults__crash_hubs="none"),
        nodes=1,
        ranks=1,
        hub_count=0,
        **changes,
    )
    return path


def test_centralized_training_is_a_line_in_every_figure_of_accuracy(tmp_path):
    paths = [
        write(tmp_path / "a.h5"),
        write(tmp_path / "b.h5", config(faults__crash_hubs="none")),
        central(tmp_path / "c.h5"),
    ]
    records = [read_record(path) for path in paths]
    for axes in main_figure(records).figure.axes:
        (upper,) = [line for line in axes.lines if line.get_label() == "upper, all data"]
        assert upper.get_ydata() == pytest.approx([0.97] * CYCLES, abs=1e-6)
    for picture in styled(makers(group_records(records))["costs"]):
        assert lines_of(picture)["upper, all data (n=1)"][:, 1] == pytest.approx(0.97)
        assert "one node with all data" in picture.caption
    assert result_of(tmp_path).matrix.rows()[-1] == ["upper", "0.970", "-"]


def test_a_report_of_centralized_training_alone_has_a_figure(tmp_path):
    assert "upper" in lines_of(main_figure([read_record(central(tmp_path / "c.h5"))]))


def test_figures_of_skew_appear_if_it_was_recorded(tmp_path):
    own = tables()["accuracy"]
    classes = np.linspace(0, 1, 3 * CYCLES, dtype=np.float32).reshape(CYCLES, 3)
    path = write(tmp_path / "a.h5", own_accuracy=own, class_accuracy=classes)
    figures = makers(group_records([read_record(path)]))
    drawn = styled(figures["accuracy_classes"]) + styled(figures["score_own"])
    pictures = {picture.name: picture for picture in drawn}
    assert lines_of(pictures["accuracy_classes"])["heal (n=1)"].tolist() == pytest.approx(
        np.array([[0, 15 / 17], [1, 16 / 17], [2, 1]])
    )
    assert "accuracy_own" in pictures


# Installation.


def dependencies(name: str) -> set[str]:
    """Return the packages that an installed package needs, directly or not, and its own name."""
    found, open_ones = set(), [name]
    while open_ones:
        found.add(one := open_ones.pop())
        needed = map(Requirement, metadata.requires(one) or ())
        names = {
            need.name for need in needed if not need.marker or need.marker.evaluate({"extra": ""})
        }
        open_ones += names - found
    return found


def lend(names: set[str], folder: Path) -> None:
    """Put links to installed packages into a folder, which takes much less time than pip."""
    for name in names:
        found = metadata.distribution(name)
        for top in {file.parts[0] for file in found.files} - {"..", "__pycache__"}:
            if not (folder / top).exists():
                (folder / top).symlink_to(found.locate_file(top))


def test_the_packages_install_alone_and_together(tmp_path):
    """The analysis package works without healmpi, torch and MPI, and in one environment with
    healmpi, whichever is installed first.
    """
    # An import would fail if another test has imported distutils.
    setuptools = next(iter(metadata.distributions(name="setuptools")), None)
    if setuptools is None or Version(setuptools.version) < Version("77"):
        pytest.skip("no setuptools that can build the wheels")
    source, place, path = tmp_path / "source", tmp_path / "laptop", write(tmp_path / "a.h5")
    source.mkdir()  # a copy, since a build creates folders in it
    for name in ("pyproject.toml", "README.md", "LICENSE", "healmpi", "analysis"):
        subprocess.run(["cp", "-r", ROOT / name, source], check=True)

    def command(*words: str | Path) -> str:
        clean = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
        done = subprocess.run(
            words, cwd=source, env=clean, capture_output=True, text=True, timeout=280
        )
        assert done.returncode == 0, f"{words}\n{done.stdout}\n{done.stderr}"
        return done.stdout

    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check"]
    plain = ["--quiet", "--no-deps", "--no-index"]
    command(*pip, "wheel", *plain, "--no-build-isolation", "-w", tmp_path, ".", "./analysis")
    (both,), (analysis,) = (
        [*tmp_path.glob(f"{name}-*.whl")] for name in ("healmpi", "healmpi_analysis")
    )
    shipped = {
        str(one.relative_to(ROOT / "analysis"))
        for kind in ("py", "toml", "md", "js")
        for one in (ROOT / "analysis" / "healmpi_analysis").rglob(f"*.{kind}")
    }
    with zipfile.ZipFile(both) as wheel:
        assert shipped < set(wheel.namelist()) and "healmpi/__main__.py" in wheel.namelist()
    with zipfile.ZipFile(analysis) as wheel:
        assert shipped < set(wheel.namelist())
        assert not [name for name in wheel.namelist() if name.startswith("healmpi/")]

    command(sys.executable, "-m", "venv", "--without-pip", place)
    (site,) = place.glob("lib/python*/site-packages")
    install = [*pip, "--python", place / "bin" / "python", "install", *plain, "--no-compile"]
    command(*install, analysis)
    (facts,) = site.glob("healmpi_analysis-*.dist-info")
    declared = {need.name for need in map(Requirement, metadata.PathDistribution(facts).requires)}
    needed = set().union(*map(dependencies, declared))
    assert "matplotlib" in declared and not needed & {"torch", "mpi4py", "healmpi"}
    lend(needed, site)

    report = place / "bin" / "healmpi-report"
    command(report, path, "-o", tmp_path / "report", "--no-figures")
    assert (tmp_path / "report" / "index.html").exists()
    assert "Published and measured" in command(report, "published", path)
    command(*pip, "--python", place / "bin" / "python", "uninstall", "--yes", "healmpi-analysis")
    for later in (both, analysis):
        command(*install, "--force-reinstall", later)
        assert "no difference seen" in command(report, "compare", path, path)
        assert "cycles = 30" in command(place / "bin" / "healmpi", "run", "--dry-run")
