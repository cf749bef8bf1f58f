"""What the conformance programs for ASGI and WSGI share."""

import os
import time
from typing import Any

from chancery import Caller, Cluster, Stopped, caller
from gunicorn.app.base import BaseApplication  # type: ignore[import-untyped]

WORKERS = int(os.environ.get("WORKERS", "0"))
cluster: Cluster | None
if supplied := os.environ.get("PLATFORM_TOKEN", ""):
    access, root = os.environ["CHANCERY_PLATFORM"], os.environ["CHANCERY_ROOT"]
    cluster = Cluster(platform=access, platform_token=lambda: supplied, root=root)
elif os.environ.get("CHANCERY_SOCKET"):
    cluster = None
else:
    cluster = Cluster.from_env(reuse=os.environ.get("REUSE") == "1")


def say(text: str) -> None:
    """Prints a line with one write, so that a forked child and its parent cannot mix their output."""
    os.write(1, f"{text}\n".encode())


def work_until_stopped(who: Caller, id: str) -> str:
    say(f"began {id}")
    try:
        while True:
            who.check()
            time.sleep(0.05)
    except Stopped:
        say(f"ended {id}")
        return ""


def check_tool(call: dict[str, Any]) -> None:
    caller().check_tool(
        call["tool"], call["arguments"], action=call.get("action"), location=call.get("location")
    )


def some_claims() -> dict[str, object]:
    return {"tenant": caller().tenant} | {it: caller().claim(it) for it in ("policy", "groups")}


def identity() -> dict[str, object]:
    return {"subject": caller().subject, "owners": caller().owners}


def stats_header() -> dict[str, str]:
    if not cluster or os.environ.get("REUSE") != "1":
        return {}
    stats = cluster.reuse_stats()
    return {"Reuse-Stats": f"{os.getpid()} {stats.hits} {stats.misses}"}


def run_gunicorn(app: object, port: int, worker_class: str) -> None:
    """Serves an app that is already loaded, from forked workers."""
    settings = {"bind": f"127.0.0.1:{port}", "workers": WORKERS or 1, "worker_class": worker_class}
    settings |= {"threads": 32, "timeout": 0, "loglevel": "warning", "control_socket_disable": True}

    class Server(BaseApplication):  # type: ignore[misc]
        def load_config(self) -> None:
            for name, value in settings.items():
                self.cfg.set(name, value)

        def load(self) -> object:
            return app

    Server().run()
