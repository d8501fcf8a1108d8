"""`healmpi jobs` replaces no job scripts that exist."""

from __future__ import annotations

from healmpi.cli import dispatch


def test_job_scripts_that_exist_are_not_replaced(tmp_path, capsys):
    assert dispatch.main(["jobs", str(tmp_path)]) == 0
    (tmp_path / "jobs" / "site.sh").write_text("mine")
    assert dispatch.main(["jobs", str(tmp_path)]) == 2
    assert "exists already" in capsys.readouterr().err
    assert (tmp_path / "jobs" / "site.sh").read_text() == "mine"
