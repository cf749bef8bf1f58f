"""Tests steps.py with makefiles whose steps only print and exit."""

from __future__ import annotations

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

import report
from counts import Count, count
from journal import Journal, Result

HERE = Path(__file__).resolve().parent
MAKEFILE = f"""
passes:
\t@echo 'unit: 3 passed, 0 failed'
fails:
\t@echo 'e2e: 4 passed, 2 failed'; false
breaks:
\t@false
group:
\t@"{HERE}/steps.py" passes keep-going breaks fails
flaky:
\t@echo names::slow >>"$$CHANCERY_FLAKY"; echo 'e2e: 1 passed, 0 failed'
waits:
\t@echo waiting; cat gate
leaves-a-process:
\t@cat gate &
crashes:
\t@test ! -e target/debug/incremental/chancery_wire-1 || {{ echo 'error: internal compiler error: x'; \\
\techo 'error: could not compile `chancery-wire` (lib)'; false; }}
"""


class Steps(unittest.TestCase):
    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.home = Path(directory.name)
        (self.home / "Makefile").write_text(MAKEFILE)
        os.mkfifo(self.home / "gate")

    def start(self, words: str) -> subprocess.Popen[str]:
        command = [str(HERE / "steps.py"), *words.split()]
        environment = {"PATH": os.environ["PATH"], "PYTHONDONTWRITEBYTECODE": "1"}
        return subprocess.Popen(command, cwd=self.home, env=environment, stdout=subprocess.PIPE, text=True)

    def run_steps(self, words: str) -> tuple[int, list[str]]:
        process = self.start(words)
        lines = process.communicate()[0].splitlines()
        return process.returncode, lines

    def test_the_total_sums_all_tests_and_counts_a_failed_step_without_tests_as_one_failure(self) -> None:
        code, lines = self.run_steps("keep-going beside:passes fails breaks")
        self.assertEqual((code, lines[-1]), (1, "7 passed, 3 failed"))

    def test_a_nested_run_stops_at_a_failure_and_is_counted_once(self) -> None:
        code, lines = self.run_steps("group")
        self.assertEqual((code, lines[-1]), (1, "3 passed, 1 failed"))
        self.assertEqual(sum(line.startswith("total") for line in lines), 1)

    def test_a_flaky_test_is_named_in_the_summary(self) -> None:
        code, lines = self.run_steps("flaky")
        self.assertEqual((code, lines[-4:-2]), (0, ["Flaky: failed, then passed alone:", "  names::slow"]))

    def test_a_background_step_is_reported_while_another_still_runs(self) -> None:
        with self.start("beside:passes waits") as process:
            ended = next(line for line in process.stdout or [] if line.startswith("<=="))
            (self.home / "gate").write_text("")
            process.communicate()
        self.assertRegex(ended, r"<== passes: ok .*\(3 passed, 0 failed\)")

    def test_a_terminated_run_ends_its_step_and_starts_no_other(self) -> None:
        with self.start("keep-going waits passes") as process:
            next(line for line in process.stdout or [] if line == "waiting\n")
            process.terminate()
            rest = process.communicate()[0]
        self.assertEqual(process.returncode, 130)
        self.assertIn("INTERRUPTED", rest)
        self.assertNotIn("passes", rest)

    def test_a_process_that_a_step_leaves_behind_does_not_hold_up_the_run(self) -> None:
        code, _ = self.run_steps("leaves-a-process")
        (self.home / "gate").write_text("")
        self.assertEqual(code, 0)

    def test_a_compiler_crash_discards_only_the_cache_of_its_crate(self) -> None:
        caches = self.home / "target/debug/incremental"
        for name in "chancery_wire-1", "chancery_wire_tests-1":
            (caches / name).mkdir(parents=True)
        self.assertEqual(self.run_steps("crashes")[0], 0)
        self.assertEqual([each.name for each in caches.iterdir()], ["chancery_wire_tests-1"])


class Counts(unittest.TestCase):
    def test_test_counts_are_parsed_from_the_summary_line_of_each_test_runner(self) -> None:
        for output, expected in [
            ("test result: FAILED. 5 passed; 1 failed; 2 ignored; 0 measured; 0 filtered out", (5, 1)),
            ("\x1b[31m2 failed\x1b[0m, 7 passed, 1 warning, 1 error in 63.10s (0:01:03)", (7, 3)),
            ("# tests 9\n# pass 7\n# fail 1\n# cancelled 1", (7, 2)),
            ("ℹ pass 4\nℹ fail 0", (4, 0)),
            ("Ran 6 tests in 0.1s\n\nFAILED (failures=1, errors=1, skipped=1)", (3, 2)),
            ("Ran 1 test in 0.1s\n\nOK\nhandbook: 2 passed, 0 failed", (3, 0)),
            ("the log says that 3 passed, 1 failed", (0, 0)),
        ]:
            with self.subTest(output):
                self.assertEqual(count(output), Count(*expected))


class Budgets(unittest.TestCase):
    def test_a_cpu_budget_is_scaled_up_on_a_slower_machine(self) -> None:
        with tempfile.TemporaryDirectory() as directory:
            journal = Journal(Path(directory))
            journal.add(Result("binary", "ok", 0, 1, report.budgets()["binary"] * 1.5, 1, 0, False))
            self.assertIn("OVER BUDGET", report.table(journal, 0, 1, False)[1])
            self.assertNotIn("OVER BUDGET", report.table(journal, 0, 2, False)[1])
