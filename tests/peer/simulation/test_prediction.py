"""`healmpi predict`. Expected values follow from bytes and rates, or from a team of full size."""

from statistics import fmean

import pytest

from healmpi.cli.dispatch import main
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.simulation import round_costs
from healmpi.peer.simulation.machines import Machines
from healmpi.peer.simulation.miniature import Miniature, miniature_of
from healmpi.peer.simulation.prediction import ddp_step_s, predict, simulate

USUAL = {"--parameters": "1e9", "--step-s": "1", "--mbit": "100", "--peers": "2"}
FAST = Machines(peers=2, step_s=10, mbit=10_000, round_trip_ms=1)


def command(changes):
    return ["predict", *(f"{flag}={value}" for flag, value in (USUAL | changes).items())]


def with_costs(monkeypatch, *seconds):
    monkeypatch.setattr(round_costs, "measured_costs", lambda *_: round_costs.RoundCosts(*seconds))


def figures_of(words, capsys):
    assert main(["predict", *words.split()]) == 0
    return {line[:24].strip(): line[24:] for line in capsys.readouterr().out.splitlines()}


@pytest.mark.parametrize("dtype", ["float32", "bfloat16"])
def test_no_processor_averages_a_large_model_in_a_short_step(capsys, dtype):
    words = "--parameters 2e8 --step-s 0.05 --mbit 1e6 --peers 2 --round-trip-ms 0"
    assert figures_of(f"{words} --dtype {dtype}", capsys)["limited by"] == "the processor"


def test_unequal_machines_get_their_own_figures(capsys, monkeypatch):
    with_costs(monkeypatch, 0.1, 0.1)
    words = "--parameters 80e6 --step-s 1.2 1.2 6 1.2 --mbit 100 100 100 20 --peers 4"
    intervals = figures_of(words, capsys)["steps between averages"]
    usual, _, slow_steps, slow_link = map(float, intervals.split(";"))
    assert slow_steps < 2 < usual < 4.5
    assert 80e6 * 2 / 20e6 / 1.2 < slow_link < 40


@pytest.mark.parametrize(("rates", "why"), [("1 2 3", "each of the 2"), ("1 101", "100 times")])
def test_a_list_must_fit_the_team(capsys, rates, why):
    assert main([*command({}), "--mbit", *rates.split()]) == 2
    assert why in capsys.readouterr().err


def test_a_billion_parameters_are_averaged_no_more_often_than_the_link_can_carry_them(
    capsys, monkeypatch
):
    with_costs(monkeypatch, 0.1, 0.1)
    assert main(command({})) == 0
    lines = capsys.readouterr().out.splitlines()
    figures = {line[:24].strip(): line[24:] for line in lines[:5]}
    # Each of two peers sends half a model of changes, and half a model of moves.
    least_steps = 1e9 * 2 / 100e6
    assert least_steps < float(figures["steps between averages"]) < 3 * least_steps
    assert (figures["precision"], figures["limited by"]) == ("2 bits", "the link")
    assert figures["a step of DDP"].startswith("at least 334.6")  # 320 s, headers and latency
    assert "cannot know the loss" in lines[-1]


def test_on_a_fast_link_a_small_model_is_averaged_at_each_step_as_float32():
    freshness = predict(20_000, FAST)
    assert (freshness.codec, freshness.limit) == ("none", "")
    assert 1 <= round(freshness.interval, 1) < 1.5


def test_on_a_fast_link_a_large_model_travels_in_as_many_bits_as_are_cheap():
    freshness = predict(50_000_000, FAST)
    # At 10 MB/s a step has room for 100 MB. 3/16 of the model as float32 are 3/4 of it in 8 bits.
    assert (freshness.codec, freshness.limit) == ("int8", "memory")
    assert 4 / 3 <= freshness.interval < 2


def test_a_miniature_has_the_pace_of_a_team_of_full_size():
    machines = Machines(peers=2, step_s=0.8, mbit=1, round_trip_ms=20)
    # At either size, chance decides between two windows, so single seeds cannot be compared.
    full = [simulate(Miniature(Layout.of(2**20, 0, {}), machines), seed) for seed in range(8)]
    small = [simulate(miniature_of(2**20, machines), seed) for seed in range(8)]
    assert len({(team.codec, team.limit) for team in full + small}) == 1
    full_interval = fmean(team.interval for team in full)
    assert fmean(team.interval for team in small) == pytest.approx(full_interval, rel=0.15)


def test_a_step_of_ddp_takes_its_ring_or_its_computing():
    machines = Machines(peers=4, step_s=1, mbit=8, round_trip_ms=100)
    sending_s = 2 * 3 / 4 * 4e6 / (1e6 * 1448 / 1514)
    assert ddp_step_s(10**6, machines) == pytest.approx(sending_s + 6 * 0.05)
    assert ddp_step_s(1000, machines) == 1


@pytest.mark.parametrize(
    ("flag", "value"),
    [
        ("--parameters", "0"),
        ("--parameters", "inf"),
        ("--step-s", "nan"),
        ("--mbit", "-5"),
        ("--peers", "1"),
        ("--peers", "17"),
        ("--round-trip-ms", "-1"),
    ],
)
def test_bad_input_is_refused_with_its_field_and_what_is_allowed(flag, value, capsys):
    assert main(command({flag: value})) == 2
    error = capsys.readouterr().err
    assert f"{flag} = {value}" in error and "is not allowed: expected" in error
