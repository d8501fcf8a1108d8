"""Profiles of networks place nodes in regions, are recorded, and are rejected if invalid."""

import gzip
import hashlib

import pytest
from support.launch import ROOT, healmpi, sets
from support.runs.simulate import execute

from healmpi.network import profiles
from healmpi.network.links import Links
from healmpi.network.profiles import Network
from healmpi.settings import UsageError

TWELVE = [
    "run.nodes=12", "run.cycles=8", "topology.view_size=5", "elevator.hub_count=3", "data.dataset=synthetic", "data.samples=300",
    "model.name=logistic", "rule.group_attempts=2", "clock.kind=virtual",
]  # fmt: skip


def test_nodes_are_placed_in_blocks_by_the_shares_of_regions():
    described = Network(
        regions=("a", "b", "c"), latency_ms=((1.0,) * 3,) * 3, shares=(2.0, 1.0, 1.0)
    )
    assert described.placed(8) == [0, 0, 0, 0, 1, 1, 2, 2] and len(described.placed(1001)) == 1001


@pytest.mark.parametrize("name", profiles.shipped())
def test_the_shipped_profiles_are_valid_and_name_their_source(name):
    found = profiles.load(name, ROOT / "none")
    assert found.source and found.title_text and Links(found, 100, 1).longest() > 0


BAD = {
    "asymmetric": (
        'regions = ["a", "b"]\nlatency_ms = [[1, 2], [3, 1]]',
        "from a to b = 2.0 is not allowed: expected the same as in the other direction (3)",
    ),
    "negative": ('regions = ["a"]\nlatency_ms = [[-1]]', "latency_ms from a to a = -1.0 is not allowed: at least 0"),
    "missing region": ('regions = ["a", "b"]\nlatency_ms = [[1, 2]]', "'1 rows' is not allowed: expected a square matrix"),
    "nan": ('regions = ["a"]\nlatency_ms = [[nan]]', "latency_ms[0][0] = nan is not allowed: expected a finite number"),
    "unknown key": ('regions = ["a"]\nlatency = 1', "latency = 1 is not allowed: unknown key"),
    "no toml": ("regions = [", "the file is not valid TOML"),
    "no csv": ('regions = ["a"]\nlatency_csv = "none.csv"', "latency_csv = 'none.csv' is not allowed: expected a file that can be read"),
    "rates": ('regions = ["a"]\nlatency_ms = [[1]]\nup_mbit = [0]', "up_mbit = 0.0 is not allowed: at least 1e-06"),
}  # fmt: skip


@pytest.mark.parametrize("name", BAD)
def test_an_invalid_profile_is_rejected_with_a_message(name, tmp_path):
    text, sentence = BAD[name]
    (tmp_path / "net.toml").write_text(text)
    done = healmpi(
        "run",
        "--dry-run",
        *sets("clock.kind=virtual", "network.profile=net.toml"),
        "-o",
        "x.h5",
        cwd=tmp_path,
    )
    said = " ".join(done.err.split())
    assert done.code == 2 and sentence in said and "Traceback" not in said, done.err


def test_a_table_of_a_million_nodes_is_rejected_before_it_is_read(tmp_path):
    (tmp_path / "net.toml").write_text('regions = ["a"]\nlatency_csv = "ms.csv"')
    with open(tmp_path / "ms.csv", "wb") as file:
        file.truncate(10**12)
    done = healmpi(
        "run",
        "--dry-run",
        *sets("clock.kind=virtual", "network.profile=net.toml"),
        "-o",
        "x.h5",
        cwd=tmp_path,
    )
    assert done.code == 2 and "it has more than 20 MB" in " ".join(done.err.split())


def test_the_size_of_a_table_of_latencies_counts_after_decompression(tmp_path):
    (tmp_path / "net.toml").write_text('regions = ["a"]\nlatency_csv = "ms.csv.gz"')
    (tmp_path / "ms.csv.gz").write_bytes(gzip.compress(b"1\n" * (10**7 + 1), compresslevel=1))
    with pytest.raises(UsageError, match=r"latency_csv = 'ms.csv.gz' .* more than 20 MB"):
        profiles.load("net.toml", tmp_path / "net.toml")


def test_the_content_of_a_custom_profile_is_recorded(tmp_path):
    import h5py

    text = 'regions = ["a", "b"]\nshares = [1, 3]\nlatency_ms = [[1, 5], [5, 1]]'
    (tmp_path / "net.toml").write_text(text)
    path = execute([*TWELVE, f"network.profile={tmp_path / 'net.toml'}"], tmp_path / "out.h5")
    with h5py.File(path) as file:
        facts = dict(file["provenance"].attrs)
    assert (
        facts["regions"] == "a 0-2, b 3-11"
        and facts["network_sha256"] == hashlib.sha256(text.encode()).hexdigest()
    )


def test_a_custom_profile_may_have_a_byte_order_mark_and_latencies_from_a_csv_file(tmp_path):
    (tmp_path / "net.toml").write_text(
        'regions = ["a", "b"]\nlatency_csv = "ms.csv"\n', encoding="utf-8-sig"
    )
    (tmp_path / "ms.csv").write_text("1,20\n20,1\n", encoding="utf-8-sig")
    assert profiles.load("net.toml", tmp_path / "net.toml").latency_ms == ((1.0, 20.0), (20.0, 1.0))
