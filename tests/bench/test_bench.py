"""`healmpi bench` detects corrupt and lost messages; its statistics and comparisons are correct."""

from __future__ import annotations

import math
import subprocess

import h5py
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.launch import SUPPORT, healmpi, healmpi_mpi, mpirun, run_command, without
from testbed.hosts import Hosts

from healmpi.bench import benchmarks, buffers, statistics, summary
from healmpi.bench.benchmarks import BENCHMARKS, check_names, messages
from healmpi.bench.buffers import HostMemory
from healmpi.bench.case import MOST_STEPS, Setting, with_needs
from healmpi.bench.comparing import compare
from healmpi.bench.machine import Location, cores_of_ranks
from healmpi.bench.measuring import CaseRecord
from healmpi.bench.network import Network, RoundTrip
from healmpi.cli.bench import sizes
from healmpi.results.bench_file import BenchFile, read, write
from healmpi.results.schema import ResultsError
from healmpi.settings import UsageError

SMALL = ["--sizes", "0,1,4,4096", "--time", "0.3", "--timeout", "30"]


# Complete runs.


@pytest.mark.mpi
@pytest.mark.parametrize(("flavour", "ranks"), [("openmpi", 4), ("mpich", 2)])
def test_all_benchmarks_are_valid(flavour, ranks, tmp_path):
    done = healmpi_mpi(flavour, ranks, "bench", *SMALL, "-o", "a.h5", cwd=tmp_path)
    assert done.code == 0 and "\nVALID\n" in done.out, done.out + done.err
    found = read(tmp_path / "a.h5")
    cases, facts = found.cases, found.facts
    assert set(cases["benchmark"].tolist()) == set(BENCHMARKS) and cases["valid"].all()
    assert (
        facts["verdict"],
        facts["ranks"],
        facts["hosts"],
        len(facts["placement"].splitlines()),
    ) == ("VALID", ranks, 1, ranks)
    assert (
        (cases["low_s"] <= cases["p50_s"]).all()
        and (cases["p50_s"] <= cases["high_s"]).all()
        and (cases["p50_s"] > 0).all()
    )
    assert np.bincount(found.samples["case"]).tolist() == cases["samples"].tolist(), (
        "all samples are stored"
    )
    for case, median in enumerate(cases["p50_s"]):
        assert np.median(found.samples["seconds"][found.samples["case"] == case]) == pytest.approx(
            median
        )
    assert f"FOM valid_cases {len(cases['valid'])} case" in done.out
    smallest = {name: cases["bytes"][cases["benchmark"] == name].min() for name in BENCHMARKS}
    assert [smallest[name] for name in ("latency", "bandwidth", "sparse", "average")] == [
        0,
        1,
        4,
        4,
    ]
    assert "not measured: 0 bytes in bandwidth, bidirectional; 0, 1 bytes in" in facts["warnings"]
    assert "FOM latency_host_0B_2r " in done.out and "FOM communicator_create_2r " in done.out


IN_GPU_MEMORY = ["bench", "latency", "bandwidth", "bidirectional", "--memory", "cuda", *SMALL]


@pytest.mark.mpi
@pytest.mark.parametrize(
    ("support", "variant", "buffer"),
    [("1", "cuda", "Tensor"), ("0", "cuda, through the host", "ndarray")],
)
def test_mpi_gets_gpu_memory_only_if_it_reports_support(support, variant, buffer, tmp_path):
    program = [*mpirun("openmpi", 2), "-m", "mpi4py", SUPPORT / "bench/bench_without_gpu.py"]
    done = run_command([*program, support, *IN_GPU_MEMORY, "-o", "a.h5"], tmp_path)
    assert done.code == 0 and "\nVALID\n" in done.out, done.out + done.err
    assert set(read(tmp_path / "a.h5").cases["variant"].tolist()) == {variant}
    assert done.out.count(f"MPI got ['{buffer}']") == 2, done.out


@pytest.mark.mpi
@pytest.mark.gpu
def test_messages_in_gpu_memory_arrive_intact(tmp_path):
    done = healmpi_mpi("openmpi", 2, *IN_GPU_MEMORY, "-o", "a.h5", cwd=tmp_path)
    assert done.code == 0 and "\nVALID\n" in done.out, done.out + done.err
    assert all(one.startswith("cuda") for one in read(tmp_path / "a.h5").cases["variant"])


def with_fault(fault, *arguments, cwd):
    """Run `healmpi bench` on two ranks over an MPI with this fault (bench_fault.py)."""
    command = [
        *mpirun("openmpi", 2),
        "-m",
        "mpi4py",
        SUPPORT / "bench/bench_fault.py",
        fault,
        "bench",
        *arguments,
    ]
    return run_command(command, cwd)


UNTOUCHED = {
    ("communicator", "reuse", 0),
    ("healing", "agreement", 0),
    ("latency", "host", 8),
    ("overlap", "training alone", 4096),
}
"""(benchmark, variant, bytes) of cases that send no large message and create no communicator."""


@pytest.mark.mpi
@pytest.mark.parametrize("fault", ["flip", "order"])
def test_flipped_bytes_and_a_wrong_order_make_each_case_invalid(fault, tmp_path):
    done = with_fault(fault, "--sizes", "4096", "--time", "1", "-o", "a.h5", cwd=tmp_path)
    assert done.code == 3 and "\nINVALID: " in done.out, done.out + done.err
    cases = read(tmp_path / "a.h5").cases
    assert (
        set(
            zip(
                *(
                    cases[name][cases["valid"]].tolist()
                    for name in ("benchmark", "variant", "bytes")
                ),
                strict=True,
            )
        )
        == UNTOUCHED
    )


@pytest.mark.mpi
@pytest.mark.parametrize("benchmark", ["latency", "sparse", "communicator", "average", "exchange"])
def test_a_lost_message_ends_the_job_with_a_message(benchmark, tmp_path):
    """One benchmark for each kind of wait: Recv, consensus, a group, a collective, a tick."""
    # Only the exchange by consensus ends without the lost message.
    limit_s, what = (
        ("30", "messages came from ranks [] instead of [1]")
        if benchmark == "sparse"
        else ("1", "timeout after 1 s of waiting for")
    )
    done = with_fault(
        "lose",
        benchmark,
        "--sizes",
        "4096",
        "--time",
        "0.2",
        "--timeout",
        limit_s,
        "-o",
        "a.h5",
        "--exit-file",
        "code",
        cwd=tmp_path,
    )
    assert done.code == 3 and (tmp_path / "code").read_text() == "3\n", done.out + done.err
    found = read(tmp_path / "a.h5")
    assert found.facts["verdict"] == "INVALID" and not found.cases["valid"].all()
    assert f"{benchmark} (" in found.facts["reasons"] and what in found.facts["reasons"]


def on_slow_hosts(flavour, count, kbit_per_s, *arguments, cwd):
    """Run `healmpi bench` with one rank on each host. The last host is 5 ms away."""
    with Hosts(count) as hosts:
        hosts.delay(hosts.names[-1], 5)
        shaper = f"tc qdisc add dev eth0 root tbf rate {kbit_per_s}kbit burst 3200 limit 1000000"
        subprocess.run([*hosts.on("h1"), *shaper.split()], check=True)
        command = [*hosts.mpirun(flavour, count), "-m", "mpi4py", "-m", "healmpi", "bench"]
        return run_command([*command, *arguments, "-o", "a.h5"], cwd)


@pytest.mark.mpi
@pytest.mark.hosts
@pytest.mark.parametrize(("flavour", "count"), [("openmpi", 2), ("mpich", 4)])
def test_between_hosts_bounds_are_those_of_the_measured_network(flavour, count, tmp_path):
    arguments = "latency", "average", "--sizes", "0,4096,1G", "--time", "0.1"
    done = on_slow_hosts(flavour, count, 4000, *arguments, cwd=tmp_path)
    assert done.code == 0 and "\nVALID\n" in done.out, done.out + done.err
    found = read(tmp_path / "a.h5")
    cases, facts = found.cases, found.facts
    latency_s, rate = facts["network_latency_s"], facts["network_bytes_per_s"]
    # 5 ms and 0.5 MB/s. A busy machine only makes the network slower.
    assert latency_s > 0.004 and 0 < rate < 1e6
    assert f"network between h1 and h{count}: latency " in done.out
    assert "FOM network_latency " in done.out and "FOM network_rate " in done.out
    share = np.where(cases["benchmark"] == "average", 2 * (count - 1) / count, 1)
    assert cases["bound_s"] == pytest.approx(latency_s + share * cases["bytes"] / rate)
    assert cases["bytes"].max() <= 4096 and "of 7 cases were left out" in facts["warnings"]


@pytest.mark.mpi
@pytest.mark.hosts
def test_a_network_that_is_too_slow_for_the_timeout_ends_with_a_verdict(tmp_path):
    """The first probe of the rate takes 1.2 s."""
    arguments = "latency", "--timeout", "0.3", "--exit-file", "code"
    done = on_slow_hosts("openmpi", 2, 200, *arguments, cwd=tmp_path)
    assert "\nINVALID: " in done.out and (tmp_path / "code").read_text() == "3\n", done.err
    assert "timeout after 0.3 s of waiting for" in read(tmp_path / "a.h5").facts["reasons"]


def test_invalid_options_are_rejected_with_a_message(tmp_path):
    for arguments, said in (
        (["bench"], "ranks = 1 is not allowed: at least 2"),
        (
            ["bench", "compare", "a.h5"],
            "compare = 'a.h5' is not allowed: expected two files or more",
        ),
        (["bench", "compare", "a.h5", "b.h5"], "a.h5 does not exist"),
    ):
        done = healmpi(*arguments, cwd=tmp_path)
        assert (
            (done.code, done.out) == (2, "")
            and done.err.startswith(f"healmpi: {said}")
            and len(done.err.splitlines()) == 1
        )


@pytest.mark.mpi
def test_a_rejection_ends_all_ranks(tmp_path):
    done = healmpi_mpi("openmpi", 2, "bench", "bandwidth", "--sizes", "0", cwd=tmp_path)
    assert done.code == 2 and "--sizes = '0' is not allowed: too small for bandwidth" in done.err


def test_each_rank_is_bound_to_a_core_unless_a_launcher_has_done_so():
    free, bound = (0, 5, 1), [(1,), (5,)]
    assert cores_of_ranks([Location("a", free), Location("b", free), Location("a", free)]) == [
        {0},
        set(free),
        {5},
    ], "1 is a hardware thread of 0"
    assert cores_of_ranks([Location("a", one) for one in bound]) == [{1}, {5}]
    assert cores_of_ranks([Location("a", free)] * 4) == [set(free)] * 4, "more ranks than cores"


def test_sizes_are_parsed():
    assert sizes("1M,8,1K,8,0,1,2,4") == (0, 1, 2, 4, 8, 1024, 2**20)
    for text in ("", "3", "-1", "12", "8k", "2G", "1e3", "8,,8"):
        with pytest.raises(UsageError, match="--sizes"):
            sizes(text)
    with pytest.raises(UsageError, match="one of latency, bandwidth"):
        check_names(["latency", "throughput"])


# Content of the messages.


@given(st.integers(0, 2**40), st.integers(0, 9), st.integers(1, 5), st.integers(1, 40), st.data())
def test_any_flipped_bit_and_any_wrong_message_is_detected(first, sender, messages, words, data):
    sent = np.zeros((messages, words), np.uint64)
    buffers.write(sent, sender, first)
    assert buffers.first_error(sent, sender, first) == ""
    assert buffers.first_error(sent, sender + 1, first) and buffers.first_error(
        sent, sender, first + 1
    )
    bit = data.draw(st.integers(0, 64 * messages * words - 1))
    sent.reshape(-1)[bit // 64] ^= np.uint64(1) << np.uint64(bit % 64)
    row, byte = divmod(bit // 8, 8 * words)
    assert buffers.first_error(sent, sender, first) == (
        f"message {first + row} from rank {sender} has wrong bytes: 1 of {8 * words}, "
        f"the first at {byte}"
    )


@pytest.mark.parametrize("size", [1, 2, 4])
def test_a_short_message_is_checked_and_differs_from_that_of_the_block_before(size):
    count = MOST_STEPS * messages.BURST
    sent = buffers.aligned(count, size)
    buffers.write(sent, 1, 0)
    assert sent[0].nbytes == size and buffers.first_error(sent, 1, 0) == ""
    assert buffers.first_error(sent[:1], 1, count) and buffers.first_error(sent[:1], 1, 1)
    sent[5] ^= 1
    assert f"message 5 from rank 1 has wrong bytes: 1 of {size}" in buffers.first_error(sent, 1, 0)


def test_a_message_in_the_place_of_another_is_reported_as_such():
    sent = np.zeros((3, 4), np.uint64)
    buffers.write(sent, 1, 10)
    assert (
        buffers.first_error(sent[[0, 2, 1]], 1, 10)
        == "message 11 from rank 1 has the contents of message 12: messages were lost, duplicated or reordered"
    )


def test_sums_are_exact_in_any_order():
    for ranks in (1, 2, 5, 4096, 6000):
        vectors = [buffers.vector(rank, ranks, 3, 64) for rank in range(ranks)]
        exact = sum(one.astype(int) for one in vectors)
        assert (
            buffers.total(ranks, 3, 64).tolist()
            == sum(reversed(vectors)).tolist()
            == exact.tolist()
        )


# Bounds.


def test_messages_start_at_a_page_boundary_wherever_malloc_puts_them():
    kept = [HostMemory().allocate(2, size).words for size in (1, 4096, 2**15, 2**15, 246_824)]
    assert [one.ctypes.data % 4096 for one in kept] == [0] * len(kept)


def record(case, seconds):
    """Return the record of six rounds in which this case always took the same time."""
    return CaseRecord(case, [np.array([seconds])] * 6, [seconds] * 6, is_precise=True)


@pytest.mark.parametrize(("seconds", "remark"), [(10e-6, ""), (4e-6, "faster than its bound")])
def test_a_time_below_its_bound_has_a_remark(seconds, remark):
    """MPI's calls take 1 us, and the copy 9.5 us, of which numpy's call takes 0.5 us."""
    cases = with_needs([messages.Latency(HostMemory(), 4096)], [0, 0])
    rows = summary.rows(
        list(map(record, cases, [seconds, 1e-6, 9.5e-6, 0.5e-6], strict=True)), [0, 0]
    )
    assert [(row.bound_s, row.remark) for row in rows] == [(pytest.approx(10e-6), remark)]
    assert summary.table(rows).splitlines()[2].endswith(f"0.4  {remark}" if remark else "1.0")
    assert len(summary.warnings(rows, [])) == bool(remark)


def test_the_rate_is_that_of_the_best_large_transfer_without_its_round_trip():
    empty, probe = RoundTrip(0, 0.01, True), RoundTrip(2**18, 0.03, True)
    shaped, long = RoundTrip(2**15, 0.0101, False), RoundTrip(2**23, 0.21, False)
    assert Network.measured([empty, probe, shaped]) == pytest.approx((0.005, 2**18 / 0.02))
    assert Network.measured([empty, probe, long]) == pytest.approx((0.005, 2**23 / 0.2))
    assert math.isnan(Network.measured([empty, shaped]).bytes_per_s)


def test_only_what_must_leave_a_machine_counts_for_the_network():
    def crossing(name, hosts):
        found = benchmarks.cases([name], Setting(len(hosts), (1000,), HostMemory()))
        return found[-1].crossing(hosts)

    assert crossing("latency", [0, 1, 0]) is None, "the first and last rank share a machine"
    assert crossing("bandwidth", [0, 1]) == (2, 64_000)
    assert crossing("sparse", [0, 1, 2, 3]) == (1, 3000)
    assert crossing("sparse", [0, 0, 1, 1]) == crossing("sparse", [0, 1, 2]) == (1, 2000)
    assert crossing("healing", [0, 0, 1, 1]) == (5, 1000)


# Statistics.


def test_the_interval_of_the_median_agrees_with_published_tables():
    """Ranks of the 95 % interval from Conover, Practical Nonparametric Statistics, table A3: 1 and
    6 of 6; 2 and 9 of 10; 6 and 15 of 20; 10 and 21 of 30.
    """
    for count, low, high in ((6, 1, 6), (10, 2, 9), (20, 6, 15), (30, 10, 21)):
        by_turns = [
            one for pair in zip(range(1, count), range(count, 0, -1), strict=False) for one in pair
        ][:count]
        assert statistics.interval(by_turns) == (low, high)
    assert all(map(math.isnan, statistics.interval(range(5))))
    assert (
        statistics.half_width([9, 10, 10, 10, 10, 11]) == 0.1
        and statistics.half_width([1]) == math.inf
    )


def test_the_interval_contains_the_median_as_often_as_stated():
    rng = np.random.default_rng(1)
    for count in (6, 10, 25):
        found = [statistics.interval(rng.exponential(size=count)) for _ in range(4000)]
        share = np.mean([low <= math.log(2) <= high for low, high in found])
        assert 0.95 <= share < 0.99, (
            f"{share:.3f} of 4000 intervals of {count} values contain the median"
        )


def test_few_rounds_give_a_range_instead_of_an_interval():
    case = next(iter(messages.cases(Setting(2, (8,), HostMemory()))))
    few, more = (
        [np.array([2e-6, place * 1e-6]) for place in range(1, count + 1)] for count in (5, 6)
    )
    rows = [
        summary.rows(
            [CaseRecord(case, rounds, [float(np.median(one)) for one in rounds], is_precise=True)],
            [0, 0],
        )[0]
        for rounds in (few, more)
    ]
    assert [row.remark for row in rows] == [statistics.NO_INTERVAL, ""]
    assert (rows[0].low_s, rows[0].high_s) == pytest.approx((1e-6, 5e-6))
    cells = [line.split() for line in summary.table(rows).splitlines() if line.startswith("  host")]
    assert [line[4] for line in cells] == ["-", "62%"]


def test_the_interval_is_wider_if_successive_values_are_correlated():
    """Each value contains 0.8 of the previous one. An interval for independent values would contain
    the median only half of the time.
    """
    rng = np.random.default_rng(1)
    walks = np.zeros((1000, 61))
    for place in range(1, 61):
        walks[:, place] = 0.8 * walks[:, place - 1] + rng.normal(size=1000)
    share = np.mean([low <= 0 <= high for low, high in map(statistics.interval, walks[:, 1:])])
    assert 0.93 <= share < 0.99, f"{share:.3f} of 1000 intervals contain the median"


def test_holms_correction_equals_an_example_by_hand():
    assert statistics.holm([0.01, 0.04, 0.03, 0.005]) == [True, False, False, True]
    assert statistics.holm([]) == []


def test_holms_threshold_rises_with_each_significant_value():
    """For three values at 5 %, the thresholds are 0.05 / 3, 0.05 / 2 and 0.05."""
    assert statistics.holm([0.049, 0.016, 0.024], 0.05) == [True, True, True]
    assert statistics.holm([0.051, 0.016, 0.024], 0.05) == [False, True, True]
    assert statistics.holm([0.049, 0.016, 0.026], 0.05) == [False, True, False]


@given(
    st.lists(st.floats(1, 2), min_size=6, max_size=30),
    st.lists(st.floats(1, 2), min_size=6, max_size=30),
)
def test_the_order_of_the_two_samples_does_not_matter(ones, others):
    one, other = (
        statistics.p_greater(np.array(ones), np.array(others)),
        statistics.p_greater(np.array(others), np.array(ones)),
    )
    assert 0 <= one <= 1 and 1 <= one + other <= 1.2, "they add up to nearly 1"


def test_the_mann_whitney_test_equals_an_example_by_hand():
    """Eight values that all exceed eight others, in an order without a trend: U = 64, standard
    deviation 9.522, z = 31.5 / 9.522.
    """
    order = np.array([3, 6, 1, 8, 4, 7, 2, 5])
    assert statistics.p_greater(order + 10.0, order) == pytest.approx(
        0.5 * math.erfc(31.5 / 9.5219 / math.sqrt(2)), rel=1e-3
    )


# Comparisons.


def bench_file(times, verdict="VALID", names=("latency", "average")):
    """Return a file with one case for each row of times, float64 [cases, rounds], and three samples
    in each round.
    """
    count, rounds = times.shape
    texts = np.array(names[:count])
    numbers = {name: np.full(count, 2) for name in ("bytes", "ranks", "degree")}
    samples = {
        "seconds": np.repeat(times.ravel(), 3) * np.tile([0.9, 1, 5], times.size),
        "case": np.repeat(np.arange(count, dtype=np.int32), 3 * rounds),
        "round": np.tile(np.repeat(np.arange(1, rounds + 1, dtype=np.int32), 3), count),
        "core_lost": np.zeros(3 * times.size, bool),
    }
    return BenchFile(
        {"verdict": verdict},
        {"benchmark": texts, "variant": texts, "valid": np.ones(count, bool)} | numbers,
        samples,
    )


def noisy(rng, factor=1.0):
    """Return a file with two cases and 40 rounds, a third of which are slowed down by up to
    a half.
    """
    times = rng.normal(1, 0.02, (2, 40)) * np.where(
        rng.random((2, 40)) < 0.3, rng.uniform(1, 1.5, (2, 40)), 1
    )
    return bench_file(times * np.array([[factor], [1.0]]))


def test_slower_cases_are_found_and_noise_is_ignored():
    rng = np.random.default_rng(2)
    alike = [compare([noisy(rng)], noisy(rng), 0.05).changes for _ in range(100)]
    assert sum(any(one.verdict for one in changes) for changes in alike) <= 1
    slower = [compare([noisy(rng)], noisy(rng, 1.15), 0.05) for _ in range(50)]
    assert all(
        [one.verdict for one in found.changes] == ["slower", ""] and found.slower
        for found in slower
    )
    faster = compare([noisy(rng, 1.15)], noisy(rng), 0.05)
    assert [one.verdict for one in faster.changes] == ["faster", ""] and not faster.slower


def test_a_case_must_be_slower_than_in_all_old_runs():
    rng = np.random.default_rng(5)
    old = [noisy(rng), noisy(rng, 1.5)]
    assert [one.verdict for one in compare(old, noisy(rng, 1.5), 0.05).changes] == ["", ""]
    assert [one.verdict for one in compare(old, noisy(rng, 2.5), 0.05).changes] == ["slower", ""]
    assert compare(old, noisy(rng, 2.5), 0.05).changes[0].ratio == pytest.approx(
        2.5 / 1.5, rel=0.05
    )
    other = compare(
        [old[0], bench_file(np.ones((1, 9)))], bench_file(np.ones((1, 9)), names=("new",)), 0.05
    )
    assert (other.changes, len(other.only_old), len(other.only_new)) == ([], 2, 1)


def test_samples_that_lost_their_core_are_ignored_unless_most_have():
    """In half of the new rounds, or in all, other processes occupied the cores, and everything took
    ten times as long.
    """
    rng = np.random.default_rng(4)

    def busy(share):
        file = noisy(rng)
        file.samples["core_lost"] = file.samples["round"] <= 40 * share
        file.samples["seconds"][file.samples["core_lost"]] *= 10
        return file

    assert {one.verdict for one in compare([noisy(rng)], busy(0.5), 0.05).changes} == {""}
    assert {one.verdict for one in compare([noisy(rng)], busy(1), 0.05).changes} == {"unknown"}
    assert {one.verdict for one in compare([busy(1)], busy(1), 0.05).changes} == {""}


def test_compare_returns_an_exit_code_for_ci(tmp_path):
    rng = np.random.default_rng(3)
    write(tmp_path / "old.h5", noisy(rng))
    write(tmp_path / "slow.h5", noisy(rng, 1.3))
    write(tmp_path / "bad.h5", bench_file(np.ones((1, 9)), "INVALID"))
    write(tmp_path / "short.h5", bench_file(np.full((2, 3), 9.0)))
    pairs = (
        ("old.h5", "old.h5"),
        ("old.h5", "slow.h5"),
        ("slow.h5", "old.h5"),
        ("old.h5", "bad.h5"),
        ("short.h5", "short.h5"),
    )
    same, slow, back, bad, short = (
        healmpi("bench", "compare", *names, cwd=tmp_path) for names in pairs
    )
    assert [one.code for one in (same, slow, back, bad, short)] == [0, 3, 0, 3, 2]
    assert "2 cases have too few rounds to compare" in short.out
    assert (
        slow.out.startswith("SLOWER 1.3")
        and "1 slower, 0 faster, 1 without a significant change" in slow.out
    )
    assert "only in the old file: average (average)" in bad.out and "INVALID: bad.h5" in bad.out


def test_compare_needs_no_mpi(tmp_path):
    write(tmp_path / "old.h5", noisy(np.random.default_rng(3)))
    done = healmpi(
        "bench", "compare", "old.h5", "old.h5", cwd=tmp_path, **without(tmp_path, "mpi4py", "torch")
    )
    assert (done.code, done.err) == (0, "") and "0 slower" in done.out


def test_files_of_other_programs_are_rejected(tmp_path):
    for name, data in (
        ("empty.h5", b""),
        ("text.h5", b"latency"),
        ("cut.h5", b"\x89HDF\r\n\x1a\n" + bytes(99)),
    ):
        (tmp_path / name).write_bytes(data)
        with pytest.raises(ResultsError, match=name):
            read(tmp_path / name)
    write(tmp_path / "link.h5", bench_file(np.ones((1, 9))))
    with h5py.File(tmp_path / "link.h5", "r+") as file:
        file["cases/other"] = h5py.ExternalLink("another.h5", "/")
    with pytest.raises(ResultsError, match="it contains a link to another place: other"):
        read(tmp_path / "link.h5")
