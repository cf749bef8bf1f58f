"""Tests rust.py with Cargo and cargo-nextest, on a crate whose tests fail on request."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import rust

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
# The source of the sample tests. Each test appends its name to the file `runs`. A test that is named in the
# environment variable FAIL fails on its first TIMES runs, and then passes.
SOURCE = """
macro_rules! test { ($(#[$mark:meta])? $name:ident) => { #[test] $(#[$mark])? fn $name() {
    use std::{env::var, fs, io::Write};
    let name = concat!(stringify!($name), "\\n");
    fs::File::options().append(true).open("runs").unwrap().write_all(name.as_bytes()).unwrap();
    let runs = fs::read_to_string("runs").unwrap().matches(name).count();
    let times = var("TIMES").unwrap().parse().unwrap();
    assert!(!var("FAIL").unwrap().contains(name.trim()) || runs > times, "the first failure");
} } }
mod names { test!(resolves); test!(suspends); test!(#[ignore] under_load); }
mod unlisted { test!(anything); test!(#[ignore] each_of_a_million_mints); }
mod upgrades { test!(#[ignore] from_the_first); mod latest { test!(#[ignore] from_the_latest); } }
"""
WORKSPACE = '[package]\nname = "chancery-tests"\nedition = "2021"\n[workspace]\n'


class WithNextest(unittest.TestCase):
    home: Path
    path: str

    @classmethod
    def setUpClass(cls) -> None:
        directory = tempfile.TemporaryDirectory()
        cls.addClassCleanup(directory.cleanup)
        cls.home = Path(directory.name)
        for name, text in {
            "Cargo.toml": WORKSPACE,
            "src/lib.rs": '//! ```\n//! assert_eq!(std::env::var("FAIL").unwrap(), "");\n//! ```\n',
            "tests/e2e.rs": SOURCE,
            "tests/other.rs": SOURCE.partition("mod names")[0] + "mod names { test!(elsewhere); }",
            ".config/nextest.toml": "[profile.heavy]\n",
        }.items():
            (cls.home / name).parent.mkdir(exist_ok=True)
            (cls.home / name).write_text(text)
        cls.path = os.environ["PATH"]

    def run_group(self, *arguments: str, fail: str = "", times: int = 1) -> tuple[int, str, list[str]]:
        """Returns the exit code, the output, and the tests that ran."""
        (self.home / "runs").write_text("")
        (self.home / "flaky").write_text("")
        environment = {name: value for name, value in os.environ.items() if name.endswith("HOME")}
        environment |= {"PATH": self.path, "PYTHONDONTWRITEBYTECODE": "1", "CHANCERY_FLAKY": "flaky"}
        environment |= {"FAIL": fail, "TIMES": str(times), "NEXTEST_RETRIES": "3"}
        command = [str(HERE / "rust.py"), *arguments]
        done = subprocess.run(command, cwd=self.home, env=environment, capture_output=True, text=True)
        return done.returncode, done.stdout + done.stderr, sorted((self.home / "runs").read_text().split())

    def test_every_test_is_in_exactly_one_group(self) -> None:
        groups = ["crate", "upgrade", "extended", "scale", "load"]
        ran = [name for group in groups for name in self.run_group(group)[2]]
        self.assertEqual(
            sorted(ran), sorted(["elsewhere", *re.findall(r"test!\((?:#\[ignore\] )?(\w+)\)", SOURCE)])
        )

    def test_a_test_that_passes_on_retry_is_reported_as_flaky_with_its_first_failure(self) -> None:
        code, output, ran = self.run_group("crate", fail="resolves")
        self.assertEqual(
            (code, ran), (0, ["anything", "elsewhere", "resolves", "resolves", "suspends"]), output
        )
        self.assertEqual((self.home / "flaky").read_text(), "names::resolves\n")
        self.assertIn("the first failure", output)
        self.assertTrue(output.endswith("FLAKY: names::resolves\ncrate: 4 passed, 0 failed\n"), output)

    def test_a_test_is_repeated_only_once(self) -> None:
        code, output, ran = self.run_group("crate", fail="resolves", times=2)
        self.assertEqual((code, ran.count("resolves")), (1, 2))
        self.assertIn("FAILED: names::resolves\ncrate: 3 passed, 1 failed", output)

    def test_security_tests_unlisted_modules_and_other_executables_are_never_retried(self) -> None:
        code, _, ran = self.run_group("crate", fail="suspends anything elsewhere")
        self.assertEqual((code, ran), (1, ["anything", "elsewhere", "resolves", "suspends"]))

    def test_doctests_are_counted_and_can_fail(self) -> None:
        self.assertEqual(self.run_group("docs")[0], 0)
        code, output, ran = self.run_group("docs", fail="doctest")
        self.assertEqual((code, ran), (1, []))
        self.assertRegex(output, r"FAILED: src/lib.rs .*\ndocs: 0 passed, 1 failed")

    def test_a_filter_that_matches_no_test_fails_the_run(self) -> None:
        code, output, _ = self.run_group("crate", "--test", "misspelt")
        self.assertEqual(code, 1)
        self.assertIn("no test was selected", output)


class WithoutNextest(WithNextest):
    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        # Build a PATH without cargo-nextest. It may share a directory with Cargo, so symlink each needed
        # program into a new directory.
        programs = cls.home / "programs"
        programs.mkdir()
        for name in "cargo", "rustc", "rustdoc", "cc", "ld", "sh", "bash", "env", "basename", "dirname":
            if found := shutil.which(name):
                (programs / name).symlink_to(found)
        (programs / "python3").symlink_to(sys.executable)
        cls.path = str(programs)


class Repeating(unittest.TestCase):
    def test_failures_are_not_retried_if_the_runner_stopped_before_all_tests_ran(self) -> None:
        outcome = rust.Outcome(code=100)
        for line in [
            "    Starting 3 tests across 1 binary",
            "        FAIL [   0.004s] (1/3) chancery-tests::e2e names::resolves",
            "     Summary [   0.005s] 1/3 tests run: 0 passed, 1 failed, 0 skipped",
        ]:
            outcome.read(line)
        self.assertEqual(outcome.failures, {("names::resolves", "e2e")})
        self.assertFalse(outcome.is_explained())

    def test_every_module_that_allows_retries_exists_and_tests_no_security_guarantee(self) -> None:
        pages = ROOT / "docs/concepts"
        text = (pages / "laws.md").read_text().partition("## Tests of the laws")[2]
        sections = re.split(r"^## ", (pages / "guarantees.md").read_text(), flags=re.MULTILINE)
        protected = [each for each in sections if not each.startswith(("Audit", "Load"))]
        self.assertEqual(len(protected), len(sections) - 2)
        named = re.findall(r"`(?:tests/e2e/)?([\w/]+)\.rs`", text + "".join(protected))
        self.assertIn("enforcement", named)
        for module in rust.repeatable_modules():
            path = module.replace("::", "/")
            self.assertTrue((ROOT / "tests/e2e" / f"{path}.rs").exists(), module)
            self.assertNotIn(path, named)
