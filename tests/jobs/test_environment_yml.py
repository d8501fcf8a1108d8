"""environment.yml, the recipes and analysis/pyproject.toml agree with pyproject.toml."""

import re
import tomllib

import healmpi_analysis
from support.launch import ROOT

import healmpi

CONDA_NAMES = {"torch": "pytorch-cpu"}
CONDA_ALONE = {"pip"}  # installs healmpi itself
EXTRAS = ("openmpi", "analysis", "benchmarks")


def required() -> dict[str, str]:
    """Return the requirements of pyproject.toml: name in conda -> version range."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    wanted = {"python": project["requires-python"]}
    lists = [
        project["dependencies"],
        *(project["optional-dependencies"][extra] for extra in EXTRAS),
    ]
    for requirement in (one for some in lists for one in some if not one.startswith("healmpi[")):
        name, versions = split(requirement)
        assert wanted.setdefault(CONDA_NAMES.get(name, name), versions) == versions, (
            f"{name}: pyproject.toml has two different version ranges"
        )
    return wanted


def offered() -> dict[str, str]:
    """Return the packages of environment.yml, whose lines are simple enough to read without a YAML
    parser.
    """
    text = (ROOT / "environment.yml").read_text().partition("\ndependencies:\n")[2]
    lines = [
        line.strip()
        for line in text.splitlines()
        if line.strip() and not line.strip().startswith("#")
    ]
    assert all(line.startswith("- ") for line in lines), lines
    return dict(split(line.removeprefix("- ")) for line in lines)


def split(requirement: str) -> tuple[str, str]:
    name, versions = re.fullmatch(r"([A-Za-z0-9_-]+)\s*([<>=!~][^;]*)?", requirement).groups()
    return name.lower(), (versions or "").replace(" ", "")


def test_the_conda_environment_has_the_packages_and_versions_of_pyproject():
    assert {
        name: versions for name, versions in offered().items() if name not in CONDA_ALONE
    } == required()


def test_the_conda_environment_uses_only_conda_forge():
    text = (ROOT / "environment.yml").read_text()
    assert re.search(r"^channels:\n  - conda-forge\n  - nodefaults\n", text, re.MULTILINE)


def test_the_analysis_package_has_the_version_and_packages_of_healmpi_without_torch():
    whole, alone = (
        tomllib.loads((ROOT / place / "pyproject.toml").read_text()) for place in (".", "analysis")
    )
    project = whole["project"]
    wanted = {*project["dependencies"], *project["optional-dependencies"]["analysis"]}
    only_for_runs = (
        "torch",
        "pyzmq",
        "cryptography",
        "threadpoolctl",
        "pyarrow",
        "charset-normalizer",
        "numba",
        "llvmlite",
    )
    assert set(alone["project"]["dependencies"]) == {
        one for one in wanted if split(one)[0] not in only_for_runs
    }
    assert alone["project"]["requires-python"] == project["requires-python"]
    assert healmpi_analysis.__version__ == healmpi.__version__


def test_the_citation_and_the_changelog_have_the_version_of_healmpi():
    citation = (ROOT / "CITATION.cff").read_text()
    cited = re.search(r"^version: (\S+)\ndate-released: (\S+)$", citation, re.M)
    newest = re.search(r"^## \[([\d.]+)\] - (\S+)$", (ROOT / "CHANGELOG.md").read_text(), re.M)
    assert cited.groups() == newest.groups() and cited[1] == healmpi.__version__


def lowest(*extras: str) -> dict[str, str]:
    """Return name -> lowest version of what builds and runs healmpi with these extras."""
    whole = tomllib.loads((ROOT / "pyproject.toml").read_text())
    project = whole["project"]
    needs = [f"python{project['requires-python']}", *whole["build-system"]["requires"]]
    needs += project["dependencies"]
    needs += [one for extra in extras for one in project["optional-dependencies"][extra]]
    return {name: versions.removeprefix(">=") for name, versions in map(split, needs)}


def test_the_conda_recipe_has_the_version_packages_and_commands_of_pyproject():
    text = (ROOT / "jobs/packaging/conda/recipe.yaml").read_text().replace("- pytorch ", "- torch ")
    text = text.replace("- matplotlib-base ", "- matplotlib ")
    assert dict(re.findall(r"- (\S+) >=(\S+)", text)) == lowest("mpi")
    assert f'version: "{healmpi.__version__}"' in text
    (source,) = re.findall(r"^  path: (.*)$", text, re.MULTILINE)
    assert (ROOT / "jobs/packaging/conda" / source).resolve() == ROOT
    scripts = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]
    assert dict(re.findall(r"- (\S+) = (\S+)", text)) == scripts


def test_the_spack_package_has_the_packages_of_pyproject_and_finds_the_checkout():
    (path,) = (ROOT / "jobs/spack").rglob("package.py")
    text = path.read_text()
    found = re.findall(r'depends_on\("(?:py-)?(\S+)@(\S+):"', text)
    assert dict(found) == lowest("mpi", "analysis")
    assert path.parents[int(re.search(r"parents\[(\d+)\]", text)[1])] == ROOT
