"""The services of docs/python.md, which are in guide/, in two forked workers of gunicorn."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
import requests

from authority import Authority, Process, free_port, wait_for
from chancery import Auth, Stopped
from sites import Site


@pytest.mark.parametrize(
    ("app", "worker"),
    [
        ("shop_flask:app", "sync"),
        ("shop_django:application", "gthread"),
        ("shop_fastapi:app", "asgi"),
        ("shop_aiohttp:app", "aiohttp.GunicornWebWorker"),
    ],
)
def test_a_recipe_logs_each_call_once_and_refuses_a_suspended_agent(
    authority: Authority, tmp_path: Path, app: str, worker: str
) -> None:
    port, file = free_port(), f"{app.partition(':')[0]}.py"
    site = Site.register(authority, url=f"http://localhost:{port}")
    source = (Path(__file__).with_name("guide") / file).read_text()
    (tmp_path / file).write_text(source.replace("8000", str(port)))
    command = [sys.executable, "-m", "gunicorn", "--preload", "--workers=2", "--no-control-socket"]
    command += [f"--chdir={tmp_path}", f"--bind=127.0.0.1:{port}", f"--worker-class={worker}"]
    # Workers that are recycled must report their calls too.
    command += ["--max-requests=25"] if worker == "sync" else []
    env = {"CHANCERY_PROFILE": str(site.profile)}
    server = Process(*command, app, env=env, ready="Booting worker")
    try:
        url, auth = f"{site.url}/orders", Auth(site.url, cluster=site.agent())
        assert requests.get(url).status_code == 401
        for _ in range(60):
            assert (
                f"for spiffe://dev.internal/{site.name}-agent" in requests.get(url, auth=auth).text
            )
        site.stop()
        with pytest.raises(Stopped):
            requests.get(url, auth=auth)
    finally:
        server.terminate()
    wait_for(lambda: site.count("accepted") >= 60, "the call log")
    assert site.count("accepted") == 60
