"""Tests the handbook runner with correct and incorrect pages."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

RUNNER = Path(__file__).parent


class Pages(unittest.TestCase):
    """Each test is a page, whose `chancery` is a shell script."""

    def setUp(self) -> None:
        home = tempfile.TemporaryDirectory()
        self.addCleanup(home.cleanup)
        self.page = Path(home.name) / "page.md"
        self.chancery = Path(home.name) / "chancery"
        self.chancery.write_text('#!/bin/sh\necho "chancery: refused: $1" >&2\nexit ${CODE-3}\n')
        self.chancery.chmod(0o755)

    def run_page(self, *lines: str) -> tuple[int, str]:
        """The exit code of the runner for a page with these lines in a console block, and its errors."""
        return self.run_markdown("```console", *lines, "```")

    def run_markdown(self, *lines: str) -> tuple[int, str]:
        """The runner's exit code and errors for a page with these lines."""
        self.page.write_text("\n".join(["# A page", *lines, ""]))
        command = [sys.executable, str(RUNNER), str(self.chancery), str(self.page)]
        ran = subprocess.run(command, cwd=self.page.parent, capture_output=True, text=True, check=False)
        return ran.returncode, ran.stderr

    def test_values_that_vary_between_runs_are_not_compared(self) -> None:
        result = self.run_page(
            "$ name=n2; cd /    # shell state persists",
            "$ echo $name $PWD; date -u +%FT%TZ; seq 30",
            "n2   /",
            "2026-12-22T05:00:00Z",
            "1",
            "...",
            "47",
            "$ echo expires in 44m 59s",
            "expires in 45m",
            "$ echo more than the page shows",
            "$ chancery stop",
            "chancery: refused: stop",
        )
        self.assertEqual(result, (0, ""))

    def test_a_page_sees_neither_the_variables_nor_the_home_directory_of_the_developer(self) -> None:
        with mock.patch.dict(os.environ, PIP_INDEX_URL="https://pypi.test", HOME=str(self.page.parent)):
            result = self.run_page("$ ls -A ~; echo ${PIP_INDEX_URL-unset}", "unset")
        self.assertEqual(result, (0, ""))

    def test_a_mismatch_is_reported_with_its_line_number(self) -> None:
        code, errors = self.run_page(
            "$ true", "$ echo 2 voters, \\", "      127.0.0.1:7421", "3 voters, 127.0.0.1:7421"
        )
        self.assertEqual(code, 1)
        self.assertIn(f"{self.page}:4: `echo 2 voters", errors)
        self.assertIn("-3 voters, 127.0.0.1:7421\n+2 voters, 127.0.0.1:7421\n", errors)
        for shown, printed in (
            ("127.0.0.1:7411", "127.0.0.1:7421"),
            ("a", ""),
            ("a", r"a\\nb"),
            ("a\n...\nc", "a"),
        ):
            with self.subTest(shown=shown, printed=printed):
                code, errors = self.run_page(f"$ printf '{printed}'", *shown.splitlines())
                self.assertEqual(code, 1, errors)

    def test_a_command_fails_only_where_the_page_says_so(self) -> None:
        self.assertEqual(self.run_page("$ false")[0], 1)
        self.assertEqual(self.run_page("$ chancery stop")[0], 1)
        refusal = ("$ chancery stop", "chancery: refused: stop")
        self.assertEqual(self.run_page(*refusal)[0], 0)
        self.assertEqual(self.run_page("$ export CODE=0", *refusal)[0], 1)

    def test_later_page_sequences_still_run_and_are_counted_after_one_fails(self) -> None:
        for name in "true", "false":
            (self.page.parent / f"{name}.md").write_text(f"```console\n$ {name}\n```\n")
        sequences = ["true.md,false.md", "true.md", "true.md,true.md"]
        command = [sys.executable, str(RUNNER), str(self.chancery), *sequences]
        ran = subprocess.run(command, cwd=self.page.parent, capture_output=True, text=True, check=False)
        self.assertEqual((ran.returncode, ran.stdout.splitlines()[-1]), (1, "handbook: 2 passed, 1 failed"))

    def test_hidden_blocks_run_in_page_order_in_the_same_shell(self) -> None:
        result = self.run_markdown(
            *("```console", "$ order=a", "```"),
            *("<!-- hidden", "$ order+=b", "-->"),
            *("<!--", "$ order+=comment", "-->"),
            *("```console", "$ echo $order", "ab", "```"),
        )
        self.assertEqual(result, (0, ""))

    def test_a_failing_or_unclosed_hidden_block_fails_the_page(self) -> None:
        for lines, error in [(["$ false", "-->"], ":3: `false` ended with 1"), (["$ true"], "not closed")]:
            code, errors = self.run_markdown("<!-- hidden", *lines)
            self.assertEqual(code, 1)
            self.assertIn(error, errors)

    def test_options_are_appended_only_to_the_named_subcommand(self) -> None:
        self.chancery.write_text('#!/bin/sh\nprintf "[%s]" "$@"\n')
        result = self.run_page(
            "$ append_options 'gateway run' --ca 'a b'",
            *("$ chancery gateway run dir", "[gateway][run][dir][--ca][a b]"),
            *("$ chancery gateway list", "[gateway][list]"),
        )
        self.assertEqual(result, (0, ""))

    def test_a_detached_cluster_is_stopped_even_if_the_page_fails(self) -> None:
        self.chancery.write_text('#!/bin/sh\necho "$@" >"$0.arguments"\n')
        self.assertEqual(self.run_page("$ mkdir cluster; touch cluster/dev.pid", "$ false")[0], 1)
        self.assertRegex(self.chancery.with_suffix(".arguments").read_text(), r"^dev --stop /.*/cluster$")

    def test_a_wait_loop_is_allowed_only_in_a_hidden_block(self) -> None:
        guide = self.page.parent / "docs/operations/guide.md"
        guide.parent.mkdir(parents=True)
        loop = "$ until true; do sleep 1; done"
        guide.write_text(f"<!-- hidden\n{loop}\n-->\n```console\n{loop}\n```\n")
        error = "docs/operations/guide.md:5: test scaffolding belongs in a hidden block\n"
        self.assertEqual(self.run_page("$ true"), (1, error))

    def test_a_link_to_a_missing_heading_is_reported(self) -> None:
        (self.page.parent / "README.md").write_text("[here](page.md#a-page), [there](page.md#another)\n")
        code, errors = self.run_page("$ true")
        self.assertEqual((code, errors), (1, "README.md:1: broken link: page.md#another\n"))

    def test_a_sample_must_be_an_excerpt_of_a_file(self) -> None:
        readme = self.page.parent / "README.md"
        (self.page.parent / "program.py").write_text("def main():\n    one()\n    two()\n    three()\n")
        for marker, sample, error in [
            ("<!-- from program.py -->\n", "one()\ntwo()\n", ""),
            ("<!-- from program.py -->\n", "one()\nthree()\n", "this sample is not in program.py"),
            ("<!-- run by test.py -->\n", "one()\n", "no such file: test.py"),
            ("", "one()\n", "no test runs this sample"),
        ]:
            readme.write_text(f"{marker}```python\n{sample}```\n")
            expected = (1, f"README.md:1: {error}\n") if error else (0, "")
            self.assertEqual(self.run_page("$ true"), expected)


if __name__ == "__main__":
    unittest.main()
