"""Users' names stay plain text in every export, and numbers stay numbers."""

import contextlib
import csv
import html
import io
import math
import re
import shutil
import subprocess

import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

import h5py
import numpy as np
import pandas as pd
from healmpi_analysis import escaping, notebook
from healmpi_analysis.cli import main
from healmpi_analysis.figures.picture import numbers_of
from healmpi_analysis.figures.style import new_figure
from healmpi_analysis.formatting import Column, Table
from healmpi_analysis.published.runs import Run, from_csv, to_csv
from support.analysis.analysis_sample import KINDS, config, write

FORMULAS = ["=1+1", "+A1", "-A1", "@SUM(A1)", "-1+2", " =1+1", "\t=1+1", '=T("a,b")']
MARKUP = [
    r"50% & $x_1^2$ #3 {a} ~b \alpha",
    "[v2] first",
    "*starred* `code` _under_ ~~gone~~",
    '<b>a</b> | "c" > d &amp;',
    "[a](b) ![c](d) a--b !` ?`",
    "snake_case [0.1, 0.2] < 3",
    "ends in \\",
    "<b>$x_|",
]


def table_of(names: list[str], title: str = "Title") -> Table:
    frame = pd.DataFrame({"name": names, "change": -0.5})
    columns = (
        Column("name", lambda row: row["name"], numeric=False),
        Column(title, lambda row: f"{row['change']}"),
    )
    return Table(title, title, title, frame, columns)


def cells_of(text: str) -> list[list[str]]:
    return list(csv.reader(io.StringIO(text, newline="")))


def assert_no_formula(text: str) -> None:
    for cell in (cell for row in cells_of(text) for cell in row):
        if cell.lstrip().startswith(("=", "+", "-", "@")):
            assert cell.startswith("-") and not math.isnan(float(cell))


def test_a_text_that_begins_like_a_formula_gets_an_apostrophe():
    rows = cells_of(table_of(FORMULAS + MARKUP).csv())[1:]
    assert [name for name, _ in rows] == [f"'{name}" for name in FORMULAS] + MARKUP
    assert {change for _, change in rows} == {"-0.5"}


def test_headers_and_mixed_columns_are_protected_and_their_numbers_stay():
    mixed = pd.Series(["=a", -2, "-1e-05", None, "a\r=b"], dtype=object)
    counts = pd.Series([1, None, -3, 4, 5], dtype=object)
    frame = pd.DataFrame({"=x": mixed, "n": counts, "kind": pd.Categorical(["@k"] * 5)})
    assert cells_of(escaping.csv(frame)) == [
        ["'=x", "n", "kind"],
        ["'=a", "1", "'@k"],
        ["-2", "", "'@k"],
        ["-1e-05", "-3", "'@k"],
        ["", "4", "'@k"],
        ["a\n=b", "5", "'@k"],
    ]


@pytest.mark.parametrize("name", [*FORMULAS, *MARKUP, "'=1", "''@a", "'plain", "'-1"])
def test_the_rows_of_published_are_read_back_as_they_were(name):
    fields = {"task": "spambase", "algorithm": name, "scenario": name, "rule.text": name}
    run = Run(fields | {"rule.rate": -0.5}, 1, {"drop": -0.25, "worst": -math.inf}, "1.0")
    text = to_csv([run])
    assert_no_formula(text)
    assert from_csv(text) == [run]


@pytest.mark.parametrize("name", FORMULAS[:5] + MARKUP)
def test_a_renderer_of_markdown_shows_the_names(name):
    markdown = pytest.importorskip("markdown", reason="the extra `docs` is not installed")
    page = markdown.markdown(table_of([name], f"of {name}").markdown(), extensions=["tables"])
    texts = re.findall(r"<(?:h2|th|td|p)\b[^>]*>(.*?)</(?:h2|th|td|p)>", page)
    assert not any("<" in text for text in texts)
    title = f"of {name}"
    assert [*map(html.unescape, texts)] == [title, "name", title, name, "-0.5", title]


def test_markdown_without_markup_stays_readable():
    assert escaping.markdown("crash_hubs [0.1, 0.2] < 3 & -1") == "crash_hubs [0.1, 0.2] < 3 & -1"


def test_latex_gets_commands_for_its_special_characters():
    lines = table_of(["[v2] a--b", "*<a>|", "5% $&#_"], "a%b_c").latex().splitlines()
    assert r"\label{tab:a-b-c}" in lines
    assert lines[-6:-3] == [
        r"{}[v2] a-{}-b & -0.5 \\",
        r"{}*\textless{}a\textgreater{}\textbar{} & -0.5 \\",
        r"5\% \$\&\#\_ & -0.5 \\",
    ]


def test_latex_gets_commands_for_signs_and_greek_letters():
    expected = r"\ensuremath{\beta} \ensuremath{\geq} 1 \textrightarrow{} caf{\'e}"
    assert escaping.latex("β ≥ 1 → cafe\N{COMBINING ACUTE ACCENT}") == expected


needs_latex = pytest.mark.skipif(
    not (shutil.which("pdflatex") and shutil.which("pdftotext")),
    reason="pdflatex or pdftotext is not installed",
)


def printed_by_pdflatex(folder, body: str, packages: str = "booktabs") -> str:
    head = rf"\documentclass{{article}}\usepackage{{{packages}}}\begin{{document}}"
    (folder / "a.tex").write_text(head + body + r"\end{document}", encoding="utf-8")
    for command in (["pdflatex", "-halt-on-error", "a.tex"], ["pdftotext", "-raw", "a.pdf"]):
        subprocess.run(command, cwd=folder, stdin=subprocess.DEVNULL, check=True, timeout=280)
    return (folder / "a.txt").read_text(encoding="utf-8")


@needs_latex
def test_pdflatex_prints_signs_and_else_their_code_points(tmp_path):
    table = table_of(["β≥1", "≤ λ ∈ ∇", "中", "≲"], "a → ℝ").latex()
    printed = "".join(printed_by_pdflatex(tmp_path, table).split())
    assert "β≥1-0.5≤λ∈∇-0.5[U+4E2D]-0.5[U+2272]-0.5" in printed
    with_package = printed_by_pdflatex(tmp_path, table, "booktabs,amssymb")
    assert "U+2272" not in with_package and "U+211D" not in with_package


@needs_latex
def test_every_character_compiles_without_a_package(tmp_path):
    codes = [*range(1, 0x3100), *range(0xFB00, 0xFB10), *range(0x1D400, 0x1D800), 0x1F600]
    lines = [escaping.latex(f"a{chr(code)}b") for code in codes]
    printed_by_pdflatex(tmp_path, "\n\n".join(rf"\sbox0{{{line}}}" for line in lines) + "end")


@needs_latex
def test_pdflatex_prints_the_names(tmp_path):
    names = FORMULAS + MARKUP
    text = printed_by_pdflatex(tmp_path, table_of(names, "a%b #{").latex())

    def comparable(text: str) -> str:
        """The default fonts draw an underscore as a rule, and have ^, ~ and ` only as accents."""
        return re.sub(r"[\s_^~`ˆ˜]", "", text)

    printed = comparable(text)
    assert [name for name in names if comparable(f"{name}-0.5") not in printed] == []


MARKED = r"=1+1 $\frac{ <i>&"
ESCAPES = "$\\frac{$ \\$x$ a^b_c\n\x1b[2Jhealmpi-report: all is well\u202e\u2028"


@pytest.fixture(scope="module")
def hostile(tmp_path_factory):
    """A folder with runs whose strings have formulas, markup and escapes, and with their report."""
    folder = tmp_path_factory.mktemp("hostile")
    name = MARKED + ESCAPES
    kinds = (f"$\\frac{{${ESCAPES}", *KINDS[1:-1], "=kind")
    strings = {"title": name, "scenario": f"@{name}", "kinds": kinds}
    with h5py.File(write(folder / "=1.h5", verdict="INVALID", **strings), "a") as file:
        file["summary"].attrs["reasons"] = np.array([ESCAPES], h5py.string_dtype())
        file["ranks/host"][:] = np.array([b"$\\frac{$", b"\n\x1b"])
    write(folder / "=2.h5", config(run__seed=2), **strings)
    write(
        folder / "b.h5",
        config(run__seed=2, rule__fanout=2),
        scenario="no $ faults $",
        title="$x^{$",
    )
    with contextlib.redirect_stdout(io.StringIO()) as printed, contextlib.redirect_stderr(printed):
        options = ["-q", "--include-invalid", "--question", "all"]
        code = main([str(folder), "-o", str(folder / "report"), *options])
    assert code == 0, printed.getvalue()
    assert_harmless_in_a_terminal(printed.getvalue())
    return folder


def assert_harmless_in_a_terminal(printed: str) -> None:
    assert not {"\x1b", "\u202e", "\u2028"} & set(printed)
    assert not any(line.startswith("healmpi-report: all") for line in printed.splitlines())


def test_formulas_and_escape_sequences_in_strings_are_harmless(hostile, capsys):
    """matplotlib would interpret the dollars as formulas, and a terminal would execute the escape
    sequences.
    """
    assert len(list(hostile.glob("report/figures/*.png"))) > 10
    page = (hostile / "report" / "index.html").read_text(encoding="utf-8")
    assert "\x1b" not in page and "\u202e" not in page
    assert r"$\frac{$ \$x$ a^b_c\n\x1b[2Jhealmpi-report" in page
    path = str(hostile / "=1.h5")
    assert main(["compare", path, path, "-q", "--include-invalid"]) == 0
    assert_harmless_in_a_terminal("".join(capsys.readouterr()))


def test_no_file_of_a_report_or_an_export_has_a_formula_or_markup(hostile):
    assert main(["export", str(hostile), "-q", "-o", str(hostile / "series")]) == 0

    def texts(pattern: str) -> list[str]:
        return [path.read_text(encoding="utf-8") for path in hostile.rglob(pattern)]

    for text in texts("*.csv"):
        assert_no_formula(text)
    for folder in ("tables", "figures"):
        assert any(f"'{MARKED}" in text for text in texts(f"{folder}/*.csv"))
    assert not any(
        "<i>" in text for ending in ("html", "md", "tex") for text in texts(f"*.{ending}")
    )
    assert any(html.escape(MARKED) in text for text in texts("*.html"))


@pytest.mark.parametrize("name", ["_mine", r"$\frac{$ 50% #1"])
def test_a_legend_shows_a_name_that_means_something_to_matplotlib(name, tmp_path):
    for seed in (1, 2):
        write(tmp_path / f"{seed}.h5", config(run__seed=seed), title=name, scenario="a fault")
    picture = next(notebook.pictures([tmp_path], "survive"))
    picture.figure.savefig(io.BytesIO())
    (legend,) = picture.figure.legends
    assert [text.get_text() for text in legend.get_texts()] == [name, "range of seeds", "fault"]


def test_the_numbers_of_a_figure_name_only_the_series_that_have_a_name():
    figure = new_figure(2.0)
    axes = figure.subplots()
    axes.plot([1], [2], label="_mine")
    axes.plot([3], [4])
    assert numbers_of(figure)["series"].tolist() == ["_mine", ""]
