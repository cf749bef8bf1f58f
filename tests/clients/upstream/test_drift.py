"""Removes an entry from a copy of each kind of table, and expects drift.py to report it."""

import shutil
import tempfile
import unittest
from pathlib import Path

from drift import ROOT, VENDORS, compare, problems_of
from tables import Survey, Table, Tables

# The vendor, the text to remove, and the entry that is then unknown.
REMOVALS = [
    ("openai", '"POST /embeddings", ', "endpoints: POST /embeddings"),
    ("anthropic", '"web_fetch", ', "tools: web_fetch_"),
    ("gemini", " thoughtsTokenCount ", "usage: thoughtsTokenCount"),
    ("bedrock", '"POST /model/{model+}/converse", ', "endpoints: POST /model/{}/converse"),
    ("slack", '"GET,POST /api/chat.update"', "methods: chat.update"),
    ("github", '"GET /repos/{owner}/{name}/tags",', "endpoints: GET /repos/{}/{}/tags"),
    ("github", " reviewDecision ", "graphql: PullRequest.reviewDecision"),
    ("github", "closeIssue", "graphql: Mutation.closeIssue"),
]


class Drift(unittest.TestCase):
    def test_a_removed_entry_is_reported(self) -> None:
        for vendor, text, entry in REMOVALS:
            with self.subTest(entry), tempfile.TemporaryDirectory() as directory:
                real, copy = Tables(ROOT), Tables(Path(directory))
                shutil.copytree(real.operations, copy.operations)
                shutil.copytree(real.metering, copy.metering)
                files = [it for it in Path(directory).rglob("*.*") if text in it.read_text()]
                self.assertTrue(files, f"no table has {text}")
                for file in files:
                    file.write_text(file.read_text().replace(text, " "))
                problems = problems_of(vendor, VENDORS[vendor](copy))
                self.assertIn(f"unknown {entry}", "\n".join(problems))

    def test_a_reviewed_pattern_must_be_current_narrow_and_explained(self) -> None:
        survey = Survey([], {"tools": {"search": True, "shell": False}})
        cases: list[tuple[Table, str]] = [
            ({"reason": "a", "tools": ["sh(ell|op)"]}, "^$"),
            ({"reason": "a", "tools": ["shell", "gone"]}, "`gone` matches nothing"),
            ({"reason": "a", "tools": ["s*"]}, "`search`, which the tables know"),
            ({"reason": "a", "tool": ["shell"]}, "`tool` must be"),
            ({"tools": ["shell"]}, "no `reason`"),
        ]
        for group, expected in cases:
            self.assertRegex("\n".join(compare(survey, [group])), expected)

    def test_an_sdk_in_which_nothing_is_found_is_not_clean(self) -> None:
        self.assertIn("layout", "".join(compare(Survey([], {"tools": {}}), [])))


if __name__ == "__main__":
    unittest.main()
