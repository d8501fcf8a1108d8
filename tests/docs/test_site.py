"""The manual builds as a site without a warning, and works from disk in Chromium."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from selenium.webdriver.support.wait import WebDriverWait
from support.analysis.analysis_browser import browser
from support.docs.documents import ROOT

MKDOCS_WITHOUT_NETWORK = """
import os, sys
def refuse(event, arguments):
    if event in ("socket.connect", "socket.getaddrinfo", "socket.gethostbyname", "socket.sendto"):
        print("the build uses the network:", arguments, file=sys.stderr, flush=True)
        os._exit(9)
sys.addaudithook(refuse)
from mkdocs.__main__ import cli
cli()
"""


def build(configuration: Path, folder: Path) -> subprocess.CompletedProcess:
    words = ["-c", MKDOCS_WITHOUT_NETWORK, "build", "-f", configuration, "-d", folder]
    return subprocess.run([sys.executable, *words], capture_output=True, text=True, timeout=280)


@pytest.fixture(scope="module")
def site(tmp_path_factory) -> Path:
    folder = tmp_path_factory.mktemp("site")
    done = build(ROOT / "docs/site/mkdocs.yml", folder)
    assert done.returncode == 0, done.stderr
    return folder


@pytest.fixture(scope="module")
def chromium(tmp_path_factory):
    with browser(tmp_path_factory.mktemp("profile"), file_access=False) as opened:
        yield opened


def show(chromium, page: Path, width_px: int) -> None:
    size = {"width": width_px, "height": 800, "deviceScaleFactor": 1, "mobile": False}
    chromium.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
    chromium.get(page.as_uri())


FIND = """
const [selector, text] = arguments;
return [...document.querySelectorAll(selector)].find(one =>
    one.textContent.includes(text) && one.checkVisibility({checkOpacity: true}));
"""


def visible(chromium, selector: str, text: str = ""):
    """Wait for an element that is displayed and contains the text."""
    wait = WebDriverWait(chromium, 120, poll_frequency=0.05)
    return wait.until(lambda _: chromium.execute_script(FIND, selector, text))


def test_a_broken_link_or_anchor_or_a_page_outside_the_navigation_fails_the_build(tmp_path):
    shutil.copytree(ROOT / "docs/site", tmp_path / "docs/site")
    small = tmp_path / "docs/site/small.yml"
    small.write_text("INHERIT: mkdocs.yml\nwatch: []\nnav: [README.md]\n")
    (tmp_path / "docs/forgotten.md").write_text("# HEAL+ / `heal`, 2.0\n")
    (tmp_path / "docs/there.py").write_text("")
    links = ["docs/gone.md", "docs/gone.py", "docs/gone", "docs/forgotten.md#gone", "#lost"]
    intact = ["docs/there.py", "docs/forgotten.md#heal--heal-20"]
    (tmp_path / "README.md").write_text(" ".join(f"[a]({one})" for one in links + intact))
    done = build(small, tmp_path / "site")
    assert done.returncode == 1 and f"with {len(links) + 1} warnings in strict mode" in done.stdout
    assert set(re.findall(r"WARNING.* link '(\S+)'", done.stderr)) == set(links)
    assert re.search(r'WARNING.*not included in the "nav".*\n +- docs/forgotten.md\n', done.stderr)


def test_the_site_names_no_folder_of_this_machine(site):
    folders = [str(one).encode() + b"/" for one in (ROOT, site, Path(sys.prefix, "lib"))]
    files = [path for path in site.rglob("*") if path.is_file()]
    assert [path for path in files if any(one in path.read_bytes() for one in folders)] == []


def test_no_page_embeds_anything_from_another_host(site):
    embedded = [
        address
        for page in site.rglob("*.html")
        for address in re.findall(
            r'<(?!a )\w+ [^>]*?\b(?:src|href)="([^"]*)"', page.read_text(encoding="utf-8")
        )
    ]
    assert {"packages.svg", "style.css"} <= set(embedded)
    assert {one for one in embedded if "//" in one} == set()


def test_the_site_shows_linked_files_notebooks_and_docstrings(site):
    def text(name: str) -> str:
        return re.sub(r"<[^>]+>", "", (site / name).read_text(encoding="utf-8"))

    assert "class Tree(Graph):" in text("docs/examples/tree.py.html")
    assert "Apache License" in text("LICENSE.html")
    assert "import healmpi_analysis" in text("docs/answers.ipynb.html")
    notebook = (ROOT / "docs/answers.ipynb").read_bytes()
    assert (site / "notebooks/answers.ipynb").read_bytes() == notebook
    api = (site / "docs/api.html").read_text(encoding="utf-8")
    assert 'id="healmpi.node.rule.Rule.begin"' in api and "<p>Start a round.</p>" in api
    # In its docstring, this list follows a line of text.
    assert "<li><code>kind_messages, kind_bytes</code>: " in api


LOOK = """
const root = document.documentElement;
const loaded = [...document.querySelectorAll('[src], link[href]')].map(one => one.src ?? one.href);
return {
    overflow: root.scrollWidth - root.clientWidth,
    broken: [...document.images].filter(one => !one.naturalWidth).map(one => one.src),
    outside: [...loaded, ...performance.getEntriesByType('resource').map(one => one.name)]
        .filter(one => !one.startsWith(arguments[0]) && !/^(data|blob):/.test(one)),
};
"""


@pytest.mark.parametrize("width_px", [390, 1366])
@pytest.mark.parametrize("name", ["index", "docs/findings", "docs/reference", "docs/api"])
def test_a_page_fits_the_screen_and_loads_only_files_of_the_site(site, chromium, name, width_px):
    show(chromium, site / f"{name}.html", width_px)
    seen = chromium.execute_script(LOOK, site.as_uri())
    assert seen == {"overflow": 0, "broken": [], "outside": []}
    assert chromium.get_log("browser") == []


def test_the_navigation_has_the_chapters_and_leads_to_a_page(site, chromium):
    show(chromium, site / "index.html", 1366)
    tabs = chromium.find_elements("css selector", ".md-tabs__link")
    names = ["Start", "Benchmark", "Library", "Results", "Reference", "Develop"]
    assert [tab.text for tab in tabs] == names
    tabs[1].click()
    visible(chromium, ".md-nav--primary a", "Clocks").click()
    visible(chromium, "h1", "locks")
    assert chromium.current_url == (site / "docs/clocks.html").as_uri()


def test_the_search_finds_an_option_without_a_server(site, chromium):
    show(chromium, site / "docs/clocks.html", 1366)
    visible(chromium, ".md-search__input").send_keys("crash_fraction")
    visible(
        chromium, ".md-search-result a[href*='reference.html'][href$='#section-faults']"
    ).click()
    visible(chromium, "td", "crash_fraction")
    assert chromium.current_url.startswith((site / "docs/reference.html").as_uri())
    assert chromium.get_log("browser") == []
