"""Starts `chancery dev`, and runs commands and the console against it."""

import os
import re
from pathlib import Path
from urllib.request import HTTPCookieProcessor, build_opener

from harness.processes import TIMEOUT, run, serve, servers

# The gateway trusts the tests' certificate authority, and may connect to their servers.
LOCAL_UPSTREAMS = "--upstream-ca ca.pem --allow-network 127.0.0.1/32"
BEARER = "--header 'Authorization: Bearer {}'"


def start_cluster(options: str = LOCAL_UPSTREAMS) -> None:
    """Starts the server `cluster` in ./cluster. Later commands use its operator's profile."""
    serve("cluster", f"chancery dev cluster {options}", "Ctrl-C")
    os.environ["CHANCERY_PROFILE"] = str(Path("cluster/profile").resolve())


def stop_cluster() -> None:
    servers["cluster"].terminate()
    servers["cluster"].wait(TIMEOUT)


def chancery(arguments: str, stdin: str = "", *, check: bool = True) -> str:
    return run(f"chancery {arguments}", stdin, check=check)


class Console:
    """A browser that has opened the link which `chancery console` printed."""

    def __init__(self, printed: str) -> None:
        link, self._origin = re.findall(r"((http://[^/]+)\S*)", printed)[0]
        self._browser = build_opener(HTTPCookieProcessor())
        self._browser.open(link).close()

    def fetch(self, path: str) -> str:
        with self._browser.open(self._origin + path) as response:
            return str(response.read().decode())

    def screenshot(self, path: str, height: int, picture: str) -> None:
        """Saves the top of a page, as Chromium shows it."""
        Path("page.html").write_text(f"{self.fetch(path)}<style>{self.fetch('/console.css')}</style>")
        options = "--headless --no-sandbox --disable-background-networking --hide-scrollbars"
        run(f"chromium {options} --window-size=1200,{height} --screenshot={picture} page.html")
