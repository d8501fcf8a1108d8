"""`healmpi check-reference` compares results with references, which an installation includes."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest
from support.launch import ROOT, finish, healmpi, healmpi_mpi, sets, start

from healmpi.cli import dispatch
from healmpi.config.configuration import Config
from healmpi.finished_runs import reference_check, reference_file
from healmpi.suites import suite_file

SMALL = sets("data.dataset=synthetic", "data.samples=200", "model.name=logistic", "run.cycles=4")
CRASH = sets("faults.crash_cycle=2", "faults.crash_hubs=all")


@pytest.fixture(scope="module")
def folder(tmp_path_factory) -> Path:
    """Return a folder with the run mine/a.h5 and its reference mine.jsonl."""
    made = tmp_path_factory.mktemp("references")
    assert healmpi("run", *SMALL, *CRASH, "-o", "mine/a.h5", cwd=made).code == 0
    done = healmpi("check-reference", "mine", "--write", "mine.jsonl", cwd=made)
    assert (done.code, done.out) == (0, "wrote mine.jsonl: 1 reference\n"), done
    return made


@pytest.fixture
def check(folder, capsys):
    """Return a function that checks results. It returns the exit code, and the output as one line."""

    def run(results: Path = folder / "mine", against: Path = folder / "mine.jsonl"):
        code = dispatch.main(["check-reference", str(results), "--reference", str(against)])
        return code, " ".join("".join(capsys.readouterr()).split())

    return run


def edited(folder: Path, path: Path, **fields) -> Path:
    """Write the reference with other entries in some fields, and with the right SHA-256."""
    (one,) = reference_file.read(folder / "mine.jsonl")
    changed = {name: getattr(one, name) | entries for name, entries in fields.items()}
    path.write_bytes(reference_file.encoded([one._replace(**changed)]))
    return path


# References.


def test_the_included_references_cover_the_suite_s_and_the_main_job():
    configs = {f"S/{one.name}": one.config for one in suite_file.load("S").experiments}
    for name in ("heal", "heal+"):
        main = Config.load(str(ROOT / "jobs" / "main.toml"), [f"run.algorithm={name}"])
        configs[f"main/{name}"] = main.resolve(8)
    assert {one.name: one.configuration for one in reference_file.read(reference_file.SHIPPED)} == {
        name: reference_check.configuration_of(config.identity())
        for name, config in configs.items()
    }


def test_runs_of_the_suite_s_agree_with_the_included_references(tmp_path):
    """If a change alters results on purpose, CONTRIBUTING.md says how to renew the references."""
    only = ["spambase-gossip-crash30-s2", "skewed-heal+-hubs-s3"]
    assert healmpi("suite", "S", "--only", *only, "-o", "S", cwd=tmp_path).code == 0
    done = healmpi("check-reference", "S", cwd=tmp_path)
    assert done.code == 0 and "S: 2 of its 99 references matched\nVALID\n" in done.out, done


@pytest.mark.mpi
def test_other_ranks_and_other_recording_give_the_same_bits(check, tmp_path):
    free = sets("results.views_every=0", "results.audit=off", "limits.step_timeout_s=280")
    done = healmpi_mpi("mpich", 2, "run", *SMALL, *CRASH, *free, "-o", "b.h5", cwd=tmp_path)
    assert done.code == 0, done
    code, text = check(tmp_path)
    assert (
        code == 0 and "same bits as the reference: 1 run" in text and "intervals were" not in text
    )


def test_a_data_file_counts_by_its_content_and_not_by_its_path(tmp_path):
    def configuration(name: str, last: int) -> str:
        (tmp_path / name).write_text("".join(f"{n},{n % 2}\n" for n in (*range(99), last)))
        config = Config.load(None, [f"data.file={tmp_path / name}"]).resolve()
        return reference_check.configuration_of(config.identity())

    assert configuration("a.csv", 1) == configuration("b.csv", 1) != configuration("c.csv", 2)


def test_a_file_of_references_fails_if_any_bit_is_changed(folder, check, tmp_path):
    content, path = (folder / "mine.jsonl").read_bytes(), tmp_path / "changed.jsonl"
    for bit in range(8 * len(content)):
        changed = bytearray(content)
        changed[bit // 8] ^= 1 << bit % 8
        with path.open("r+b" if bit else "wb") as file:
            file.write(changed)
        with pytest.raises(reference_file.Unusable):
            reference_file.read(path)
    code, text = check(against=path)
    assert code == 3 and "is damaged" in text


@pytest.mark.parametrize("name", reference_check.BITS)
def test_a_digest_that_differs_by_one_bit_fails_on_the_same_platform(folder, check, tmp_path, name):
    (one,) = reference_file.read(folder / "mine.jsonl")
    bits = {name: f"{int(one.bits[name], 16) ^ 1:016x}"}
    code, text = check(against=edited(folder, tmp_path / "a", bits=bits))
    assert code == 3 and f"the bits of its {name} differ" in text and "INVALID: 1 of 1" in text


def test_on_another_platform_the_intervals_decide_and_the_output_says_so(folder, check, tmp_path):
    other = {"bits": {"models": "0" * 16}, "platform": {"cpu_capability": "SVE"}}
    code, text = check(against=edited(folder, tmp_path / "a", **other))
    assert code == 0 and "same bits as the reference: 0 runs" in text
    assert "only intervals were checked: 1 run, because cpu_capability is" in text
    higher = {"accuracy_mean": [1.5, 1.4, 1.6]}
    code, text = check(against=edited(folder, tmp_path / "b", **other, figures=higher))
    assert code == 3 and "outside of 1.4 to 1.6" in text


def test_another_configuration_a_damaged_file_and_an_unfinished_run_fail(folder, check, tmp_path):
    assert healmpi("run", *SMALL, "-o", "other.h5", cwd=tmp_path).code == 0
    (tmp_path / "cut.h5").write_bytes((folder / "mine" / "a.h5").read_bytes()[:-999])
    (tmp_path / "half.h5.stop").touch()
    assert healmpi("run", *SMALL, *CRASH, "-o", "half.h5", cwd=tmp_path).code == 75
    assert healmpi("merge", "half.h5", cwd=tmp_path).code == 0
    shutil.copy(folder / "mine" / "a.h5", tmp_path)
    code, text = check(tmp_path)
    assert code == 3 and "INVALID: 3 of 4 runs failed" in text
    assert "other.h5 has a configuration for which there is no reference" in text
    assert "half.h5 is not valid" in text and "cut.h5" in text


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("check-reference absent", "RESULTS = 'absent' is not allowed: expected a results file"),
        ("check-reference .", "a folder with files that end in .h5"),
        ("check-reference mine --reference absent", "--reference = 'absent'"),
        ("check-reference mine --write mine.jsonl", "expected a new file"),
        ("check-reference mine --write new --margin nan", "--margin = nan"),
        ("check-reference mine --margin 0.1", "together with --write"),
        ("jobs mine.jsonl", "FOLDER = 'mine.jsonl' is not allowed"),
        ("run --preset heal", "'heal' is not allowed: expected main"),
        ("run --preset main other.toml", "not allowed with argument"),
    ],
)
def test_wrong_usage_is_named(folder, capsys, monkeypatch, words, reason):
    monkeypatch.chdir(folder)
    assert dispatch.main(words.split()) == 2
    out, err = capsys.readouterr()
    assert out == "" and reason in err and len(err.splitlines()) == 1


# Outside the checkout.


def files_in(folder: Path) -> set[str]:
    return {str(path.relative_to(folder)) for path in folder.rglob("*") if path.is_file()}


@pytest.mark.mpi
def test_an_installed_source_distribution_has_the_main_job_scripts_and_references(tmp_path):
    """The new environment borrows the other packages, and has a space in its path."""
    source, place, site = tmp_path / "source", tmp_path / "new env", tmp_path / "site"
    source.mkdir()
    for name in ("pyproject.toml", "README.md", "LICENSE", "healmpi", "analysis", "jobs"):
        subprocess.run(["cp", "-r", ROOT / name, source], check=True)

    def command(*words: str | Path, cwd: Path = tmp_path, **environment: str) -> str:
        done = finish(start(list(words), cwd, PYTHONPATH="", **environment), 280)
        assert done.code == 0, done
        return done.out

    build = "import sys, setuptools.build_meta as meta; meta.build_sdist(sys.argv[1])"
    command(sys.executable, "-c", build, tmp_path, cwd=source)
    shutil.rmtree(source)
    (archive,) = tmp_path.glob("*.tar.gz")
    command(sys.executable, "-m", "venv", "--without-pip", place)
    python = place / "bin" / "python"
    (packages,) = place.glob("lib/python*/site-packages")
    (packages / "borrowed.pth").write_text(sysconfig.get_path("purelib"))
    alone = ["--no-deps", "--no-index", "--no-build-isolation", "--ignore-installed"]
    quick = ["--no-cache-dir", "--no-compile", "--disable-pip-version-check"]
    command(python, "-m", "pip", "install", *alone, *quick, archive)

    main = Config.load(str(ROOT / "jobs" / "main.toml")).resolve().hash()
    assert main in command(python, "-m", "healmpi", "run", "--preset", "main", "--dry-run")
    command(python, "-m", "healmpi", "jobs", site)
    assert dispatch.main(["jobs", str(tmp_path / "from checkout")]) == 0
    assert files_in(site) == files_in(tmp_path / "from checkout") > {"jobs/slurm/functions.sh"}
    assert str(python) in (site / "jobs" / "reframe" / "healmpi_checks.py").read_text()
    # Without Slurm, a script takes the number of ranks from this variable.
    job = {"SLURM_NTASKS": "1", "OUT": "a.h5", "PATH": f"{sys.prefix}/bin:{os.environ['PATH']}"}
    no_torch = sets("run.algorithm=elevator", "run.cycles=10")
    printed = command("bash", "jobs/slurm/single-node.sh", *no_torch, cwd=site, **job)
    assert "\nVALID\n" in printed
    assert (packages / "healmpi" / "suites" / reference_file.SHIPPED.name).exists()
