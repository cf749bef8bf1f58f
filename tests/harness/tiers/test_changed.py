"""Tests changed.py: which steps it selects for a change, and which files count as changed."""

from __future__ import annotations

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

import changed

ROOT = Path(__file__).resolve().parents[3]


class InDirectory(unittest.TestCase):
    def enter(self, directory: Path) -> None:
        self.addCleanup(os.chdir, Path.cwd())
        os.chdir(directory)


class Selection(InDirectory):
    def setUp(self) -> None:
        self.enter(ROOT)
        self.crates = changed.workspace()

    def steps(self, *files: str) -> dict[str, set[str]]:
        """Maps each step that is selected for `files` to its filters, such as crate names."""
        words, self.notes = changed.select(list(files), self.crates, ["docs/a.md,docs/b.md", "docs/c.md"])
        return {word.split()[0]: set(word.partition("=")[2].strip("'").split()) for word in words}

    def test_a_change_to_a_library_selects_the_crates_that_depend_on_it(self) -> None:
        crates = self.steps("crates/node/authority/src/lib.rs")["test-unit"]
        self.assertLessEqual({"authority", "consensus", "server-api", "cli"}, crates)
        self.assertNotIn("credential", crates)
        self.assertIn(".ci/run", self.notes[0])

    def test_a_crates_integration_test_selects_only_that_crate(self) -> None:
        crates = self.steps("crates/node/authority/tests/it/main.rs")["test-unit"]
        self.assertEqual(crates, {"authority", "repository"})

    def test_a_changed_docs_page_selects_the_docs_checks_and_no_product_tests(self) -> None:
        expected = {"check-links": set(), "test-unit": {"repository"}, "handbook": {"docs/a.md,docs/b.md"}}
        self.assertEqual(self.steps("docs/b.md"), expected)

    def test_an_e2e_test_selects_its_module_and_shared_harness_code_selects_all_e2e_tests(self) -> None:
        self.assertEqual(self.steps("tests/e2e/gateway/stop.rs")["test-e2e"], {"gateway::stop::"})
        self.assertEqual(self.steps("tests/e2e/gateway/deleted.rs")["test-e2e"], {"gateway::"})
        self.assertEqual(self.steps("tests/e2e/upgrades/mod.rs")["test-extended"], {"upgrades::"})
        self.assertEqual(self.steps("tests/e2e/names.rs", "tests/harness/rust/cluster.rs")["test-e2e"], set())

    def test_a_changed_test_selects_the_make_target_that_runs_it(self) -> None:
        steps = self.steps("tests/e2e/nemesis.rs", "tests/harness/rust/nemesis/rig.rs")
        self.assertEqual((steps["test-e2e"], steps["test-load"]), (set(), {"nemesis::"}))
        steps = self.steps("tests/e2e/certificates/postgresql.rs")
        self.assertEqual(steps["test-extended"], {"certificates::postgresql::"})
        self.assertNotIn("test-e2e", steps)
        self.assertEqual(self.steps("crates/workload/src/lib.rs")["test-crate"], {"workload"})

    def test_a_changed_file_selects_the_crates_whose_tests_read_it(self) -> None:
        self.assertIn("cli", self.steps("docs/reference/cli.md")["test-unit"])
        self.assertIn("client", self.steps("tests/clients/vectors/dpop.json")["test-unit"])

    def test_an_unknown_file_or_cargo_lock_selects_every_test(self) -> None:
        for path in "ruby/client.rb", "Cargo.lock":
            self.assertIn("test", self.steps(path))
            self.assertIn(path, self.notes[0])

    def test_every_step_that_a_rule_can_select_is_listed_in_the_run_order(self) -> None:
        self.assertLessEqual(set(" ".join(changed.RULES.values()).split()), set(changed.ORDER.split()))


class Change(InDirectory):
    def git(self, arguments: str) -> None:
        settings = "-c user.name=test -c user.email=test@example.com -c commit.gpgsign=false"
        subprocess.run(["git", *settings.split(), *arguments.split()], check=True, capture_output=True)

    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.enter(Path(directory.name))
        self.git("init")
        for name in "first", "second":
            Path(name).write_text(name)
            self.git("add .")
            self.git(f"commit --no-verify --message {name}")

    def test_renamed_deleted_and_untracked_files_are_changes(self) -> None:
        self.git("mv first renamed")
        Path("second").unlink()
        Path("new file é").touch()
        self.assertEqual(changed.changed_files(""), ("HEAD", ["first", "new file é", "renamed", "second"]))

    def test_without_uncommitted_work_the_change_is_the_last_commit(self) -> None:
        self.assertEqual(changed.changed_files(""), ("HEAD~", ["second"]))
        self.assertEqual(changed.changed_files("HEAD"), ("HEAD", []))

    def test_an_unknown_base_is_an_error(self) -> None:
        with self.assertRaisesRegex(SystemExit, "check BASE"):
            changed.changed_files("no-such-commit")
