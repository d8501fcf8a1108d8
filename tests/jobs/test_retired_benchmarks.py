"""The commands of rivals.py and gpu_loop.py run their successors, and say so."""

import pytest
import rivals
from spot_parts import trace
from support.jobs.benchmark_scripts import needs_slow_links, run_script, tables


def test_the_trace_of_rivals_hits_all_processes_equally_and_one_at_a_time(tmp_path):
    path = tmp_path / "trace.csv"
    path.write_text(rivals.trace_of(kills=50, processes=6, seed=1))
    machines = trace.read(path)
    slots = [machine.slot for machine in machines if machine.death < 1]
    assert sorted(map(slots.count, range(6))) == [8, 8, 8, 8, 9, 9]
    assert {len(trace.alive(machines, step / 6000)) for step in range(6000)} == {5, 6}
    assert rivals.trace_of(50, 6, seed=2) != path.read_text()


@pytest.mark.parametrize(
    ("arguments", "successor", "expected"),
    [
        ("first --processes 3", "spot", "--processes 3 --steps 360 --step-ms 100"),
        ("slowdown --rounds 2", "sizes", "loop loopback --millions 0.05 3.7 --blocks 2"),
        ("slowdown --cases large-rarely --programs torchft-local", "sizes", "--millions 3.7 --b"),
    ],
)
def test_rivals_gives_its_successor_options_that_this_accepts(
    arguments, successor, expected, tmp_path, monkeypatch, capsys
):
    script = getattr(rivals, successor)
    accepted = []
    monkeypatch.setattr(script, "main", lambda words: accepted.append(script.arguments(words)))
    monkeypatch.setattr("shutil.which", str)
    monkeypatch.setattr("sys.argv", ["rivals.py", *arguments.split()])
    monkeypatch.chdir(tmp_path)
    rivals.main()
    (line,) = capsys.readouterr().out.splitlines()
    assert line.startswith(f"rivals.py is retired. This runs {successor}.py ")
    assert expected in line
    assert len(accepted) == 1


def test_the_kills_of_rivals_are_replayed_by_spot(tmp_path):
    needs_slow_links()
    small = "--processes 2 --kills 1 --step-ms 40"
    done = run_script(tmp_path, f"rivals.py kills {small} --programs bare healmpi hivemind")
    ((peers, ideal),) = tables(done)
    assert (peers["method"], ideal["method"]) == ("peer", "ideal")
    assert (peers["kills"], peers["crashes"]) == ("1.0", "0.0")
    assert float(peers["loss"]) < 4.2  # guessing among 70 letters has 4.25
    assert "hivemind is left out" in done.err
    assert "method='peer'" in (tmp_path / "out/rivals.log").read_text()


def test_gpu_loop_measures_with_sizes_and_then_imports_the_other_version(tmp_path):
    needs_slow_links()
    (tmp_path / "other/healmpi").mkdir(parents=True)
    (tmp_path / "other/healmpi/__init__.py").write_text("raise SystemExit('the other version')")
    command = "gpu_loop.py --millions 1 --least-s 0 --no-prediction --beside other"
    done = run_script(tmp_path, command)
    assert done.out.startswith("gpu_loop.py is retired. This runs sizes.py ")
    assert "| a GPU's loop: steps between averages | " in done.out
    assert "predicted" not in done.out
    assert done.err.splitlines()[-1] == "the other version"
