"""Tests request_budgets.py on a temporary repository."""

import contextlib
import os
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from request_budgets import git, unexplained


def commit(instructions: int, message: str = "") -> str:
    Path("benches/request-budgets.toml").write_text(f"[write]\ninstructions = {instructions}\n")
    git("add", ".")
    git("-c", "user.name=a", "-c", "user.email=a@test", "commit", "--allow-empty", "-qm", f"A\n\n{message}")
    return git("rev-parse", "HEAD").strip()


class Trailers(unittest.TestCase):
    def setUp(self) -> None:
        # Ignore the user's Git settings, and the variables that a Git hook sets.
        self.enterContext(mock.patch.dict(os.environ, {"PATH": os.environ["PATH"]}, clear=True))
        self.enterContext(contextlib.chdir(self.enterContext(tempfile.TemporaryDirectory())))
        git("init", "--quiet")
        Path("benches").mkdir()
        Path("state.rs").write_text("fn apply() {}")
        self.release = commit(100)

    def test_only_a_raise_needs_a_function_and_the_function_must_exist(self) -> None:
        commit(90)
        commit(110, "Grew: authority::state::apply")
        self.assertEqual(unexplained(self.release), [])
        for count, message in enumerate(["", "Grew: apply", "Grew: state::app", "Grew: log::apply"], 1):
            commit(110 + count, message)
            self.assertEqual(len(unexplained(self.release)), count, message)

    def test_a_later_commit_can_name_the_function(self) -> None:
        raised = commit(110)
        commit(110, "Grew: state::apply")
        self.assertRegex(unexplained(self.release)[0], f"^{raised[:9]} raises write.instructions")
        commit(110, f"Grew: state::apply in {raised[:9]}")
        self.assertEqual(unexplained(self.release), [])
