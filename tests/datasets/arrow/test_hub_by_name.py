"""A data set is downloaded once from the hub that the user names, and nobody else is contacted."""

import json
import socket
from pathlib import Path

import h5py
import pytest
from support import launch
from support.datasets import mock_hub
from support.datasets.mock_hub import ELSEWHERE, LOOPBACK, NAME
from support.datasets.typed_tables import options_of, patients, refusal, write

pytest.importorskip("datasets")

CARD = b"""---
configs:
- config_name: adults
  data_files: [{split: train, path: adults/train-*}, {split: test, path: adults/test-*}]
- config_name: children
  data_files: [{split: train, path: children/train-*}]
---
"""


@pytest.fixture
def hub(here):
    def file(count):
        return Path(write("t.parquet", patients(count))).read_bytes()

    sizes = {"adults/train": 60, "adults/test": 20, "children/train": 30}
    main = {f"{name}-00000-of-00001.parquet": file(size) for name, size in sizes.items()}
    main["README.md"] = CARD
    old = main | {"children/train-00000-of-00001.parquet": file(24)}
    script = main | {"patients.py": b"open('script has run', 'w')"}
    with mock_hub.serving({"main": main, "old": old, "script": script}) as served:
        yield served


def command(words, address):
    """Run mock_hub.py as the program, with the libraries' own defaults for all but the address."""
    defaults = {
        "HF_HUB_OFFLINE": "0",
        "HF_HUB_ETAG_TIMEOUT": "10",
        "HF_HUB_DISABLE_TELEMETRY": "0",
        "HF_UPDATE_DOWNLOAD_COUNTS": "1",
    }
    places = {"HF_ENDPOINT": address, "HF_HOME": str(Path("cache").resolve()), "NO_PROXY": "*"}
    done = launch.finish(launch.start(words, Path.cwd(), **defaults, **places), 280)
    assert ELSEWHERE not in done.err
    return done


def dry_runs(address, *changes):
    runs = [
        [
            "run",
            "--dry-run",
            *launch.sets(*options_of(**{"dataset": "huggingface", "name": NAME} | one)),
        ]
        for one in changes
    ]
    done = command([launch.python(), mock_hub.__file__, "each", json.dumps(runs)], address)
    return done, [line for line in done.out.splitlines() if line.startswith("# data:")]


def test_subset_splits_and_revision_select_the_samples_and_mistakes_are_sentences(hub):
    children = {"subset": "children"}
    good = children, children | {"revision": "old"}, {"subset": "adults", "train_split": "test"}
    bad = {}, {"name": "lab/other"}, {"revision": "none"}, children | {"revision": "script"}
    done, lines = dry_runs(hub[0], *good, *bad)
    assert [line.split()[3] for line in lines[:3]] == ["30", "24", "20"], done
    reasons = (
        "['adults', 'children']",
        "data.name = 'lab/other'",
        "data.revision = 'none'",
        "scripts",
    )
    for line, words in zip(lines[3:], reasons, strict=True):
        assert "not read" in line and words in line
    assert not Path("script has run").exists()


@pytest.mark.mpi
def test_one_rank_downloads_and_later_runs_ask_nobody(hub):
    address, asked = hub
    options = launch.sets(*options_of(dataset="huggingface", name=NAME, subset="adults"))
    ranks = launch.mpirun("openmpi", 2)
    done = command([*ranks, mock_hub.__file__, "run", *options, "-o", "o.h5"], address)
    assert done.code == 0 and "huggingface: 80 samples" in done.out, done
    downloads = [one for one in asked if one.startswith("GET") and one.endswith(".parquet")]
    assert len(downloads) == len({*downloads}) == 2
    with h5py.File("o.h5") as file:
        assert len(file["provenance"].attrs["samples_sha256"].split()) == 2
    asked.clear()
    assert "80 samples" in dry_runs(address, {"subset": "adults"})[1][0] and asked == []


def test_a_hub_that_cannot_be_reached_is_a_sentence(here):
    with socket.socket() as closed:
        closed.bind((LOOPBACK, 0))
        address = f"http://{LOOPBACK}:{closed.getsockname()[1]}"
        options = launch.sets(*options_of(dataset="huggingface", name=NAME))
        done = command([launch.python(), mock_hub.__file__, "run", *options, "-o", "o.h5"], address)
    assert done.code == 2 and f"not in the cache, and {address} cannot be" in done.err, done


@pytest.mark.parametrize("name", ["", "csv", "../up", "https://a/b", "buckets/a", "a/b.py"])
def test_only_names_of_the_hub_are_taken(name, here):
    assert "expected a name such as" in refusal(dataset="huggingface", name=name)


def test_a_name_alone_contacts_nobody(here):
    assert "unless data.dataset is 'huggingface'" in refusal(name=NAME)
