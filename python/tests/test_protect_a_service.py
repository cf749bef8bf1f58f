"""Runs the first Python examples of the manual and the README in a shell, on free ports."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

from authority import CHANCERY, ROOT, free_port, wait_for


def block(page: str, language: str) -> str:
    """The first code block in this language on a page."""
    return (ROOT / page).read_text().split(f"```{language}\n")[1].split("```")[0]


def test_the_agent_in_the_python_guide_calls_the_service_until_it_is_suspended(
    tmp_path: Path,
) -> None:
    transcript = block("docs/python.md", "console")
    type_into_shell(tmp_path, "examples/quickstart", transcript, "kill %1 %2 %4")


def test_the_agent_in_the_readme_calls_the_service_until_it_is_suspended(tmp_path: Path) -> None:
    cluster = (
        '$ export PATH="$PWD/target/debug:$PATH" CHANCERY_PROFILE=./cluster/profile\n'
        "$ chancery dev ./cluster &\n"
        "chancery runs one node on loopback. ...\n"
        "$ chancery owner add payments\n"
    )
    transcript = cluster + block("README.md", "shellsession")
    type_into_shell(tmp_path, "examples/python-direct", transcript, "kill %1 %2")


def type_into_shell(tmp_path: Path, example: str, transcript: str, clean_up: str) -> None:
    """Runs each command of `transcript` in a shell, and waits for the output shown below it.

    Asserts that the example agent ends with a `Stopped` error because it was suspended.
    """
    port = str(free_port())
    (tmp_path / example).mkdir(parents=True)
    for source in (ROOT / example).glob("*.py"):
        (tmp_path / source.relative_to(ROOT)).write_text(source.read_text().replace("8000", port))
    (tmp_path / "target/debug").mkdir(parents=True)
    (tmp_path / "target/debug/chancery").symlink_to(Path(CHANCERY).resolve())
    ports = " ".join(f"--{name}-port={free_port()}" for name in ("api", "peer", "admin"))
    transcript = transcript.replace("8000", port).replace("chancery dev", f"chancery dev {ports}")

    log = tmp_path / "log"
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    with log.open("w") as output:
        shell = subprocess.Popen(
            ["bash", "-e"],
            cwd=tmp_path,
            env=os.environ | {"PATH": path, "PYTHONUNBUFFERED": "1"},
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
            text=True,
            start_new_session=True,
        )

    def await_output(shown: str) -> None:
        pattern = ".*".join(re.escape(part.strip()) for part in shown.split("..."))
        wait_for(lambda: re.search(pattern, log.read_text()) or shell.poll() is not None, shown)
        assert shell.poll() is None, log.read_text()

    assert shell.stdin is not None
    try:
        for number, line in enumerate(transcript.splitlines()):
            if line.startswith("$ "):
                assert "Stopped" not in log.read_text()
                print(f"{line[2:]}\necho 'ran {number}.'", file=shell.stdin, flush=True)
                await_output(f"ran {number}.")
            else:
                await_output(line)
        assert "suspended" in log.read_text().split("Stopped")[-1]
        print(f"{clean_up}; wait", file=shell.stdin, flush=True)
        shell.stdin.close()
        wait_for(lambda: shell.poll() is not None, "the end of the node and the service")
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)
        shell.wait()
