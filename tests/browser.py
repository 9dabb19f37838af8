"""A headless Chromium for tests of the page; without one they are skipped."""

from __future__ import annotations

import os
import re
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from selenium.common.exceptions import StaleElementReferenceException, TimeoutException
from selenium.webdriver import Chrome, ChromeOptions
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.support.ui import WebDriverWait

QUIET = (
    "--headless=new",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
)
"""The browser connects to nothing but the page."""
WAIT_S = 60


class Browser:
    def __init__(self, driver: Chrome) -> None:
        self.driver = driver

    def open(self, url: str) -> None:
        self.driver.get(url)

    @property
    def text(self) -> str:
        return self.driver.find_element("tag name", "body").text

    def wait(self, holds: Callable[[str], bool], what: str) -> str:
        """Return the text of the page as soon as `holds(text)`."""

        def look(_driver: Chrome) -> str | None:
            text = self.text
            return text if holds(text) else None

        waiting = WebDriverWait(self.driver, WAIT_S, 0.25, ignored_exceptions=[StaleElementReferenceException])
        try:
            return waiting.until(look)
        except TimeoutException:
            pytest.fail(f"never showed {what}; in the end:\n{self.text}\n{self.errors()[:1]}")

    def shows(self, *texts: str) -> str:
        return self.wait(lambda text: all(each in text for each in texts), " and ".join(texts))

    def text_of(self, element_id: str) -> str:
        return self.driver.find_element("id", element_id).text

    def links(self, element_id: str) -> list[str]:
        """Return the targets of the visible links in an element."""
        links = self.driver.find_elements("css selector", f"#{element_id} a")
        return [link.get_attribute("href") for link in links if link.is_displayed()]

    def enter_token(self, token: str) -> None:
        self.driver.find_element("id", "token").send_keys(token + "\n")

    @contextmanager
    def behind_another_tab(self) -> Iterator[Callable[[], str]]:
        """Hide the open page. Yield a function that reads its title from the list of tabs, which does not wake it."""
        tab = self.driver.current_window_handle
        self.driver.execute_script("window.seen = []; document.onvisibilitychange = () => seen.push(document.hidden)")
        self.driver.switch_to.new_window("tab")
        self.driver.execute_cdp_cmd("Page.bringToFront", {})
        try:
            yield lambda: self.driver.execute_cdp_cmd("Target.getTargetInfo", {"targetId": tab})["targetInfo"]["title"]
        finally:
            self.driver.close()
            self.driver.switch_to.window(tab)
        assert self.driver.execute_script("return seen") in ([True], [True, False]), "the tab was hidden all the time"

    def resize(self, width: int, height: int) -> None:
        """Take the size of a telephone, which a window of Chromium cannot have."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": True}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)

    def errors(self) -> list[str]:
        """Return what the browser complained of on the open page, except that a server did not answer."""
        ours = self.driver.execute_script("return location.origin")
        messages = [line["message"] for line in self.driver.get_log("browser") if line["source"] != "network"]
        return [message for message in messages if message.startswith(ours) or not re.match(r"[\w-]+://", message)]


@contextmanager
def chromium(profile: Path) -> Iterator[Browser]:
    program, driver = shutil.which("chromium"), shutil.which("chromedriver")
    if program is None or driver is None:
        pytest.skip("needs chromium and chromedriver (Debian: chromium, chromium-driver)")
    options = ChromeOptions()
    options.binary_location = program
    # started as root, Chromium runs without its sandbox only
    for argument in (*QUIET, f"--user-data-dir={profile}", *(("--no-sandbox",) if os.geteuid() == 0 else ())):
        options.add_argument(argument)
    # chromedriver would keep a hidden tab as awake as a visible one
    options.add_experimental_option(
        "excludeSwitches", ["disable-background-timer-throttling", "disable-backgrounding-occluded-windows"]
    )
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    running = Chrome(options=options, service=Service(driver))
    try:
        yield Browser(running)
    finally:
        running.quit()
        for _ in range(50):  # it writes into its profile for a moment longer
            shutil.rmtree(profile, ignore_errors=True)
            if not profile.exists():
                break
            time.sleep(0.1)
