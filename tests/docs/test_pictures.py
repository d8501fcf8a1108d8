"""The manual's pictures agree with their sources, and can be read in only one way."""

import re
from itertools import pairwise

import contest_races
import contest_table
import contest_times
import packages
from PIL import Image


def test_the_picture_has_the_times_of_the_contest():
    with Image.open(contest_times.PICTURE) as picture:
        shown = picture.info["Description"]
    assert shown == contest_times.description(), "run python docs/generators/contest_times.py"


def test_the_tables_of_the_contest_have_its_stored_runs():
    page = contest_times.PAGE.read_text(encoding="utf-8")
    assert page == contest_table.renewed_page(), "run python docs/generators/contest_table.py"


def test_a_ratio_of_peers_counts_only_common_seeds_and_shows_a_miss(monkeypatch):
    time = contest_table.ratios.Time
    runs = {
        "peer-gpt-spot-s1": time(300, is_missed=True),
        "peer-tuned-gpt-spot-s1": time(50),
        "butterfly-gpt-spot-s1": time(100),
        "butterfly-gpt-spot-s2": time(10),
    }
    monkeypatch.setattr(contest_table, "stored", lambda: runs)
    assert "| | `spot` | >300 | 50 | >3.00 | 0.50 |" in contest_table.renewed_page()


def test_a_ratio_is_an_upper_bound_if_the_rival_misses_and_unknown_if_both_do(monkeypatch):
    time = contest_table.ratios.Time
    runs = {}
    for seed in range(6):
        runs[f"heal+-gpt-none-s{seed}"] = time(75)
        runs[f"heal+-gpt-spot-s{seed}"] = time(300, is_missed=True)
        for faults in ("none", "spot"):
            runs[f"equal-standby-gpt-{faults}-s{seed}"] = time(300, is_missed=True)
    monkeypatch.setattr(contest_table, "stored", lambda: runs)
    *_, calm, spot, _ = contest_table.renewed_rows(contest_times.RATIO_TABLE)
    assert calm.startswith("| `gpt` | none | <0.25 |")
    assert spot.startswith("| | `spot` | both miss |")


def test_a_race_with_more_seeds_weighs_no_more_in_the_mean_of_all(monkeypatch):
    time = contest_table.ratios.Time
    runs = {"peer-gpt-none-s1": time(400), "butterfly-gpt-none-s1": time(100)}
    for seed in range(6):
        runs |= {f"peer-gpt-spot-s{seed}": time(100), f"butterfly-gpt-spot-s{seed}": time(100)}
    monkeypatch.setattr(contest_table, "stored", lambda: runs)
    *_, last_row = contest_table.renewed_rows(contest_times.PEER_TABLE)
    _, default, _, ratio, _ = (cell.strip() for cell in last_row.split("|")[2:-1])
    assert (default, ratio) == ("200", "2.00")


def test_the_picture_of_the_races_has_all_ratios_of_the_contest():
    with Image.open(contest_races.PICTURE) as picture:
        shown = picture.info["Description"]
    assert shown == contest_races.description(), "run python docs/generators/contest_races.py"
    races = contest_races.ratios("`heal-fast` / all-reduce")
    coloured = {race.name: race.verdict for race in races if race.survives_holm}
    assert coloured == {"phones, hubs": "loses", "thousand, none": "loses"}


def test_a_bar_is_a_lower_bound_if_one_of_its_races_has_a_miss(monkeypatch):
    races = [{"`heal`": ">300", "server": "300"}, {"`heal`": "75", "server": "75"}]
    monkeypatch.setattr(contest_times, "races", lambda: races)
    assert contest_times.bar_of("`heal`").label == "more than 150 s"
    assert contest_times.bar_of("server").label == "150 s"


def test_no_arrow_passes_behind_a_package():
    svg = packages.PICTURE.read_text(encoding="utf-8")
    boxes = [(int(x), int(y)) for x, y in re.findall(r'<rect x="(\d+)" y="(\d+)"', svg)]
    arrows = re.findall(r'points="(.*?)"', svg)
    assert boxes and arrows
    for arrow in arrows:
        corners = [(int(x), int(y)) for x, y in re.findall(r"(\d+),(\d+)", arrow)]
        for (x, y), (_, to_y) in pairwise(corners):
            passed = [left for left, top in boxes if y <= top < to_y]
            assert not any(left < x < left + packages.BOX_WIDTH for left in passed), arrow
