"""The owner of an output path reads what lies there once, and again only if it has changed."""

from __future__ import annotations

import pytest
from support.results.opens import Opens
from support.runs.simulate import until

from healmpi.cli.dispatch import main
from healmpi.config.configuration import Config
from healmpi.engine.stop_conditions import Limits, Stopped
from healmpi.job.ranks import Ranks, Refused
from healmpi.results import info
from healmpi.results.folder import PartsFolder
from healmpi.results.merge import state_of_parts
from healmpi.runs import run_one
from healmpi.runs.options import Options
from healmpi.runs.output_path.owner import OutputPath
from healmpi.runs.preparation import prepare

RUN = ["run.algorithm=elevator", "run.cycles=6"]
"""Without run.nodes, so that the command also asks the checkpoint for the number of nodes."""

RESUME = Options(resume=True)


def config_of(*more: str) -> Config:
    return Config.load(None, [*RUN, *more]).resolve()


def test_a_resumed_run_examines_the_parts_and_the_checkpoint_once(tmp_path, capfd):
    out = until(RUN, tmp_path / "x.h5", 3)
    folder = PartsFolder(out)
    (state,) = folder.states()
    opens = Opens(folder.path)
    state_of_parts(out)
    once = opens.until_locked()[folder.part(0).name]

    opens = Opens(folder.path)
    main(["run", *(f"--set={one}" for one in RUN), "-o", str(out), "--resume"])
    found = opens.until_locked()
    assert "continuing after" in capfd.readouterr().out and info.identity(out)[0]
    assert found[folder.part(0).name] == once > 0
    assert found[folder.index.name] == found[state.path.name] == 1


def test_one_function_starts_stops_resumes_skips_and_refuses(tmp_path):
    path = tmp_path / "new" / "x.h5"
    with pytest.raises(Stopped):
        run_one.run(config_of(), Ranks(), OutputPath(path), Options(limits=Limits(deadline=0.0)))
    out = OutputPath(path)
    assert out.look().index is not None and out.look().results is None
    assert run_one.run(config_of(), Ranks(), out, RESUME) == (path, True)
    written = path.stat().st_mtime_ns
    assert run_one.run(config_of(), Ranks(), out, RESUME) == (path, False)
    with pytest.raises(Refused, match=r"belongs to another run: run\.seed was 1 but is now 2"):
        run_one.run(config_of("run.seed=2"), Ranks(), out, RESUME)
    assert path.stat().st_mtime_ns == written and not out.folder.path.exists()


def test_a_checkpoint_that_appears_while_a_run_is_prepared_is_used(tmp_path):
    out, begun = OutputPath(tmp_path / "x.h5"), list[int]()
    assert out.look().index is None
    until(RUN, out.path, 3)
    prepared = prepare(config_of(), Ranks())
    run_one.execute(prepared, Ranks(), out, lambda state: None, RESUME, begun.append)
    assert begun == [3 + prepared.config.run.warmup_cycles]


def test_a_plan_is_refused_if_another_process_has_continued_the_run(tmp_path):
    out, prepared = OutputPath(until(RUN, tmp_path / "x.h5", 2)), prepare(config_of(), Ranks())
    plan, _ = out.plan(prepared, Ranks(), RESUME)
    until(RUN, out.path, 4)
    with (
        pytest.raises(Refused, match="another process has continued the run in the meantime"),
        out.locked(prepared, Ranks(), RESUME, plan),
    ):
        pass
    assert out.look().index.cycle == 4
