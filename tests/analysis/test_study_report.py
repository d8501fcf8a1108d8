"""A report has a subject, answers on its first screen, and writes files that go into a paper."""

import html
import itertools
import re
import shutil
import subprocess

import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

from healmpi_analysis.cli import main
from healmpi_analysis.figures import curves
from healmpi_analysis.formatting import pivoted
from healmpi_analysis.records import read_all
from healmpi_analysis.report import make_report
from healmpi_analysis.study.standings import who_is_best
from matplotlib.text import Text
from support.analysis.analysis_browser import browser
from support.analysis.studies import CRASH, main_figure, result_of, write_runs

OURS = "Ours (β = 0.9) & more"
OWN = {"name": OURS, "rule__factory": "mine.py:Mine"}
FINALS = {
    # The seeds differ by more than the algorithms, so only paired differences tell them apart.
    "custom": ((0.70, 0.80, 0.90), (0.68, 0.78, 0.88)),
    "heal": ((0.67, 0.772, 0.868), (0.70, 0.77, 0.86)),
    "epidemic": ((0.65, 0.751, 0.849), (0.60, 0.70, 0.80)),
    "federated": ((0.66, 0.761, 0.859), (0.30, 0.41, 0.52)),
}
"""By seed, without and with the crash."""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    made = tmp_path_factory.mktemp("study")
    for algorithm, (quiet, crashed) in FINALS.items():
        options = OWN if algorithm == "custom" else {"name": algorithm.title()}
        write_runs(made, algorithm, quiet, **options)
        write_runs(made, algorithm, crashed, crash=True, **options)
    return made


@pytest.fixture(scope="module")
def report(folder, tmp_path_factory):
    return make_report([folder], tmp_path_factory.mktemp("report")).page.parent


def test_the_own_rule_is_compared_with_each_baseline_under_the_names_of_the_suite(folder, report):
    duels = {(duel.algorithm, duel.opponent) for duel in result_of(folder).comparisons}
    assert duels == {(OURS, name) for name in ("Heal", "Epidemic", "Federated")}
    assert "<h1>Our &lt;study&gt;</h1>" in (report / "index.html").read_text()
    for table in (report / "tables").glob("*.csv"):
        assert "custom" not in table.read_text(), table.name


def test_an_option_chooses_another_subject(folder, tmp_path, capsys):
    command = [str(folder), "-o", str(tmp_path), "-q", "--no-figures", "--subject"]
    assert main([*command, "Epidemic"]) == 0
    printed = " ".join(capsys.readouterr().out.split())
    assert "; Epidemic ends best in none." in printed and "Epidemic minus Heal" in printed
    assert main([*command, "nobody"]) == 2
    assert "--subject 'nobody' is not allowed: expected one of " in capsys.readouterr().err


def test_the_matrix_marks_the_best_mean_and_those_that_are_not_clearly_behind(folder, report):
    result = result_of(folder)
    sentence = f"{OURS} ends best in both settings, with a clear lead in 1."
    assert who_is_best(result.standings) == sentence
    lines = (report / "paper/table.tex").read_text().splitlines()
    # For a standard deviation of 0.1, Student's interval of three seeds reaches 0.248.
    ours = r"Ours (\ensuremath{\beta} = 0.9) \& more"
    assert rf"{ours} & \textbf{{0.800 ± 0.248}} & \textbf{{0.780 ± 0.248}} \\" in lines
    assert r"Heal & 0.770 ± 0.246 & \underline{0.777 ± 0.199} \\" in lines


@pytest.mark.parametrize(
    ("heal", "gossip", "sentence"),
    [
        ((0.8, 0.9, 0.7), (0.7, 0.8, 0.6), "heal ends best, with a clear lead."),
        ((0.8, 0.9), (0.7, 0.8), "heal ends best, but without a clear lead."),
        ((0.8, 0.9, 0.7), (0.805, 0.905, 0.705), "gossip ends best, but without a clear lead."),
        ((0.8, 0.9), (0.8, 0.9), "heal and gossip each end best, but without a clear lead."),
        ((0.8, 0.9, 0.7), (), ""),
    ],
)
def test_a_lead_is_clear_only_if_the_paired_differences_show_it(tmp_path, heal, gossip, sentence):
    write_runs(tmp_path, "heal", heal)
    write_runs(tmp_path, "gossip", gossip)
    assert who_is_best(result_of(tmp_path).standings) == sentence


def test_a_setting_without_rivals_is_not_counted(tmp_path):
    write_runs(tmp_path, "heal", (0.8, 0.9, 0.7))
    write_runs(tmp_path, "gossip", (0.7, 0.8, 0.6))
    write_runs(tmp_path, "heal", (0.8, 0.9, 0.7), crash=True)
    assert who_is_best(result_of(tmp_path).standings) == "heal ends best, with a clear lead."


def test_a_longer_run_wins_nothing(tmp_path):
    write_runs(tmp_path, "heal", (0.8, 0.9, 0.7), run__cycles=99)
    write_runs(tmp_path, "gossip", (0.7, 0.8, 0.6))
    result = result_of(tmp_path)
    assert who_is_best(result.standings).startswith("There is no verdict between runs that differ")
    assert [text[-1] for _, text in result.matrix.rows()] == ["†", "†"]


def test_only_the_main_figure_is_drawn_unless_a_question_is_named(folder, report, tmp_path):
    assert [path.name for path in (report / "figures").glob("*.png")] == ["survive.png"]
    make_report([folder], tmp_path, questions=["paired"])
    assert {path.stem for path in (tmp_path / "figures").iterdir()} == {"survive", "paired"}


@pytest.mark.gate
def test_the_first_screen_has_the_answer_the_matrix_and_the_figure(report, tmp_path):
    with browser(tmp_path / "profile") as opened:
        opened.set_window_size(1366, 900)
        opened.get((report / "index.html").as_uri())
        bottom = "return document.querySelector(arguments[0]).getBoundingClientRect().bottom"
        bottoms = [opened.execute_script(bottom, part) for part in (".answer", ".matrix", "img")]
        words = opened.find_element("tag name", "body").text.split()
    assert 0 < bottoms[0] < bottoms[1] < bottoms[2] <= 768
    assert 200 < len(words) <= 800


@pytest.mark.parametrize(("columns", "width_in"), [(1, 3.25), (2, 6.75)])
def test_no_text_of_the_figure_overlaps_and_its_lines_differ_in_grey(folder, columns, width_in):
    picture = main_figure(read_all([folder]).records, columns)
    assert b"/Type3" not in picture.pdf()
    figure = picture.figure
    figure.draw_without_rendering()
    assert figure.get_figwidth() == width_in
    assert [axes.get_title(loc="left") for axes in figure.axes] == ["no faults", CRASH]
    boxes = [figure.legends[0].get_window_extent(), *(axes.get_tightbbox() for axes in figure.axes)]
    assert not any(one.overlaps(other) for one, other in itertools.combinations(boxes, 2))
    assert all(figure.bbox.padded(1).contains(x, y) for box in boxes for x, y in box.corners())
    assert min(text.get_fontsize() for text in figure.findobj(Text) if text.get_text()) >= 7

    quiet, crashed = ({line.get_label(): line for line in axes.lines[:4]} for axes in figure.axes)
    assert all(line.get_color() == crashed[name].get_color() for name, line in quiet.items())
    assert quiet[OURS].get_color() == "#000000"
    assert len({line.get_marker() for line in quiet.values()}) == 4


def test_a_wide_table_is_cut_into_blocks_that_repeat_the_names():
    cells = {("ours", f"fault {number}"): "0.800 ± 0.248" for number in range(10)}
    table = pivoted("wide", "Title", "Note.", cells)
    assert max(map(len, table.text(50).splitlines())) <= 50 and table.text(50).count("ours") == 4
    assert table.latex().count("ours &") == 2 and table.latex().count("0.800") == 10
    assert r"\begin{table*}" in table.latex()


def test_the_method_names_data_faults_seeds_and_version(report):
    text = (report / "paper/method.tex").read_text()
    for fact in "spambase", CRASH, "the seeds 1, 2 and 3", "The files record no tuning", "healmpi ":
        assert fact in text
    assert html.escape(f"We ran {OURS}, Heal") in (report / "index.html").read_text()


@pytest.mark.skipif(not (shutil.which("pdflatex") and shutil.which("pdftotext")), reason="no LaTeX")
def test_pdflatex_compiles_a_paper_of_two_columns(report, tmp_path):
    shutil.copytree(report / "paper", tmp_path, dirs_exist_ok=True)
    (tmp_path / "a.tex").write_text(
        r"""\documentclass[twocolumn]{article}\usepackage{booktabs,graphicx}
        \setlength{\textwidth}{6.8in}\setlength{\columnsep}{0.25in}\sloppy
        \begin{document}\input{method}\input{table}
        \begin{figure}\includegraphics{figure-one-column}\input{figure-caption}\end{figure}
        \begin{figure}\includegraphics{bytes-one-column}\input{bytes-caption}\end{figure}
        \begin{figure*}\includegraphics{figure-two-columns}\end{figure*}\end{document}"""
    )
    for command in ["pdflatex", "-halt-on-error", "a.tex"], ["pdftotext", "-raw", "a.pdf"]:
        subprocess.run(command, cwd=tmp_path, stdin=subprocess.DEVNULL, check=True, timeout=280)
    assert not re.search(r"Overfull \\hbox", (tmp_path / "a.log").read_text())
    printed = " ".join((tmp_path / "a.txt").read_text().split())
    assert "0.800 ± 0.248" in printed and "Accuracy over bytes sent" in printed


def test_only_a_verdict_stands_on_a_second_line_of_its_cell(tmp_path):
    write_runs(tmp_path, "custom", (0.7, 0.8, 0.9), **OWN | {"name": "Ours [1] tuned"})
    write_runs(tmp_path, "heal", (0.6, 0.7, 0.8))
    text = make_report([tmp_path], tmp_path / "report", figures=False).page.read_text()
    assert "<td>Ours [1] tuned minus heal</td>" in text
    assert ">+10.0 [+10.0, +10.0]<br>better</td>" in text


def test_the_caption_says_when_settings_are_left_out(folder, monkeypatch):
    records = read_all([folder]).records
    assert "Only" not in main_figure(records).caption
    monkeypatch.setattr(curves, "MOST_PANELS", 1)
    picture = main_figure(records)
    assert len(picture.figure.axes) == 1
    assert picture.caption.endswith(" Only the first 1 of 2 settings are shown.")
