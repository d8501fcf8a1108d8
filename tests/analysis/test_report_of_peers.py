"""`healmpi-report` draws the logs of peers together."""

import h5py
import pandas as pd
from healmpi_analysis.cli import main

from healmpi.results.peer_log_writer import LogWriter
from healmpi.results.schema import SCHEMA

TEAM, NAME = 1_700_000_000_000_000, "<b>$loss$"


def write(path, clock_s, joined_s, hub_from=99):
    """A peer whose clock shows clock_s when the team is founded. It lives for four rounds of 1 s."""
    writer = LogWriter(path)

    def when(number):
        return writer.lives + 1, clock_s + joined_s + number, TEAM, joined_s + number, number

    rows = {
        "events": [
            (*when(0), b"started", b"10.0.0.1:7460"),
            (*when(0), b"joined", b"10.0.0.2:7460"),
        ],
        "rounds": [(*when(n), 20, n > 1, n >= hub_from, 2, 1000, 1000, 0.5) for n in (1, 2, 3, 4)],
        "figures": [(*when(n), 20 * n, 0, 1 / n) for n in (1, 2, 4)],
        "freshness": [(*when(n), 2 * n, n, b"int2", b"<i>") for n in (2, 3) if joined_s],
        "names": [] if writer.names else [(NAME.encode(),)],
    }
    writer.append(rows)
    writer.close()
    return str(path)


def test_peers_are_placed_by_the_age_of_the_team_whatever_their_clocks_show(tmp_path, capsys):
    write(tmp_path / "logs" / "_a<i>.h5", 5e8, 0, hub_from=3)
    write(tmp_path / "logs" / "b.h5", 1000, 2)
    write(tmp_path / "logs" / "b.h5", 77, 10)
    out = tmp_path / "report"
    assert main([str(tmp_path / "logs"), "-o", str(out)]) == 0
    assert "2 of 2 peers" in capsys.readouterr().out
    assert pd.read_csv(out / "figures/lanes.csv").to_numpy().tolist() == [
        ["_a<i>", "no average", 0, 1], ["_a<i>", "averaging", 1, 2], ["_a<i>", "hub", 2, 4],
        ["b", "no average", 2, 3], ["b", "averaging", 3, 6],
        ["b", "no average", 10, 11], ["b", "averaging", 11, 14],
    ]  # fmt: skip
    figure = pd.read_csv(out / "figures/figure-1.csv")
    assert figure["time_s"].tolist() == [1, 2, 4, 3, 4, 6, 11, 12, 14]
    table = pd.read_csv(out / "tables/peers.csv", index_col="peer")
    assert table.loc["b", ["starts", "steps", f"last {NAME}"]].tolist() == [2, 160, 0.25]
    ages = pd.read_csv(out / "figures/age-steps.csv")[["time_s", "value"]]
    assert ages.to_numpy().tolist() == [[4, 2], [5, 3], [12, 2], [13, 3]]
    assert pd.read_csv(out / "figures/interval-steps.csv")["value"].tolist() == [4, 6, 4, 6]
    usual = pd.read_csv(out / "tables/freshness.csv")
    assert usual.to_numpy().tolist() == [["b", 5, 2.5, "int2", "<i>"]]
    page = (out / "index.html").read_text()
    assert "&lt;b&gt;$loss$" in page and NAME not in page and "<i>" not in page
    assert "An average came in 75 % of their rounds" in page
    assert ">int2<" in page


def test_a_damaged_log_is_left_out_and_equal_names_are_told_apart(tmp_path, capsys):
    paths = [write(tmp_path / host / "log.h5", 0, 0) for host in "abc"]
    (tmp_path / "c" / "log.h5").write_bytes((tmp_path / "c" / "log.h5").read_bytes()[:2000])
    assert main([*paths, paths[0], "--no-figures", "-o", str(tmp_path / "report")]) == 0
    assert f"left out: {paths[2]} is truncated" in capsys.readouterr().err
    table = pd.read_csv(tmp_path / "report/tables/peers.csv")
    assert table["peer"].tolist() == ["a/log.h5", "b/log.h5"]


def test_what_is_meant_for_runs_is_refused_for_logs(tmp_path, capsys):
    log, run, out = write(tmp_path / "a.h5", 0, 0), str(tmp_path / "run.h5"), str(tmp_path / "out")
    with h5py.File(run, "w") as file:
        file.attrs["schema"] = SCHEMA
    for arguments, why in (
        ([log, run], "without runs such as"),
        (["export", log], "is the log of a peer"),
        ([log, "--task", "mnist"], "are for runs"),
    ):
        assert main([*arguments, "-o", out]) == 2
        assert why in capsys.readouterr().err


def test_the_name_of_a_peer_is_no_formula_in_the_table(tmp_path):
    log = write(tmp_path / "=1+1.h5", 0, 0)
    assert main([log, "--no-figures", "-o", str(tmp_path / "report")]) == 0
    assert pd.read_csv(tmp_path / "report/tables/peers.csv")["peer"].tolist() == ["'=1+1"]
