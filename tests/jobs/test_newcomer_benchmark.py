"""jobs/benchmarks/newcomer.py measures how far fresh optimizers set a team back."""

import newcomer
from newcomer import ALL, CASES, FRESH, UNDISTURBED, Case, Outcome, row_of


def test_final_losses_are_compared_within_each_seed():
    case = Case(ALL, FRESH)
    by_seed = [
        {UNDISTURBED: Outcome(0.0, loss), case: Outcome(rise, loss + 0.5)}
        for rise, loss in [(0.1, 1.0), (0.2, 2.0), (0.3, 3.0)]
    ]
    row = row_of(2, case, by_seed)
    assert row["worst rise"] == "0.200 [-0.048, 0.448]"  # Student's 4.303 * 0.1 / sqrt(3)
    assert row["final loss"] == "2.500"
    assert row["above undisturbed"] == "+0.500 [+0.500, +0.500]"


def test_a_short_run_learns_in_every_case(monkeypatch, capsys):
    monkeypatch.setattr("sys.argv", ["newcomer.py", "--peers=2", "--seeds=1", "--steps=80"])
    monkeypatch.setattr(newcomer, "TESTED_STEPS", (4,))
    newcomer.main()
    rows = [line.split(" | ") for line in capsys.readouterr().out.splitlines()[4:]]
    assert [Case(*row[1:4]) for row in rows] == [*CASES]
    assert all(float(row[5]) < 3 for row in rows)  # guessing gives 4.25
