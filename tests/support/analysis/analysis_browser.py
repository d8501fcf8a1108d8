"""Opens a page from disk in a headless Chromium and reports what a reader would see."""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

BROWSERS, DRIVERS = (
    ("chromium", "chromium-browser", "google-chrome"),
    ("chromedriver", "/usr/lib/chromium/chromedriver"),
)
QUIET = (
    "--headless=new", "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
    "--disable-component-update", "--disable-sync", "--disable-dev-shm-usage", "--host-resolver-rules=MAP * ~NOTFOUND , EXCLUDE 127.0.0.1",
)  # fmt: skip


def _found(names: tuple[str, ...]) -> str | None:
    return next((path for name in names if (path := shutil.which(name))), None)


@contextlib.contextmanager
def browser(profile: Path, *, file_access: bool = True) -> Iterator:
    """Start a Chromium with selenium and an empty profile. Skip the test if either is missing.

    file_access: scripts of a page from disk may read other files, which a reader's browser forbids.
    """
    webdriver = pytest.importorskip("selenium.webdriver", reason="selenium is not installed")
    program, driver = _found(BROWSERS), _found(DRIVERS)
    if program is None or driver is None:
        pytest.skip(
            f"no {' or '.join([name for name, path in (('chromium', program), ('chromedriver', driver)) if path is None])} on this machine"
        )
    from selenium.webdriver.chrome.service import Service

    options = webdriver.ChromeOptions()
    options.binary_location = program
    for flag in (*QUIET, f"--user-data-dir={profile}"):
        options.add_argument(flag)
    if file_access:
        options.add_argument("--allow-file-access-from-files")
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    # The driver runs on this machine, so it must not be reached through a proxy.
    with contextlib.suppress(KeyError):
        os.environ["no_proxy"] += ",localhost,127.0.0.1"
    opened = webdriver.Chrome(options=options, service=Service(driver))
    try:
        yield opened
    finally:
        opened.quit()


LOOK = """
const images = [...document.images];
const root = document.documentElement;
const width = root.clientWidth;
// Whatever is wider than the page must be inside a frame that scrolls.
const loose = [...document.querySelectorAll('body *')].filter(one =>
    one.getBoundingClientRect().right > width + 1 && !one.closest('.scroll')).map(one => one.tagName);
const smallest = Math.min(...[...document.querySelectorAll('body *')].filter(one => one.childElementCount === 0 && one.textContent.trim())
    .map(one => parseFloat(getComputedStyle(one).fontSize)));
return {
    images: images.length,
    broken: images.filter(one => !one.complete || one.naturalWidth === 0).length,
    outside: performance.getEntriesByType('resource').map(one => one.name).filter(one =>
        !one.startsWith('data:') && !one.startsWith(new URL('figures/', document.baseURI).href)),
    loose: loose, scroll: root.scrollWidth, width: width, smallest_px: smallest,
    narrowest_image: images.length ? Math.min(...images.map(one => one.getBoundingClientRect().width)) : 0,
    headings: [...document.querySelectorAll('h2')].map(one => one.textContent),
};
"""


UNFOLD = """
const done = arguments[0];
// What has not been looked at is not read: so all that is folded is opened first.
const early = performance.getEntriesByType('resource').filter(one => !one.name.startsWith('data:')).length;
document.querySelectorAll('details').forEach(one => one.open = true);
document.querySelectorAll('img').forEach(one => one.loading = 'eager');
Promise.all([...document.images].map(one => one.decode().catch(() => 0))).then(() => done(early));
"""


def look(opened, page: Path, width_px: int, height_px: int = 900) -> dict:
    """Open a page in a window of this size, unfold all its details, and describe it.

    Returns the values of the script LOOK, `log` (the messages of the browser's console), and
    `early`: how many files the page read before anything was unfolded.
    """
    # Chromium windows have a minimum width. Narrower screens, such as phones, are emulated.
    opened.execute_cdp_cmd(
        "Emulation.setDeviceMetricsOverride",
        {"width": width_px, "height": height_px, "deviceScaleFactor": 1, "mobile": False},
    )
    opened.get(page.as_uri())
    early = opened.execute_async_script(UNFOLD)
    return opened.execute_script(LOOK) | {
        "early": early,
        "log": [entry["message"] for entry in opened.get_log("browser")],
    }
