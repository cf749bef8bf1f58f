"""Tests task.sh, and checks that the Makefile, the tasks and tests/README.md agree."""

import os
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

import changed
import report

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
# A minimal environment, so that the tests do not inherit an outer `make`'s options or its list of targets
# that have succeeded.
ENVIRONMENT = {"PATH": os.environ["PATH"], "CARGO_TARGET_DIR": "target"}
TASKS = """
## Prints its arguments
suite-echo() {
    need first second
    printf '[%s]' "$@"
}

## Fails in its first command
suite-broken() {
    false
    echo continued
}
"""


def run(directory: Path, *command: str | Path, **variables: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command, cwd=directory, env={**ENVIRONMENT, **variables}, capture_output=True, text=True
    )


def tasks() -> dict[str, str]:
    """The description of each of the repository's tasks, by KIND-NAME."""
    found = {}
    for kind in "suite", "drill", "bench", "check", "setup":
        for line in run(ROOT, HERE / "task.sh", "--list", kind).stdout.splitlines()[1:]:
            name, _, description = line.strip().partition(" ")
            assert f"{kind}-{name}" not in found, f"two tasks are named {kind}-{name}"
            found[f"{kind}-{name}"] = description.strip()
    return found


def targets() -> set[str]:
    return set(re.findall(r"^([a-z][\w-]*):", (ROOT / "Makefile").read_text(), re.MULTILINE))


def steps(target: str) -> set[str]:
    """The steps that a target runs, with each group of steps replaced by its members."""
    recipe = run(ROOT, "make", "--dry-run", target).stdout if target in targets() else ""
    _, is_group, words = recipe.partition("tiers/steps.py")
    names = re.sub(r"beside:|idle:|[,\\]|\bwait\b|keep-going", " ", words).split()
    return {step for name in names for step in steps(name)} if is_group else {target}


class Runner(unittest.TestCase):
    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.home = Path(directory.name)
        (self.home / "Makefile").write_text("first second: shared\n\t@echo $@\nshared:\n\t@echo $@\n")
        (self.home / "tests/echo").mkdir(parents=True)
        (self.home / "tests/echo/tasks.sh").write_text(TASKS)

    def test_a_task_runs_its_prerequisites_and_receives_quoted_arguments_intact(self) -> None:
        done = run(self.home, HERE / "task.sh", "suite-echo", ARGS="-k 'a or b'")
        self.assertEqual(done.stdout, "shared\nfirst\nsecond\n[-k][a or b]")

    def test_a_prerequisite_that_already_succeeded_in_this_run_is_not_repeated(self) -> None:
        done = run(self.home, HERE / "task.sh", "suite-echo", CHANCERY_SUCCEEDED="shared first")
        self.assertEqual(done.stdout, "second\n[]")

    def test_a_task_stops_at_its_first_failed_command(self) -> None:
        done = run(self.home, HERE / "task.sh", "suite-broken")
        self.assertEqual((done.returncode, done.stdout), (1, ""))

    def test_an_unknown_name_fails_and_lists_the_names(self) -> None:
        done = run(self.home, HERE / "task.sh", "suite-eco")
        self.assertEqual(done.returncode, 1)
        self.assertRegex(done.stderr, r"no suite named 'eco'.*\n +broken .*\n +echo +Prints its arguments")


class Repository(unittest.TestCase):
    def test_every_task_has_a_description(self) -> None:
        self.assertEqual([name for name, description in tasks().items() if not description], [])

    def test_every_step_and_prerequisite_is_a_target_or_a_task(self) -> None:
        needed = run(ROOT, "git", "grep", "-hoP", r"\bneed \K[a-z -]+$", "--", "*/tasks.sh").stdout.split()
        named = {*needed, *changed.ORDER.split(), *steps("test-all"), *steps("release-check")}
        self.assertIn("setup-github", needed)
        self.assertEqual(named - targets() - set(tasks()), set())

    def test_every_step_of_make_ci_and_no_other_step_has_a_cpu_budget(self) -> None:
        self.assertEqual(steps("ci"), set(report.budgets()))

    def test_the_readme_lists_every_suite_and_drill_under_the_make_target_that_runs_it(self) -> None:
        text = (ROOT / "tests/README.md").read_text()
        table = text.partition("## What runs where")[2].partition("\n## ")[0]
        rows = [line.split("|")[2:-1] for line in table.splitlines() if line.startswith("| `")]
        tiers = [steps("ci"), steps("test-all") - steps("ci"), steps("release-check")]
        names = {name for name in tasks() if name.startswith(("suite-", "drill-"))}
        # The README's table has a column for each tier (`make ci`, `make test-all` and `make release-check`).
        # Its last column lists the tasks that none of them runs.
        for column, tier in enumerate([*tiers, names.difference(*tiers)]):
            listed = {name for row in rows for name in re.findall(r"`([\w-]+)`", row[column])}
            self.assertEqual({name for name in listed if name in names}, tier & names)
            self.assertEqual(listed - tier, set())
