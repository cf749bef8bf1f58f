"""Runs every command on pages of the docs, in order, and compares what is printed with what the pages show.

usage: python3 tests/repository/handbook CHANCERY PAGE[,PAGE…]…
       python3 tests/repository/handbook --links

Pages that are joined by commas run in one shell, so that each continues with the cluster of the one before.
Each argument has a directory of its own. Where Linux permits it, each also has its own loopback interface, so
that several can use the ports shown at once, and its own tmpfs, so that `chancery doctor` finds no slow or
full disk. page.py says what is compared. A command has to succeed unless the page shows its error. A
repeatable command is retried for a while until its output matches. README.md describes hidden set-up blocks.

REWRITE=1 writes the actual output to the pages: review the diff. --links runs no command: it checks only the
links and code samples of every page.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from links import broken_links
from page import Step, steps
from samples import untested_samples, visible_scaffolding
from shell import LIMIT_SECONDS, Answer, Shell

REPEATABLE = re.compile(
    r"^(chancery (doctor|top|history|calls|records find|\S+ (list|status|renew))\b|curl|grep)"
)
INHERITED = re.compile(r"LANG|TMPDIR|PYTHON\w+|GO(ROOT|PATH|CACHE|MODCACHE)")
SETUP = Path(__file__).resolve().with_name("setup.sh")
RETRY_SECONDS = 20
ERROR = "chancery: "
# A command prefix that runs the command in new namespaces, and terminates it when its parent exits.
IN_NAMESPACES = [
    *("unshare", "--map-root-user", "--net", "--mount", "setpriv", "--pdeathsig", "TERM"),
    *("sh", "-c", 'ip link set lo up && HANDBOOK_NAMESPACES=own exec "$@"', "sh"),
]
# How many sequences of pages run at once: one more than there are cores, because pages spend most of their
# time waiting for nodes, but at most 8.
PARALLEL = min(len(os.sched_getaffinity(0)) + 1, 8)


def matches(step: Step, answer: Answer) -> bool:
    """Whether a command did what the page says."""
    fails = step.command.startswith("chancery") and any(line.startswith(ERROR) for line in step.shown)
    return answer.code is not None and (answer.code != 0) == fails and step.matches(answer.printed)


def run(shell: Shell, step: Step) -> Answer:
    """Runs a command. Retries a repeatable one, because the nodes may not have caught up yet."""
    limit = time.monotonic() + RETRY_SECONDS
    while True:
        answer = shell.run(step.command)
        if matches(step, answer) or not REPEATABLE.match(step.command) or time.monotonic() > limit:
            return answer


def describe_mismatch(page: Path, step: Step, answer: Answer) -> str:
    """The error message for a command whose result differs from the page."""
    ended = "did not end" if answer.code is None else f"ended with {answer.code}"
    difference = step.difference(str(page), answer.printed) or "\n".join(answer.printed)
    return f"{page}:{step.line}: `{step.command}` {ended}, and the page says otherwise\n{difference}\n"


@contextmanager
def scratch_directory() -> Iterator[Path]:
    """An empty directory, which is a tmpfs if the run has its own mount namespace."""
    with tempfile.TemporaryDirectory() as directory:
        mount = ["mount", "-t", "tmpfs", "-o", "size=16g,mode=700", "tmpfs", directory]
        is_mounted = "HANDBOOK_NAMESPACES" in os.environ and permitted(mount)
        try:
            yield Path(directory)
        finally:
            if is_mounted:
                subprocess.run(["umount", "--lazy", directory], check=True)


def check_sequences(sequences: list[str], chancery: Path) -> list[bool]:
    """Runs the sequences of pages: in parallel if each can have its own namespaces, or else one at a time."""
    if not permitted([*IN_NAMESPACES, "true"]):
        return [check_pages(sequence, chancery) for sequence in sequences]

    def check_in_namespaces(sequence: str) -> subprocess.CompletedProcess[bytes]:
        command = [*IN_NAMESPACES, sys.executable, "-u", sys.argv[0], str(chancery), sequence]
        return subprocess.run(command, stderr=subprocess.PIPE, check=False)

    # With REWRITE=1, run one sequence at a time, because several sequences can contain the same page and
    # would overwrite each other's changes.
    with ThreadPoolExecutor(1 if os.environ.get("REWRITE") == "1" else PARALLEL) as pool:
        results = list(pool.map(check_in_namespaces, sequences))
    # Print the errors last, so that they are next to the summary in a long log.
    sys.stderr.buffer.write(b"".join(result.stderr for result in results))
    sys.stderr.flush()
    return [result.returncode == 0 for result in results]


def check_pages(sequence: str, chancery: Path) -> bool:
    """Runs the comma-separated pages in one new shell and directory. Returns False at the first failure."""
    # Unwind on SIGTERM, so that the page's nodes are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with (
        scratch_directory() as directory,
        tempfile.TemporaryDirectory() as home,
        Shell(directory, new_users_environment(chancery, home)) as shell,
    ):
        shell.run(f"source {shlex.quote(str(SETUP))}")
        try:
            return all(check(Path(page), shell) for page in sequence.split(","))
        finally:
            stop_detached_clusters(directory, chancery)


def new_users_environment(chancery: Path, home: str) -> dict[str, str]:
    """An environment without the settings, keys and proxies of whoever runs the test."""
    inherited = {name: value for name, value in os.environ.items() if INHERITED.fullmatch(name)}
    # Put the real interpreter on PATH, because a version manager's `python3` shim may not work with another
    # home directory.
    path = f"{chancery.parent}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    return inherited | {"PATH": path, "HOME": home, "ORIGINAL_HOME": str(Path.home())}


def stop_detached_clusters(directory: Path, chancery: Path) -> None:
    """Stops the clusters of `chancery dev --detach`, which would outlive the shell and keep their ports."""
    for pid_file in directory.glob("*/dev.pid"):
        stop = [str(chancery), "dev", "--stop", str(pid_file.parent)]
        subprocess.run(stop, capture_output=True, check=True, timeout=LIMIT_SECONDS)


def check(page: Path, shell: Shell) -> bool:
    """Runs the commands of a page, and stops at the first mismatch."""
    begin = time.monotonic()
    lines = page.read_text().splitlines()
    rewrites = os.environ.get("REWRITE") == "1"
    shifted = 0
    count = 0
    for step in steps(page.read_text()):
        answer = run(shell, step)
        count += 1
        if matches(step, answer):
            continue
        print(describe_mismatch(page, step, answer), file=sys.stderr)
        if not rewrites or answer.code is None:
            return False
        start = step.output_line - 1 + shifted
        lines[start : start + len(step.shown)] = answer.printed
        shifted += len(answer.printed) - len(step.shown)
        page.write_text("\n".join(lines) + "\n")
    print(f"ok: {page}: {count} commands in {time.monotonic() - begin:.0f} s")
    return True


def permitted(command: list[str]) -> bool:
    """Whether a command exists, and succeeds."""
    return (
        bool(shutil.which(command[0])) and subprocess.run(command, stderr=subprocess.DEVNULL).returncode == 0
    )


def check_text() -> bool:
    """Checks the links and code samples of every page. Returns True if it finds no problem."""
    broken = broken_links(Path()) + untested_samples(Path()) + visible_scaffolding(Path())
    print("".join(f"{link}\n" for link in broken), end="", file=sys.stderr)
    return not broken


def main() -> int:
    """Checks the pages that the command line names, and returns the exit code.

    The script also runs itself in new Linux namespaces, once for each comma-separated list of pages.
    """
    if sys.argv[1:] == ["--links"]:
        return 0 if check_text() else 1
    if len(sys.argv) < 3:
        print(__doc__, file=sys.stderr)
        return 2
    found = shutil.which(sys.argv[1])
    if found is None:
        print(f"no such program: {sys.argv[1]}", file=sys.stderr)
        return 2
    chancery = Path(found).resolve()
    if "HANDBOOK_NAMESPACES" in os.environ:
        return 0 if check_pages(sys.argv[2], chancery) else 1
    is_text_right = check_text()
    results = check_sequences(sys.argv[2:], chancery)
    print(f"handbook: {results.count(True)} passed, {results.count(False)} failed")
    return 0 if all(results) and is_text_right else 1


if __name__ == "__main__":
    sys.exit(main())
