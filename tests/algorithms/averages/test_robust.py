"""Robust averages follow their formulas, tolerate Byzantine models, and reject NaN and infinity."""

from __future__ import annotations

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import h5py
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.launch import healmpi, sets
from support.results.compare import assert_same, assert_same_on_ranks
from support.runs import drawn
from support.runs.simulate import bits, execute, simulate, simulate_config

from healmpi.algorithms.averages.robust_base import BEFORE, RobustSettings
from healmpi.algorithms.averaging import BLOCK, Counts
from healmpi.config.catalogue import AVERAGES
from healmpi.config.configuration import Config
from healmpi.settings import UsageError

CENTRED = [name for name, one in AVERAGES.items() if one.centred]
ROBUST = [name for name, one in AVERAGES.items() if hasattr(one, "robust") and not one.centred]


def average(name: str, vectors, tolerated: float = 0.2, before: str = "nothing") -> np.ndarray:
    return AVERAGES[name](RobustSettings(tolerated, before))(
        [np.asarray(vector, np.float32) for vector in vectors]
    )


def centred(name: str, vectors, tolerated: float = 0.2, **more: float) -> np.ndarray:
    """Average from the first model, as a node does from its own."""
    models = [np.asarray(vector, np.float32) for vector in vectors]
    return AVERAGES[name](AVERAGES[name].Settings(tolerated, **more))(models, own=models[0])


def honest(count: int, size: int = 30, seed: int = 1) -> list[np.ndarray]:
    """Return random models whose coordinates are near 1."""
    return list(
        (1 + 0.1 * np.random.default_rng(seed).standard_normal((count, size))).astype(np.float32)
    )


# Formulas.


def test_averages_equal_small_examples_by_hand():
    models = [[0.0], [1.0], [2.0], [3.0], [100.0]]
    assert average("median", models) == [2.0] and average("median", models[:4]) == [1.5]
    assert average("trimmed_mean", models) == [2.0] and average(
        "trimmed_mean", models, 0
    ) == np.float32(106 / 5)
    # f = 1, so each model adds up the distances to its two nearest ones. 1 and 2 have equal sums,
    # and the first one wins.
    assert average("krum", models) == [1.0]
    assert average("multi_krum", models) == [1.5] == average("mda", models)
    # On a line the geometric median is the median.
    assert average("geometric_median", models) == pytest.approx([2.0], abs=1e-3)


def test_averages_that_start_from_the_nodes_model_equal_their_formulas():
    models = [[0.0], [1.0], [2.0], [3.0], [100.0]]
    assert centred("nna", models, 1) == [1.5]
    # CS+: the two farthest models are clipped to the distance of the next one.
    assert centred("cs_plus", models, 1) == np.float32((0 + 1 + 2 + 2 + 2) / 5)
    # ClippedGossip: the squared radius is the sum of all squared distances but the f largest,
    # divided by f.
    assert centred("clipped_gossip", models, 1) == pytest.approx((0 + 1 + 2 + 3 + 14**0.5) / 5)
    assert centred("clipped_gossip", models, 1, clip_radius=2.0) == np.float32(
        (0 + 1 + 2 + 2 + 2) / 5
    )
    for name in CENTRED:
        assert centred(name, models, 0) == pytest.approx(106 / 5), (
            "without Byzantine models the result is the mean"
        )


@pytest.mark.parametrize("seed", range(5))
def test_nearest_neighbour_mixing_and_the_geometric_median_satisfy_their_definitions(seed):
    models, bad = np.random.default_rng(seed).standard_normal((9, 6)).astype(np.float32), 2
    mixed = np.array(
        [
            models[np.argsort(((models - one) ** 2).sum(axis=1))[: 9 - bad]].mean(axis=0)
            for one in models
        ]
    )
    assert average("median", models, bad, "nnm") == pytest.approx(
        np.median(mixed, axis=0), abs=1e-5
    )
    assert average("trimmed_mean", models, bad, "nnm") == pytest.approx(
        np.sort(mixed, axis=0)[bad:-bad].mean(axis=0), abs=1e-5
    )
    # At the geometric median the unit vectors to all models add up to zero.
    apart = models - average("geometric_median", models)
    assert np.abs((apart / np.linalg.norm(apart, axis=1)[:, None]).sum(axis=0)).max() < 1e-3


@pytest.mark.parametrize("seed", range(5))
def test_krum_and_mda_equal_a_search_over_all_pairs_and_subsets(seed):
    models, bad = np.random.default_rng(seed).standard_normal((9, 6)).astype(np.float32), 2
    apart = [
        [float(((one.astype(float) - other) ** 2).sum()) for other in models] for one in models
    ]
    scores = [sum(sorted(row)[1 : 9 - bad - 2 + 1]) for row in apart]
    assert np.array_equal(average("krum", models, bad), models[int(np.argmin(scores))])
    best = min(
        itertools.combinations(range(9), 9 - bad),
        key=lambda some: max(apart[one][other] for one in some for other in some),
    )
    assert average("mda", models, bad) == pytest.approx(models[list(best)].mean(axis=0), abs=1e-6)


# Byzantine models.


@pytest.mark.parametrize("before", BEFORE)
@pytest.mark.parametrize("name", ROBUST)
@pytest.mark.parametrize("value", [1e6, -1e6, np.nan, np.inf, -np.inf])
def test_a_fifth_of_the_models_cannot_move_the_average_far(name, before, value):
    models = honest(16) + [np.full(30, value, np.float32)] * 4
    assert np.abs(average(name, models, 0.2, before) - 1).max() < 0.35
    if np.isfinite(value):
        assert not np.abs(average("mean", models) - 1).max() < 0.35, (
            "the mean tolerates no Byzantine model"
        )


@np.errstate(over="ignore")
@pytest.mark.parametrize("name", CENTRED)
@pytest.mark.parametrize("value", [1e6, -1e6, 1e30, np.nan, -np.inf])
def test_a_fifth_of_the_models_cannot_move_averages_that_start_from_the_nodes_model_far(
    name, value
):
    models = honest(16) + [np.full(30, value, np.float32)] * 4
    assert np.abs(centred(name, models, 0.2) - 1).max() < 0.5


# Models with NaN or infinity.


@np.errstate(over="ignore")
@pytest.mark.parametrize("name", AVERAGES)
def test_models_with_nan_or_infinity_are_rejected_and_counted(name):
    """A single such number is enough. The other models are averaged as if it had not arrived."""
    models, counts = honest(12), Counts()
    bad = [models[3].copy(), models[4].copy()]
    bad[0][7], bad[1][29] = np.nan, np.inf
    one = AVERAGES[name](AVERAGES[name].Settings())
    at = one.at(5, counts)
    assert np.array_equal(
        at([*models[:6], *bad, *models[6:]], own=models[0]), one(models, own=models[0])
    )
    assert (counts.refused, counts.short) == ({5: 2}, {})
    # If no model remains, the result is the node's own model or, without one, nothing.
    assert at(bad, own=bad[1]) is bad[1] and at.sift(bad)[0] is None and not at.takes(bad[0])
    assert counts.refused == {5: 7}
    # Numbers too large to be squared, in models that are all equal.
    large = [np.full(9, 1e30, np.float32)] * 3
    assert np.allclose(at(large, own=large[0]), large[0]) and counts.refused == {5: 7}


def test_averages_of_too_few_models_are_counted():
    counts = Counts()
    median = AVERAGES["median"](RobustSettings(2.0)).at(3, counts)
    for count in (5, 4, 9, 1):
        median(honest(count))
    assert counts.short == {3: 2}


@pytest.mark.parametrize(
    ("overrides", "says"),
    [
        (["rule.client_average=median"], ["rule.client_average = 'median'", "f = 1", "at most 1 model"]),
        (["rule.client_average=median", "rule.fanout=2", "rule.client_average_options={tolerated=1}"], ["client_average", "2 models"]),
        (["rule.hub_average=median", "elevator.hub_count=4", "rule.hub_average_options.tolerated=2"], ["hub_average", "f = 2", "4 models"]),
        (["rule.hub_average=krum", "elevator.hub_count=4"], ["rule.hub_average = 'krum'", "4 models"]),
        (["rule.hub_average=meen"], ["rule.hub_average = 'meen'", "one of", "module:Class"]),
        (["rule.hub_average=median", "rule.hub_average_options={f=1}"], ["rule.hub_average_options.f", "tolerated, before"]),
        (["rule.average=nna"], ["rule.average = 'nna'", "own model"]),
        (["run.algorithm=gossip", "rule.hub_average=mean"], ["rule.hub_average = 'mean'", "''", "has no effect with rule.name"]),
        (["run.algorithm=fedasync", "rule.average=median"], ["rule.average = 'median'", "'mean'", "has no effect with rule.name"]),
        (["run.algorithm=custom", "topology.name=ring", "rule.name=epidemic", "rule.average=krum"], ["rule.average = 'krum'", "3 models"]),
    ],
)  # fmt: skip
def test_options_that_can_never_be_satisfied_are_rejected(overrides, says):
    with pytest.raises(UsageError) as caught:
        Config.load(None, ["run.nodes=20", *overrides]).resolve()
    assert all(text in str(caught.value) for text in says), caught.value


def test_options_that_are_satisfied_at_times_are_accepted():
    # A client with a single answer takes it over without averaging.
    for overrides in (
        [
            "rule.client_average=median",
            "rule.fanout=3",
            "rule.hub_average=krum",
            "rule.hub_average_options={tolerated=1, before='nnm'}",
        ],
        ["rule.average=median"],
        [
            "run.algorithm=custom",
            "topology.name=ring",
            "rule.name=epidemic",
            "rule.average=cs_plus",
        ],
    ):
        config = Config.load(None, ["run.nodes=20", "elevator.hub_count=5", *overrides]).resolve()
        assert Config.from_table(config.to_table()).resolve().hash() == config.hash()


@pytest.mark.parametrize("name", ROBUST)
@given(
    count=st.integers(1, 9),
    tolerated=st.sampled_from([0.0, 0.2, 0.49, 1, 3, 50]),
    before=st.sampled_from(list(BEFORE)),
)
def test_the_average_of_too_few_models_lies_between_them(name, count, tolerated, before):
    """Even if more Byzantine models are expected than there are models, the result lies
    between them.
    """
    models = np.stack(honest(count, 5, count))
    found = average(name, models, tolerated, before)
    assert (
        found.shape == (5,)
        and (found >= models.min(axis=0) - 1e-4).all()
        and (found <= models.max(axis=0) + 1e-4).all()
    )


@pytest.mark.parametrize("name", ["median", "trimmed_mean"])
def test_slices_give_the_same_bits_as_whole_models(name):
    models = honest(7, 40)
    whole = average(name, models)
    for low, high in itertools.pairwise((0, 1, 17, 40)):
        assert np.array_equal(average(name, [model[low:high] for model in models]), whole[low:high])


@pytest.mark.parametrize("before", BEFORE)
@pytest.mark.parametrize("name", ROBUST)
def test_slices_with_exchanged_sums_give_the_same_bits_as_whole_models(name, before):
    models = honest(7, 5 * BLOCK + 300)
    rule = AVERAGES[name](RobustSettings(before=before))
    whole, ends = rule(models), (0, 2 * BLOCK, 2 * BLOCK, 3 * BLOCK, 5 * BLOCK + 300)
    ranks, received = len(ends) - 1, {}
    barrier = threading.Barrier(ranks, timeout=280)

    def part(rank: int) -> np.ndarray:
        def gather(own: np.ndarray) -> np.ndarray:
            received[rank] = own
            barrier.wait()
            found = np.hstack([received[one] for one in range(ranks)])
            barrier.wait()
            return found

        return rule.in_slices(gather)(
            [np.ascontiguousarray(model[ends[rank] : ends[rank + 1]]) for model in models]
        )

    with ThreadPoolExecutor(ranks) as pool:
        assert np.array_equal(np.concatenate(list(pool.map(part, range(ranks)))), whole)


# Complete runs.


@pytest.mark.parametrize("name", ROBUST + CENTRED)
def test_runs_with_robust_averages_are_valid_and_audited(name):
    for algorithm in ("heal", "gossip") if name in ROBUST else ("gossip", "epidemic"):
        run = simulate_config(Config.load(None, [*drawn.TINY, "run.nodes=10", "run.cycles=4", f"run.algorithm={algorithm}",
                                                 f"rule.average={name}", "results.audit=on"]).resolve())  # fmt: skip
        assert run.host.end_of_cycle.audited and not run.complaints


CRASHES = 'faults.plan=[{cycle = 3, hubs = "one", point = "in_reduction"}, {cycle = 5, hubs = "one", point = "in_reduction"}]'
LAN = ["clock.kind=virtual", "network.profile=lan", "clock.period_s=2"]

BROKEN = """
import numpy as np
from healmpi.algorithms.averages.mean import Mean

class Broken(Mean):
    \"\"\"Of three models the last number is none.\"\"\"
    name = ""
    def average(self, vectors, weights):
        result = super().average(vectors, weights)
        if len(vectors) == 3:
            result[-1] = np.nan
        return result
    def serial(self, vectors, weights):
        return self(vectors, weights)
"""
"""With this average, a server with three workers contributes an invalid model. Only the rank that
averages its last slice would notice.
"""


def broken(folder, *more: str) -> list[str]:
    """Return a run with five servers and 13 workers."""
    (folder / "broken.py").write_text(BROKEN)
    own = f"rule.average={folder}/broken.py:Broken"
    return [
        *drawn.TINY,
        "run.algorithm=gaia",
        "topology.servers=5",
        "run.nodes=18",
        "run.cycles=4",
        own,
        *more,
    ]


def test_invalid_models_of_hubs_are_rejected_by_their_group_and_counted(tmp_path):
    overrides = broken(tmp_path, "rule.hub_average=median", "rule.hub_average_options.tolerated=2")
    run = simulate(*overrides)
    refused, short = run.column("models_refused"), run.column("averages_short")
    hubs = run.column("is_hub")
    # Three of the five servers have three workers. The average of the two others cannot tolerate
    # two Byzantine models.
    assert (refused == np.where(hubs, 3, 0)).all() and (short == hubs).all()
    with h5py.File(execute(overrides, tmp_path / "a.h5")) as file:
        assert (file["summary/models_refused"][()], file["summary/averages_short"][()]) == (
            4 * 5 * 3,
            4 * 5,
        )
        assert file["summary"].attrs["verdict"] == "VALID", file["summary"].attrs["reasons"]
    with h5py.File(execute([*drawn.TINY, "run.cycles=2"], tmp_path / "b.h5")) as file:
        assert "models_refused" not in file["summary"] and "averages_short" not in file["summary"]


@pytest.mark.parametrize("clock", [[], LAN], ids=["lockstep", "virtual"])
def test_a_resumed_run_rejects_the_same_models(clock, tmp_path):
    overrides = broken(
        tmp_path, "rule.hub_average=median", "rule.hub_average_options.tolerated=2", *clock
    )
    whole = bits(overrides)
    assert whole["models_refused"].any()
    assert_same(whole, bits(overrides, stops=[1, 3]), "in pieces")


@pytest.mark.mpi
def test_robust_averages_give_the_same_bits_on_any_number_of_ranks(tmp_path):
    krum = ["rule.hub_average=krum", 'rule.hub_average_options={before="nnm", tolerated=1}']
    heal = [*drawn.TINY, "run.algorithm=heal", "run.nodes=20", "run.cycles=4", "elevator.hub_count=5", "rule.fanout=3",
            "rule.client_average=median"]  # fmt: skip
    jobs = [
        [*heal, *krum], [*heal, "rule.hub_average=median"], [*heal, *krum, "rule.hub_exchange=p2p"], broken(tmp_path, *krum[:1]),
        broken(tmp_path, "rule.hub_average=median"), broken(tmp_path, "rule.hub_average=mean", *LAN),
        [*drawn.TINY, "run.algorithm=epidemic", "run.cycles=3", "rule.average=clipped_gossip"],
        # Ranks exchange sums of distances, and continue when hubs crash in between.
        *([*heal, "model.name=mlp", "run.cycles=8", f"rule.hub_average={name}", CRASHES, *clock] for name, clock in (("krum", []),
          ("geometric_median", []), ("centred_clipping", LAN), ("mda", []))),
    ]  # fmt: skip
    alone = [*map(bits, jobs)]
    assert all(alone[number]["models_refused"].any() for number in (3, 4, 5)), (
        "groups reject models in lockstep and in simulated time"
    )
    for flavour, ranks in (("openmpi", 3), ("mpich", 2)):
        folder = tmp_path / flavour
        folder.mkdir()
        assert_same_on_ranks(flavour, ranks, jobs, alone, folder)


@pytest.mark.parametrize(("name", "notes"), [("nna", 1), ("cs_plus", 1), ("median", 0)])
def test_a_note_says_if_the_step_before_an_average_has_no_effect(name, notes, tmp_path):
    options = "run.algorithm=epidemic", "run.cycles=1", "data.dataset=synthetic", "rule.before=nnm"
    done = healmpi("run", *sets(*options, f"rule.average={name}"), "-o", "out.h5", cwd=tmp_path)
    assert done.code == 0 and done.err.count("rule.before has no effect") == notes
