"""`healmpi predict`. Expected values follow from bytes and rates, or from a team of full size."""

from statistics import fmean

import pytest

from healmpi.cli.dispatch import main
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.simulation.machines import Machines
from healmpi.peer.simulation.miniature import Miniature, miniature_of
from healmpi.peer.simulation.prediction import ddp_step_s, predict, simulate

USUAL = {"--parameters": "1e9", "--step-s": "1", "--mbit": "100", "--peers": "2"}
FAST = Machines(peers=2, step_s=10, mbit=10_000, round_trip_ms=1)


def command(changes):
    return ["predict", *(f"{flag}={value}" for flag, value in (USUAL | changes).items())]


def test_a_billion_parameters_are_averaged_no_more_often_than_the_link_can_carry_them(capsys):
    assert main(command({})) == 0
    lines = capsys.readouterr().out.splitlines()
    figures = {line[:24].strip(): line[24:] for line in lines[:5]}
    # Each of two peers sends half a model of changes, and half a model of moves.
    least_steps = 1e9 * 2 / 100e6
    assert least_steps < float(figures["steps between averages"]) < 3 * least_steps
    assert (figures["precision"], figures["limited by"]) == ("2 bits", "the link")
    assert figures["a step of DDP"].startswith("at least 334.6")  # 320 s, headers and latency
    assert "cannot know your processors, or the loss" in lines[-1]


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
    full = [simulate(Miniature(Layout.of(2**20, 0, {}), machines), seed) for seed in range(3)]
    small = [simulate(miniature_of(2**20, machines), seed) for seed in range(3)]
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
