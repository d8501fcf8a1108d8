"""`healmpi launch` around scripts that do not train: arguments, exit codes, restarts and signals."""

import json
import os
import re
import signal
from pathlib import Path

import pytest
from support.launch import ROOT, finish, processes, python, start, wait_until
from support.peer.launch.launched import (
    DEADLINE_S,
    neighbouring_ports,
    run_launcher,
    start_launcher,
)

COUNTING = """
import os, pathlib, signal, subprocess, sys, time
with open("lives", "a") as file:
    file.write("x")
life = len(pathlib.Path("lives").read_text())
"""

WAITING = """
def note(number, _):
    with open("signals", "a") as file:
        print(number, file=file)
    if number != signal.SIGUSR1:
        time.sleep(0.5)
        sys.exit(7)

for number in signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1:
    signal.signal(number, note)
pathlib.Path("ready").touch()
time.sleep(280)
"""

AS_PEER = """
from healmpi.peer.launch import settings
settings.launched().tell(settings.HAS_PEER)
"""


def write(folder, body):
    (folder / "script.py").write_text(COUNTING + body)


def lives(folder):
    return len((folder / "lives").read_text())


def test_the_script_has_its_arguments_and_the_users_environment_but_no_key(tmp_path):
    (tmp_path / "own").mkdir()
    (tmp_path / "own" / "sitecustomize.py").write_text("OWNER = 'user'\n")
    shown = "[sys.argv[1:], dict(os.environ), sitecustomize.OWNER, 'torch' in sys.modules]"
    write(tmp_path, f"import json, sitecustomize\nprint(json.dumps({shown}))")
    arguments = ["--team", "a b", "--", "-h", "$HOME"]
    done = run_launcher(tmp_path, "script.py", *arguments, PYTHONPATH=f"own:{ROOT}")
    seen, environment, owner, has_torch = json.loads(done.out)
    assert (done.code, seen, owner, has_torch) == (2, arguments, "user", False)
    key = re.search('key = "(.*)"', (tmp_path / "team.toml").read_text())[1]
    assert key not in done.out + done.err
    assert "the script has made no peer" in done.err and "healmpi.Peer(model" in done.err
    command = [python(), "script.py"]
    _, plain, *_ = json.loads(finish(start(command, tmp_path, PYTHONPATH="own"), DEADLINE_S).out)
    assert environment.keys() - plain.keys() <= {
        "HEALMPI_LAUNCH",
        "HEALMPI_HOOK",
        "TORCH_ELASTIC_SHUTDOWN_TIMEOUT",
        "GLOO_SOCKET_IFNAME",
        "PYTHONUNBUFFERED",
    }


@pytest.mark.parametrize(
    ("body", "code", "expected_lives", "last_words"),
    [
        ("sys.exit(5)", 5, 3, "exit code 5, and has no restart left"),
        ("os.kill(os.getpid(), signal.SIGKILL)", 137, 3, "signal 9"),
        ("sys.exit(1 if life == 1 else 0)", 2, 2, "no peer"),
        (
            "import healmpi.peer.launch.settings as s; raise s.UsageError('bad')",
            2,
            1,
            "healmpi: bad",
        ),
        ("sys.exit(2)", 2, 1, "exit code 2"),
    ],
)
def test_a_crash_is_restarted_so_often(tmp_path, body, code, expected_lives, last_words):
    write(tmp_path, body)
    done = run_launcher(tmp_path, "--max-restarts", "2", "script.py")
    assert (done.code, lives(tmp_path)) == (code, expected_lives)
    assert last_words in done.err.splitlines()[-1]


def test_what_a_crashed_script_has_left_is_ended_before_its_restart(tmp_path):
    body = """
if life == 1:
    worker = subprocess.Popen(["sleep", "280"], start_new_session=True)
    pathlib.Path("worker").write_text(str(worker.pid))
    sys.exit(1)
stat = pathlib.Path("/proc", pathlib.Path("worker").read_text(), "stat")
sys.exit(2 if stat.exists() and ") Z" not in stat.read_text() else 7)
"""
    write(tmp_path, body)
    assert (run_launcher(tmp_path, "--max-restarts", "1", "script.py").code, lives(tmp_path)) == (
        7,
        2,
    )


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
def test_a_signal_to_the_whole_group_arrives_once_and_ends_it_for_good(tmp_path, number):
    write(tmp_path, WAITING)
    launcher = start_launcher(tmp_path, "script.py")
    wait_until((tmp_path / "ready").exists, DEADLINE_S, "the script runs")
    launcher.send_signal(signal.SIGUSR1)
    wait_until((tmp_path / "signals").exists, DEADLINE_S, "it has the first signal")
    os.killpg(launcher.pid, number)
    assert (finish(launcher, DEADLINE_S).code, lives(tmp_path)) == (7, 1)
    assert (tmp_path / "signals").read_text().split() == [str(signal.SIGUSR1), str(number)]


def test_a_script_that_is_stopped_can_be_ended(tmp_path):
    write(tmp_path, WAITING)
    launcher = start_launcher(tmp_path, "script.py")
    wait_until((tmp_path / "ready").exists, DEADLINE_S, "the script runs")
    (script,) = processes(launcher, tmp_path).keys() - {launcher.pid}
    os.kill(script, signal.SIGSTOP)
    wait_until(lambda: ") T" in Path(f"/proc/{script}/stat").read_text(), DEADLINE_S, "it stands")
    launcher.terminate()
    assert finish(launcher, DEADLINE_S).code == 7


def test_help_needs_no_team(tmp_path):
    write(tmp_path, "import argparse; argparse.ArgumentParser().parse_args()")
    done = run_launcher(tmp_path, "script.py", "--help")
    assert (done.code, done.err) == (0, "") and done.out.startswith("usage: script.py")
    assert not (tmp_path / "team.toml").exists()


def test_each_start_counts_its_stages_anew(tmp_path):
    body = """
count = pathlib.Path(settings.launched().report + ".stage")
print(count.exists())
count.write_text("1")
sys.exit(life == 1)
"""
    write(tmp_path, AS_PEER + body)
    done = run_launcher(tmp_path, "script.py")
    assert (done.code, done.out.split()) == (0, ["False", "False"])


def test_a_script_behind_a_shell_gets_one_signal_and_its_time(tmp_path):
    write(tmp_path, WAITING.replace("sys.exit(7)", "pathlib.Path('saved').touch(); sys.exit(7)"))
    launcher = start_launcher(tmp_path, "sh", "-c", "python3 script.py > /dev/null 2>&1; true")
    wait_until((tmp_path / "ready").exists, DEADLINE_S, "the script runs")
    launcher.terminate()
    assert finish(launcher, DEADLINE_S).code == 128 + signal.SIGTERM
    assert (tmp_path / "saved").exists()
    assert (tmp_path / "signals").read_text().split() == [str(signal.SIGTERM)]


def test_the_script_does_not_outlive_a_launcher_that_is_killed(tmp_path):
    write(tmp_path, WAITING)
    launcher = start_launcher(tmp_path, "script.py")
    wait_until((tmp_path / "ready").exists, DEADLINE_S, "the script runs")
    launcher.kill()
    finish(launcher, DEADLINE_S)
    wait_until(lambda: not processes(launcher, tmp_path), DEADLINE_S, "the script has ended")
    assert (tmp_path / "signals").read_text().split() == [str(signal.SIGTERM)]


def test_local_peers_get_their_number_and_any_failure_is_passed_on(tmp_path):
    write(tmp_path, AS_PEER + "sys.exit(4 * int(sys.argv[1][-1]))")
    words = "--listen", neighbouring_ports(), "--local-peers", "2", "--max-restarts", "0"
    done = run_launcher(tmp_path, *words, "script.py", "out-{peer}")
    assert (done.code, lives(tmp_path)) == (4, 2)
    assert "peer 1: the script has ended with exit code 4" in done.err


@pytest.mark.parametrize(
    ("given", "seconds"), [({}, 60), ({"TORCH_ELASTIC_SHUTDOWN_TIMEOUT": "7"}, 7)]
)
def test_torchrun_leaves_its_ranks_the_time_to_save(tmp_path, given, seconds):
    config = "from torch.distributed.launcher.api import LaunchConfig\n"
    write(tmp_path, config + "print(LaunchConfig(1, 1, 1).shutdown_timeout)")
    assert int(run_launcher(tmp_path, "script.py", **given).out) == seconds
