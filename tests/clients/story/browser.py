"""Drives the console in headless Chromium, with the W3C WebDriver protocol."""

# ruff: noqa: ANN401 - scripts return any JSON value.

import base64
import json
import re
from pathlib import Path
from typing import Any
from urllib.request import urlopen

from harness.processes import TIMEOUT, eventually, listens, serve

PORT = 9515
OPTIONS = """--headless=new --no-sandbox --disable-gpu --disable-dev-shm-usage --hide-scrollbars
--disable-background-networking --disable-component-update --no-first-run"""
ELEMENT = "element-6066-11e4-a52e-4f735466cecf"


class Browser:
    def __init__(self, printed: str) -> None:
        """Opens the link that `chancery console` printed."""
        if not listens(PORT):
            serve("chromedriver", f"chromedriver --port={PORT}", PORT)
        self._session = f"http://127.0.0.1:{PORT}/session"
        wanted = {"alwaysMatch": {"goog:chromeOptions": {"args": OPTIONS.split()}}}
        self._session += "/" + self._send("", capabilities=wanted)["sessionId"]
        link, self._origin = re.findall(r"((http://[^/]+)\S*)", printed)[0]
        self._send("/url", url=link)
        self.sees("Overview")

    def _send(self, path: str, **body: object) -> Any:
        with urlopen(self._session + path, json.dumps(body).encode(), TIMEOUT) as response:
            return json.load(response)["value"]

    def _devtools(self, command: str, **params: object) -> Any:
        return self._send("/goog/cdp/execute", cmd=command, params=params)

    def close(self) -> None:
        self._devtools("Page.close")

    def open(self, path: str) -> None:
        self._send("/url", url=self._origin + path)

    def value(self, expression: str) -> Any:
        return self._send("/execute/sync", script=f"return {expression}", args=[])

    def text(self) -> str:
        return str(self.value("document.body?.innerText ?? ''"))

    def sees(self, *words: str) -> str:
        def missing() -> list[str]:
            text = self.text()
            return [it for it in words if it not in text]

        assert eventually(lambda: not missing()), f"no {missing()} in {self.text()}"
        return self.text()

    def press(self, name: str) -> None:
        """Clicks the first link or button whose text begins with `name`."""
        controls = "[...document.querySelectorAll('main a, main button')]"
        self.value(f"{controls}.find(it => it.innerText.startsWith({json.dumps(name)})).click()")

    def fill(self, field: str, text: str) -> None:
        element = self._send("/element", using="css selector", value=f"#{field}")[ELEMENT]
        self._send(f"/element/{element}/clear")
        self._send(f"/element/{element}/value", text=text)

    def resize(self, width: int, height: int) -> None:
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self._devtools("Emulation.setDeviceMetricsOverride", **size)

    def screenshot(self, picture: Path, until: str = "main") -> None:
        """Saves the page down to the end of the element `until`."""
        self.resize(1200, 800)
        self.resize(
            1200, int(self.value(f"document.querySelector('{until}').getBoundingClientRect().bottom")) + 20
        )
        picture.write_bytes(base64.b64decode(self._devtools("Page.captureScreenshot")["data"]))
