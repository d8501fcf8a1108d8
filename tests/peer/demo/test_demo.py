"""`healmpi demo`, with real processes and real kills."""

import math
import os
import re
import signal

import pytest
from PIL import Image
from support.launch import finish, processes, python, start_forked, wait_until

from healmpi.cli.dispatch import main
from healmpi.peer.demo.loops import Report
from healmpi.peer.demo.picture import draw
from healmpi.peer.demo.story import Outage, Outcome
from healmpi.peer.demo.workload import LETTERS


@pytest.fixture
def start_demo(tmp_path):
    started = []

    def start(*arguments):
        command = [python(), "-m", "healmpi", "demo", *arguments]
        started.append(
            start_forked(
                command, tmp_path, TMPDIR=str(tmp_path), FORK_SERVER_IMPORTS="torch._dynamo"
            )
        )
        return started[-1]

    yield start
    for demo in started:
        if demo.returncode is None:
            finish(demo, 0)


def trainers(demo, folder):
    """Wait until the team is there. Return the processes that the demo has started."""
    assert any("formed a team" in line for line in demo.stdout)
    found = [pid for pid in processes(demo, folder) if os.getsid(pid) != pid]
    assert len(found) == 5
    return found


def test_the_team_keeps_what_it_has_learnt_through_both_kills(start_demo, tmp_path):
    demo = start_demo("--seconds", "10")
    done = finish(demo, 280)
    assert done.code == 0 and "trained model was replaced" not in done.err, done.err
    assert "another address" not in done.err
    states = re.findall(r"at step (\d+) and loss (\d\.\d+)", done.out)
    assert len(states) == 4
    guessing = math.log(LETTERS)
    for steps, loss in states:
        assert int(steps) > 0 and float(loss) < guessing - 0.8, done.out
    losses = re.search(r"four peers: +(.*) after", done.out)[1].split(", ")
    assert losses == 4 * losses[:1] and float(losses[0]) < float(states[0][1]), done.out
    (picture,) = tmp_path.glob("demo-*.png")
    assert picture.name in done.out
    with Image.open(picture) as image:
        assert image.format == "PNG"
    assert processes(demo, tmp_path) == {} and list(tmp_path.glob("healmpi-demo-*")) == []


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_leaves_no_process_and_no_file(number, start_demo, tmp_path):
    demo = start_demo("--seconds", "3600")
    trainers(demo, tmp_path)
    os.killpg(demo.pid, number)
    done = finish(demo, 280)
    assert done.code == 128 + number
    assert "the demo was stopped" in done.err and "Traceback" not in done.err
    assert processes(demo, tmp_path) == {} and list(tmp_path.glob("*demo-*")) == []


def test_the_processes_end_if_the_demo_itself_is_killed(start_demo, tmp_path):
    demo = start_demo("--seconds", "3600")
    trainers(demo, tmp_path)
    demo.kill()
    wait_until(lambda: not processes(demo, tmp_path), 120, "the end of all processes")


def test_a_death_that_is_not_part_of_the_demo_ends_it(start_demo, tmp_path):
    demo = start_demo("--seconds", "3600")
    os.kill(trainers(demo, tmp_path)[-1], signal.SIGKILL)
    done = finish(demo, 280)
    assert done.code == 1 and "has ended with code -9" in done.err
    assert processes(demo, tmp_path) == {}


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("--seconds 0", "expected 5 to 3600"),
        ("--seed -1", "expected 0 to"),
        ("-o loss.txt", ".png, .svg, .pdf"),
        ("-o absent/loss.png", "No such file"),
        ("-o mine.png", "File exists"),
    ],
)
def test_bad_arguments_are_refused_before_the_training(arguments, expected, here, capsys):
    (here / "mine.png").write_text("mine")
    assert main(["demo", *arguments.split()]) == 2
    printed = capsys.readouterr()
    assert expected in printed.err and printed.out == ""
    assert (here / "mine.png").read_text() == "mine"


def test_the_picture_has_a_line_for_each_life_and_names_the_last_losses():
    alone = [Report(100, 4.0, 0), Report(110, 2.5, 200)]
    first_life = [Report(100, 4.0, 0), Report(104, 3.0, 300)]
    second_life = [Report(106, 3.1, 280), Report(110, 2.25, 600)]
    peers = 4 * [first_life] + 4 * [second_life]
    (axes,) = draw(Outcome(100, alone, peers, [Outage("all dead", 104, 106)])).axes
    times = [list(line.get_xdata()) for line in axes.lines]
    assert times == [[0, 10]] + 4 * [[0, 4]] + 4 * [[6, 10]]
    texts = [text.get_text() for text in axes.texts]
    assert texts == ["one process,\nnever killed: 2.50", "four peers: 2.25", "all dead"]
