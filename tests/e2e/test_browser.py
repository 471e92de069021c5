"""A community's day in a real browser, from its tables to the schedule of one of its sites."""

import base64
import json
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import httpx
import pandas as pd
import pytest
from selenium.common.exceptions import TimeoutException
from selenium.webdriver import Chrome, ChromeOptions, ChromeService
from selenium.webdriver.common.by import By
from selenium.webdriver.support.ui import WebDriverWait

from tests.support.running_community import ZONE, RunningCommunity
from veilgrid.scenario.folders import open_scenario, save_scenario
from veilgrid.scenario.scenario import BUNDLED_DAY
from veilgrid.web.middleware import Bounds

BROWSER, DRIVER = shutil.which("chromium"), shutil.which("chromedriver")
SCREENS = ((1280, 800), (390, 844))
"""Width and height of a desk's and of a phone's, on which every page is looked at."""
PLANNED_S = 30

pytestmark = pytest.mark.skipif(
    BROWSER is None or DRIVER is None, reason="needs Chromium and its driver (make browser)"
)


class Dashboard(NamedTuple):
    """Where a server listens, and what it printed as its token."""

    url: str
    token: str


@pytest.fixture(scope="module")
def dashboard(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dashboard]:
    with serving(tmp_path_factory.mktemp("community")) as served:
        yield served


@contextmanager
def serving(folder: Path, *options: str) -> Iterator[Dashboard]:
    command = [sys.executable, "-m", "veilgrid", "serve", ".", "--port", "0", "--json", *options]
    process = subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE, text=True)
    try:
        assert process.stdout is not None
        told = json.loads(process.stdout.readline())
        yield Dashboard(told["url"], told["token"])
    finally:
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=60)


class Reader:
    """Somebody at a screen: goes where words lead, and looks whether each page is in order."""

    def __init__(self, browser: Chrome, folder: Path) -> None:
        self.browser, self.folder = browser, folder

    def turn(self, width: int, height: int) -> None:
        """Go to a screen of this size."""
        screen = {"width": width, "height": height, "deviceScaleFactor": 1}
        given = {**screen, "mobile": width < height}
        self.browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", given)

    def look(self) -> None:
        """On no screen anything sticks out to the right, and nothing went wrong unseen."""
        for width, height in SCREENS:
            self.turn(width, height)
            try:  # Pictures follow a screen that is turned a moment later.
                self.wait(lambda wanted=width: self._widths() == [0, wanted])
            except TimeoutException:
                self._keep_picture()
            assert self._widths() == [0, width], self.browser.current_url
        assert self.browser.get_log("browser") == [], self.browser.current_url

    def _widths(self) -> list[int]:
        """Return by how much the page is wider than the screen, and the screen's width."""
        page = "const page = document.documentElement;"
        told = f"{page} return [page.scrollWidth - page.clientWidth, window.innerWidth]"
        found: list[int] = self.browser.execute_script(told)
        return found

    def _keep_picture(self) -> None:
        """Leave the whole page as a picture in the folder of the test."""
        given = {"captureBeyondViewport": True}
        told = self.browser.execute_cdp_cmd("Page.captureScreenshot", given)
        (self.folder / "page.png").write_bytes(base64.b64decode(told["data"]))

    def follow(self, words: str) -> None:
        """Press the link or button that says so, and wait for the page behind it."""
        said = f"[normalize-space()='{words}']"
        found = self.browser.find_element(By.XPATH, f"//a{said} | //button{said}")
        page = self.browser.find_element(By.TAG_NAME, "html")
        found.click()
        self.wait(lambda: self.browser.find_element(By.TAG_NAME, "html") != page)

    def wait(self, is_so: Any) -> None:
        WebDriverWait(self.browser, PLANNED_S, 0.1).until(lambda _: is_so())

    def field(self, name: str) -> Any:
        return self.browser.find_element(By.ID, name)


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    options = ChromeOptions()
    options.binary_location = str(BROWSER)
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    options.add_experimental_option("prefs", {"download.default_directory": str(tmp_path)})
    for switch in (
        "--headless=new",
        "--no-sandbox",  # Root has none; all pages are our own.
        "--disable-background-networking",
        "--disable-component-update",
        "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    ):
        options.add_argument(switch)
    browser = Chrome(options, ChromeService(str(DRIVER)))
    try:
        yield Reader(browser, tmp_path)
    finally:
        browser.quit()


def test_from_tables_to_the_schedule_of_a_site(
    reader: Reader, dashboard: Dashboard, tmp_path: Path
) -> None:
    """With the token typed once, and on the buttons of a phone."""
    name = "our-street"
    tables = tmp_path / "tables"
    save_scenario(open_scenario("six-bus"), tables)
    reader.browser.get(dashboard.url)
    reader.look()
    reader.follow("Plan a day")
    reader.look()
    reader.field("files").send_keys("\n".join(str(file) for file in tables.iterdir()))
    reader.field("folder").send_keys(name)
    reader.field("upload-token").send_keys(dashboard.token)
    reader.follow("Validate and save")
    reader.look()
    assert reader.field("scenario").get_attribute("value") == name
    reader.browser.find_element(By.CSS_SELECTOR, "[value=central]").click()
    reader.field("name").send_keys(name)
    reader.follow("Start planning")
    assert "already exists" in reader.browser.page_source
    assert ["status of 422" in one["message"] for one in reader.browser.get_log("browser")] == [
        True
    ]
    reader.look()
    reader.field("name").send_keys("-today")
    reader.follow("Start planning")
    reader.look()
    reader.browser.back()
    assert reader.field("name").get_attribute("value") == f"{name}-today"
    reader.browser.forward()
    reader.wait(lambda: "See the plan" in reader.browser.page_source)
    reader.look()
    reader.follow("See the plan")
    reader.look()
    reader.follow("village")
    reader.look()
    reader.browser.find_element(By.LINK_TEXT, "Download the schedule").click()
    schedule = tmp_path / "village.csv"
    reader.wait(schedule.exists)
    assert len(pd.read_csv(schedule)) == 24
    reader.follow("Plans")
    reader.look()


def test_a_refused_page_connects_when_others_have_closed(
    reader: Reader, dashboard: Dashboard
) -> None:
    """Closed pages give their streams back, and nobody has to reload."""
    with httpx.Client(base_url=dashboard.url, trust_env=False) as client, ExitStack() as pages:
        for _ in range(Bounds().stream_count + 1):
            last = pages.enter_context(client.stream("GET", "/api/events"))
        assert last.status_code == 503
        reader.browser.get(str(client.base_url.join("/live")))
        reader.wait(lambda: reader.field("connection").text.startswith("not connected; trying"))
    reader.wait(lambda: reader.field("connection").text.startswith("connected"))


def test_the_long_name_of_the_bundled_day_cuts_no_table_off(
    reader: Reader, dashboard: Dashboard
) -> None:
    shown = {"Authorization": f"Bearer {dashboard.token}"}
    with httpx.Client(base_url=dashboard.url, headers=shown, trust_env=False) as client:
        order = {"scenario": BUNDLED_DAY, "scheme": "central"}
        client.post("/api/runs", json=order).raise_for_status()
        WebDriverWait(client, 4 * PLANNED_S).until(
            lambda _: BUNDLED_DAY in client.get("/api/runs").text
        )
    reader.browser.get(dashboard.url)
    assert BUNDLED_DAY in reader.browser.page_source
    for width, height in SCREENS:
        reader.turn(width, height)
        tables = [one.rect for one in reader.browser.find_elements(By.TAG_NAME, "table")]
        assert max(one["x"] + one["width"] for one in tables) <= width


def test_a_member_and_the_operator_find_their_plans_and_statements(
    reader: Reader, tmp_path: Path
) -> None:
    today = datetime.now(ZoneInfo(ZONE)).date()
    community = RunningCommunity(tmp_path, tuple(str(today + timedelta(n)) for n in range(3)))
    with serving(community.anna, "--deployment", ".") as member:
        reader.browser.get(member.url)
        assert "Now and today" in reader.field("devices").text
        reader.browser.find_element(By.TAG_NAME, "summary").click()
        reader.look()
        reader.browser.find_element(By.LINK_TEXT, "CSV").click()
        reader.wait((tmp_path / "2026-05-001_home-1.csv").exists)
        reader.follow("May 2026")
        reader.look()
        total = abs(community.bill.statements[0].total_cents) / 100
        assert reader.field("due").text == f"{total:.2f} EUR"
    with serving(community.dso, "--deployment", ".") as operator:
        reader.browser.get(operator.url)
        reader.look()
        assert "home-6" in reader.field("plan").text
        reader.follow("May 2026")
        reader.look()
        reader.follow("home-2")
        reader.look()
        assert "Partly estimated" in reader.browser.page_source
