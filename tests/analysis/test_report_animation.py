"""The first screen of a report in Chromium: who is hub over time, and the animated overlay."""

from __future__ import annotations

import base64
import json
from pathlib import Path

import h5py
import numpy as np
import pytest
from healmpi_analysis.cli import main
from healmpi_analysis.hubs import animation
from healmpi_analysis.hubs.story import story_of
from healmpi_analysis.records import read_record
from support.analysis.analysis_browser import browser, look
from support.analysis.analysis_sample import config, tables, write
from support.launch import wait_until
from support.runs.simulate import execute

SMALL = ["run.nodes=12", "run.cycles=12", "data.dataset=synthetic", "data.samples=240", "model.name=logistic"]  # fmt: skip
HEALS = [
    "elevator.hub_count=2", "faults.crash_hubs=all", "faults.crash_cycle=6", "faults.crash_restart_after=3", "results.views_every=2",
    "faults.churn_fraction=0.1", "faults.churn_first_cycle=11", "faults.churn_last_cycle=11",
]  # fmt: skip
HOSTILE = '</script><img src=x onerror="document.title=1">\'$x^$ &amp;'

SHOWN = """
const run = document.querySelector('.run:not([hidden])');
const nodes = name => [...run.querySelectorAll(`.node.${name}`)].map(one => +one.dataset.node);
const at = new Map([...run.querySelectorAll('.node')].map(one => [one.getAttribute('transform').slice(10, -1), +one.dataset.node]));
const lines = [...run.querySelectorAll('.links')].flatMap(one => one.getAttribute('d').split('M').slice(1));
return {
    ...Object.fromEntries(['hub', 'down', 'crashed', 'restarted', 'replaced'].map(name => [name, nodes(name)])),
    links: lines.map(line => line.split('L').map(end => at.get(end))),
    ...Object.fromEntries(['.cycle', '.status', 'button'].map(name => [name, run.querySelector(name).textContent])),
};
"""
BOTTOMS = (
    "return arguments[0].map(one => document.querySelector(one).getBoundingClientRect().bottom)"
)


@pytest.fixture(scope="module")
def folder(tmp_path_factory) -> Path:
    """Write a report of a real run that heals, and of one without faults and with a hostile name."""
    made = tmp_path_factory.mktemp("animation")
    execute([*SMALL, *HEALS], made / "heals.h5")
    quiet = config(faults__crash_hubs="none", data__dataset=HOSTILE)
    write(made / "a.h5", quiet, scenario=HOSTILE, title=HOSTILE)
    options = ["-o", str(made / "report"), "-q", "--question", "hubs", "--title", HOSTILE]
    assert main([str(made), *options]) == 0
    return made


@pytest.fixture(scope="module")
def chromium(tmp_path_factory):
    with browser(tmp_path_factory.mktemp("profile")) as opened:
        yield opened


@pytest.fixture
def opened(chromium, folder):
    """Open the report on a laptop whose user wants no gliding. The console must stay empty."""
    calm = {"name": "prefers-reduced-motion", "value": "reduce"}
    chromium.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": [calm]})
    assert look(chromium, folder / "report" / "index.html", 1366, 768)["log"] == []
    yield chromium
    assert chromium.get_log("browser") == []


def element(opened, selector: str):
    return opened.find_element("css selector", selector)


def press(opened, selector: str, key: str) -> None:
    from selenium.webdriver import Keys

    element(opened, selector).send_keys(getattr(Keys, key))


def test_the_slider_shows_the_hubs_faults_and_links_of_the_file(opened, folder):
    with h5py.File(folder / "heals.h5") as file:
        alive, hub = (file[f"cycles/{name}"][:] != 0 for name in ("alive", "is_hub"))
        views = dict(zip(file["overlay/cycle"][:], file["overlay/views"][:], strict=True))
        faults = list(
            zip(*(file[f"faults/{name}"][:] for name in ("cycle", "kind", "node")), strict=True)
        )
    kinds = {"crashed": b"crash", "restarted": b"restart", "replaced": b"churn"}
    assert {kind for _, kind, _ in faults} == set(kinds.values()) and len(views) == 6
    assert opened.execute_script(SHOWN)[".cycle"] == "Cycle 4", (
        "the last with links before the crash"
    )
    for row, live in enumerate(alive):
        press(opened, "input", "ARROW_RIGHT" if row else "HOME")
        shown, cycle = opened.execute_script(SHOWN), row + 1
        assert shown[".cycle"] == f"Cycle {cycle}"
        assert shown["hub"] == np.flatnonzero(hub[row] & live).tolist()
        assert shown["down"] == np.flatnonzero(~live).tolist()
        for name, kind in kinds.items():
            assert shown[name] == sorted(one[2] for one in faults if one[:2] == (cycle, kind))
        known = {(a, b) for a, view in enumerate(views.get(cycle, ())) for b in view if 0 <= b != a}
        links = {tuple(sorted(pair)) for pair in known if live[list(pair)].all()}
        assert set(map(tuple, shown["links"])) == links
        assert ("Links were not recorded" in shown[".status"]) == (cycle not in views)


def test_play_runs_to_the_end_and_can_be_paused(opened):
    def state() -> tuple[str, str]:
        shown = opened.execute_script(SHOWN)
        return shown[".cycle"], shown["button"]

    for key in ("END", "ARROW_LEFT", "ARROW_LEFT"):
        press(opened, "input", key)
    press(opened, "button", "ENTER")
    wait_until(lambda: state() == ("Cycle 12", "Play"), 60, "it has played to the end")
    # Both clicks are in one script, so no timer fires between them.
    texts = opened.execute_script(
        "return [0, 1].map(() => (arguments[0].click(), arguments[0].textContent))",
        element(opened, "button"),
    )
    assert texts == ["Pause", "Play"] and state() == ("Cycle 1", "Play")


def test_picture_and_player_fit_one_screen_and_a_phone(opened, folder):
    opened.execute_script("document.getElementById('hubs').scrollIntoView()")
    bottoms = opened.execute_script(BOTTOMS, [".run img", ".run input", ".run svg", ".run .status"])
    assert all(100 < bottom <= 768 for bottom in bottoms), bottoms
    seen = look(opened, folder / "report" / "index.html", 390, 844)
    assert seen["loose"] == [] and seen["scroll"] <= seen["width"] and seen["log"] == []
    assert opened.execute_script("return performance.getEntriesByType('resource')") == []


def test_another_run_can_be_chosen_and_hostile_names_stay_text(opened):
    press(opened, "select", "ARROW_DOWN")
    assert opened.execute_script(SHOWN)["hub"] == [0]
    assert [one.is_displayed() for one in opened.find_elements("css selector", ".run")] == [
        False,
        True,
    ]
    assert opened.title == element(opened, "h1").text == HOSTILE
    assert element(opened, "option:checked").text.startswith(HOSTILE)
    assert opened.execute_script("return [document.scripts.length, document.images.length]") == [
        1,
        4,  # for each of two tasks the main figure, and that of the hubs
    ]


def test_the_policy_lets_no_other_script_run(opened, folder):
    changed = folder / "report" / "changed.html"
    text = (folder / "report" / "index.html").read_text()
    changed.write_text(text.replace("</header>", "</header><script>document.title = 1</script>"))
    opened.get(changed.as_uri())
    assert (
        opened.title == HOSTILE
        and "Content Security Policy" in opened.get_log("browser")[0]["message"]
    )


def test_without_javascript_the_pictures_of_all_runs_remain(opened):
    opened.execute_cdp_cmd("Emulation.setScriptExecutionDisabled", {"value": True})
    try:
        opened.refresh()
        found = opened.find_elements("css selector", ".run img, .player, .choice")
        assert [one.tag_name for one in found if one.is_displayed()] == ["img", "img"]
    finally:
        opened.execute_cdp_cmd("Emulation.setScriptExecutionDisabled", {"value": False})


def test_a_report_without_hubs_has_no_script(tmp_path):
    unmeasured = np.full_like(tables()["accuracy"], np.nan)
    path = write(tmp_path / "a.h5", hubs=False, hub_count=0, recorded=[], accuracy=unmeasured)
    assert main([str(path), "-o", str(tmp_path / "out"), "-q", "--question", "hubs"]) == 0
    text = (tmp_path / "out" / "index.html").read_text()
    assert "This question needs runs with hubs" in text
    assert "<script" not in text and "script-src" not in text


def test_a_large_run_is_sampled_and_says_so(folder, monkeypatch):
    limits = {"MOST_NODES": 8, "MOST_FRAMES": 7, "MOST_LINKS": 5, "_BEFORE": 1, "_AFTER": 2}
    for name, limit in limits.items():
        monkeypatch.setattr(animation, name, limit)
    story = story_of(read_record(folder / "heals.h5"))
    data, notes, _ = animation.animation_of(story)
    cycles = [frame["cycle"] for frame in data["frames"]]
    assert len(cycles) == 7 and {1, 5, 6, 7, 12} < set(cycles) and cycles[data["start"]] < 6
    assert len(data["nodes"]) == 8 and {*story.timeline.victims, *story.successors} < {
        *data["nodes"]
    }
    assert {len(base64.b64decode(frame["links"] or "")) for frame in data["frames"]} == {0, 10}
    assert all(
        one in json.dumps(notes) for one in ("8 of the 12 nodes", "7 of the 12 cycles", "5 links")
    )


@pytest.mark.parametrize(
    "algorithm, every, frames", [("federated", 1, 12), ("federated", 0, 0), ("heal", 7, 1)]
)
def test_only_links_that_never_change_are_shown_in_other_cycles(tmp_path, algorithm, every, frames):
    path = execute(
        [*SMALL, f"run.algorithm={algorithm}", f"results.views_every={every}"], tmp_path / "a.h5"
    )
    data = animation.animation_of(story_of(read_record(path))).data
    assert sum(bool(frame["links"]) for frame in data["frames"]) == frames
