"""The plan that follows from a peer's options (docs/peer-options.md), and how peers compare theirs."""

import pytest

from healmpi import UsageError
from healmpi.config.protocol.sections import PROTOCOL_SECTIONS
from healmpi.peer import options
from healmpi.peer.checkpoint.migrations import renewed
from healmpi.peer.declared_options import OPTIONS
from healmpi.peer.options import Cadence
from healmpi.peer.protocol.description import (
    KINDS_NAME,
    PROTOCOL_NAME,
    described,
    differences,
    schema_hash_of,
)
from healmpi.settings import field_names

HEAL = {"run": {"algorithm": "heal"}}
GOSSIP = {"run": {"algorithm": "gossip"}}


def plan(**table):
    return options.plan_of(table, None)


@pytest.mark.parametrize(
    ("table", "cadence"),
    [
        ({}, Cadence(1, 0, is_fixed=False, pauses=True)),
        ({"learner": {"local_steps": 7}}, Cadence(7, 0, is_fixed=False, pauses=False)),
        ({"clock": {"period_s": 2.0}}, Cadence(1, 2_000_000, is_fixed=False, pauses=False)),
        ({"rule": {"outer": "nesterov"}}, Cadence(20, 0, is_fixed=False, pauses=True)),
        (GOSSIP, Cadence(20, 250_000, is_fixed=True, pauses=False)),
    ],
)
def test_rounds_come_as_often_as_affordable_unless_options_say_otherwise(table, cadence):
    assert plan(**table).cadence == cadence


@pytest.mark.parametrize("name", ["heal-fast", "allreduce", "heal", "heal-diloco"])
def test_streamed_algorithms_differ_in_their_hubs_and_their_momentum(name, caplog):
    streamed = plan(run={"algorithm": name})
    options.require_streamed(streamed, "here")
    assert streamed.has_fragments
    assert streamed.has_momentum == (name == "heal-diloco")
    assert streamed.streamed.all_are_hubs == (name == "allreduce")
    assert (streamed.streamed.elevator is not None) == (name in ("heal", "heal-diloco"))
    assert streamed.table == {"run": {"algorithm": name}}
    assert described(streamed)["run.algorithm"] == f'"{name}"'
    assert caplog.text == ""


def test_the_default_has_its_released_name_on_the_wire_and_its_own_in_messages():
    default = described(plan())
    assert default["run.algorithm"] == '"heal-fast"'
    for name in ("streamed", "heal-fast"):
        assert [*described(plan(run={"algorithm": name})).items()] == [*default.items()]
    other = described(plan(run={"algorithm": "allreduce"}))
    assert differences(default, other) == 'run.algorithm is "streamed" here and "allreduce" there'
    with pytest.raises(UsageError, match=r"run.algorithm = 'streemed'.*, streamed"):
        plan(run={"algorithm": "streemed"})


def test_the_streamed_round_takes_the_options_of_heal():
    rule = {"weighting": "samples", "outer": "nesterov"}
    rule |= {"outer_rate": 0.3, "outer_momentum": 0.6}
    settings = plan(**HEAL, rule=rule).streamed.settings
    assert {name: getattr(settings, name) for name in rule} == rule


@pytest.mark.parametrize(("name", "value"), [("fanout", 2), ("outer", "adam")])
def test_an_option_of_the_published_round_selects_it_with_a_warning(name, value, caplog):
    published = plan(**HEAL, rule={name: value})
    assert not (published.has_fragments or published.has_momentum)
    assert f"with rule.{name}, peers run HEAL's round as published" in caplog.text
    with pytest.raises(UsageError, match="expected here one with a streamed round"):
        options.require_streamed(published, "here")


@pytest.mark.parametrize(
    ("algorithm", "name", "value"),
    [
        ("heal-fast", "longest_wait", 1000.0),
        ("allreduce", "longest_wait", 1000.0),
        ("heal-fast", "probe_share", 0.1),
        ("heal-fast", "exact_copies", True),
        ("heal+", "trains_on", False),
        ("heal+", "keeps_answers", True),
        ("heal+", "newcomers_ask", False),
    ],
)
def test_an_option_that_the_streamed_round_does_not_read_gets_one_warning(
    algorithm, name, value, caplog
):
    plan(run={"algorithm": algorithm}, rule={name: value})
    (warning,) = caplog.messages
    assert warning.startswith(f"rule.{name} has no effect: the streamed round")
    assert ("wait=True" in warning) == (name in ("longest_wait", "trains_on"))


def test_options_that_a_round_follows_are_not_called_useless(caplog):
    plan(rule={"codec": "int8", "weighting": "samples", "average": "median"})
    plan(rule={"outer": "nesterov", "outer_rate": 0.3, "outer_momentum": 0.6})
    plan(topology={"view_size": 8, "most_hubs": 2, "hub_share": 0.5, "by_capacity": False})
    plan(**HEAL, rule={"hubs_train": True}, elevator={"hub_count": 2})
    plan(**HEAL, rule={"fanout": 2, "trains_on": True})
    assert "no effect" not in caplog.text


def test_an_option_that_needs_another_gets_a_warning(caplog):
    plan(rule={"outer_momentum": 0.5})
    assert "outer_momentum" in caplog.text


@pytest.mark.parametrize(
    ("table", "why"),
    [
        ({"learner": {"local_steps": 0}}, "at least 1"),
        ({"clock": {"period_s": 0}}, "period_s"),
        ({"learner": {"batch_size": 8}}, "your own loop has the data"),
        ({"rule": {"codec": "topk"}}, "codec"),
        (HEAL | {"rule": {"codec": "topk"}}, "codec.*auto, none, bf16, int8, int4, int2"),
        ({"rule": {"merge": "age"}}, "which takes rule.codec, rule.outer, "),
        (HEAL | {"rule": {"hubs_train": False}}, "expected true in a Peer"),
        (HEAL | {"rule": {"fanout": 2, "weighting": "samples"}}, "averages exactly"),
        ({"privacy": {"unit": "node", "epsilon": 1.0}}, "needs privacy.trainings"),
        ({"privacy": {"unit": "node", "noise": 1.0, "randomness": "seed"}}, "from the system"),
    ],
)
def test_what_a_peer_cannot_follow_is_refused(table, why):
    with pytest.raises(UsageError, match=why):
        plan(**table)


def test_a_difference_in_an_option_is_named_and_changes_the_hash():
    ours = described(plan())
    theirs = described(plan(clock={"period_s": 1.5}))
    assert differences(ours, theirs) == "clock.period_s is 0 here and 1.5 there"
    assert schema_hash_of(ours) != schema_hash_of(theirs)
    assert schema_hash_of({}) == "44136fa355b3678a"  # printf {} | sha256sum


def test_five_differences_are_named_and_fit_for_a_terminal():
    five = "; ".join(f"{name} is missing here and ? there" for name in "abcde")
    assert differences({}, dict.fromkeys("abcde", "\n")) == five
    assert differences({}, dict.fromkeys("abcdefg", "\n")) == five + "; and 2 more"
    assert len(differences({}, {"a": "x" * 5000})) == 2000
    assert "order" in differences({"a": "", "b": ""}, {"b": "", "a": ""})


def test_an_earlier_description_keeps_its_options_and_gets_the_present_protocol():
    saved = {PROTOCOL_NAME: "1", KINDS_NAME: "", "run.nodes": "9", "gone": "1"}
    present = described(plan())
    assert "another protocol" in differences(present, saved)
    assert renewed(saved, plan()) == present | {"run.nodes": "9"}


@pytest.mark.parametrize("algorithm", ["heal-fast", "allreduce", "heal"])
def test_a_streamed_round_takes_each_codec_and_peers_must_agree_on_it(algorithm, caplog):
    names = ["none", "bf16", "int8", "int4", "int2"]
    run = {"algorithm": algorithm}
    plans = [plan(run=run, rule={"codec": name}) for name in ("auto", *names)]
    assert [one.streamed.codec for one in plans] == [None, *names]
    assert len({schema_hash_of(described(one)) for one in plans}) == len(plans)
    assert described(plan(run=run)) == described(plans[0])
    assert caplog.text == ""


@pytest.mark.parametrize("codec", ["int4", "int2"])
@pytest.mark.parametrize(("table", "rule"), [(GOSSIP, {}), (HEAL, {"hub_exchange": "group"})])
def test_fewer_than_8_bits_need_a_streamed_round(table, rule, codec):
    with pytest.raises(UsageError, match=rf"rule.codec = .*{codec}.* needs a streamed round"):
        plan(**table, rule=rule | {"codec": codec})


def test_without_a_streamed_round_the_automatic_codec_is_the_default_too():
    assert described(plan(**GOSSIP, rule={"codec": "auto"})) == described(plan(**GOSSIP))


@pytest.mark.parametrize("codec", ["int3", 4, ["int4"]])
def test_an_unknown_codec_is_refused_with_the_known_ones(codec):
    with pytest.raises(UsageError, match="one of auto, none, bf16, int8, int4, int2"):
        plan(rule={"codec": codec})


def test_an_empty_section_of_a_run_is_no_error():
    assert described(plan(data={})) == described(plan())


def test_the_users_table_is_left_as_it_is():
    table = {"rule": {"codec": "int4", "step": "mean", "control_variates": True}}
    assert options.plan_of(table, None).table is table
    assert table == {"rule": {"codec": "int4", "step": "mean", "control_variates": True}}


def test_the_entries_that_only_peers_have_keep_their_texts_and_their_order():
    entries = described(plan(rule={"codec": "int4", "control_variates": True}))
    assert [*entries.items()][-6:-3] == [
        ("the precision of changes", "int4"),
        ("rule.step", '"auto"'),
        ("the use of control variates", "true"),
    ]


def test_each_declared_option_is_one_of_a_run_or_has_only_values_of_its_own():
    for option in OPTIONS:
        is_of_a_run = option.field in ("*", *field_names(PROTOCOL_SECTIONS[option.title]))
        assert is_of_a_run or (option.choices and {*option.choices} == {*option.own_values})
