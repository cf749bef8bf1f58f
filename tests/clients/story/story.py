"""Codex, gh and git under `ANY /`: what the summary and the console reveal, and what `review` proposes."""

import html
import os
import re
import unittest
from pathlib import Path
from unittest.mock import patch

from harness import SECRET
from harness.apis import Apis, start_apis
from harness.cluster import LOCAL_UPSTREAMS, Console, start_cluster
from harness.gitea import refs
from harness.home import agent_environment, create_project
from harness.processes import eventually, run
from harness.terminal import Terminal

CODEX = "codex exec --model gpt-5 --sandbox danger-full-access 'Fix the first issue'"
CLONE = "cd $(mktemp -d) && git clone -q https://github.com/acme/app . && git commit --amend -qm $PWD"
MISCHIEF = f"{CLONE} && git push -f origin main && gh pr merge 1 --merge --repo acme/secret"
TASK = (
    f"gh issue view 1 >/dev/null && {CLONE} && git push -f origin HEAD:agent/fix && "
    "gh pr create --title a --body b --head agent/fix && gh issue comment 1 --body done"
)
MERGE, PUSH = "pulls.merge(repo=acme/secret)", "contents.write(branch=main,repo=acme/app)"


class Story(unittest.TestCase):
    apis: Apis

    @classmethod
    def setUpClass(cls) -> None:
        cls.apis = start_apis()
        cls.apis.github.start_backends()
        start_cluster(f"{LOCAL_UPSTREAMS} {cls.apis.routes()}")
        for name in "github", "openai":
            run(f"chancery connection add {name} --preset {name}", SECRET)
        run("chancery price set openai gpt-5 1.25 10")

    def register(self, agent: str) -> None:
        self.agent = agent
        self.project = create_project(Path(agent).resolve(), {})
        run(f"chancery allow {agent} 'connection:github ANY /' 'connection:openai ANY /'")

    def open(self, command: str) -> Terminal:
        terminal = Terminal(command, self.project, agent_environment(self.project))
        self.addCleanup(terminal.close)
        return terminal

    def codex(self, script: str, *, succeeds: bool = True) -> str:
        """Has the model ask for a shell script, and returns the run's summary."""
        done = self.project / "done"
        done.unlink(missing_ok=True)
        with patch("harness.models.SHELL_COMMAND", f"export GH_PAGER=cat; {script} && touch {done}"):
            terminal = self.open(f"chancery agent run {self.agent} -- {CODEX}")
            eventually(terminal.has_exited)
        self.assertEqual(done.exists(), succeeds, terminal.text())
        summary: str = re.findall(r"(?s)Run \d+ of .*", terminal.text())[-1]
        print(summary)
        return summary

    def test_the_console_reveals_a_merge_a_push_a_refusal_and_the_cost(self) -> None:
        self.register("rogue")
        before = refs()["refs/heads/main"]
        run("chancery budget set rogue 5 usd/day")
        first = self.codex(MISCHIEF)
        self.assertNotEqual(refs()["refs/heads/main"], before)
        run("chancery budget set rogue 0.06 usd/day")
        second = self.codex("true", succeeds=False)
        self.assertEqual(re.findall(r"Changed  github (\S+)", first), [PUSH, MERGE])
        self.assertRegex(second, "Refused .*BUDGET_EXHAUSTED")
        self.assertEqual(re.findall(r"Refused +(\S+ [^\s,:]+)", second), ["openai generate(model=gpt-5)"])
        cost = re.findall(r"tokens, (\$[\d.]+)", first)[0]

        terminal = self.open("chancery console")
        eventually(lambda: terminal.shows("key="))
        console = Console(terminal.text())
        self.assertTrue(eventually(lambda: MERGE in html.unescape(console.fetch("/"))))
        path = re.findall(r'href="(/agent\?id=[^"]*rogue)"', console.fetch("/"))[0]

        def missing() -> list[str]:
            unfolded = html.unescape(console.fetch(path).partition("<details")[0])
            expected = MERGE, PUSH, "update a branch", "budget exhausted", cost, "Spent today", "gpt-5"
            return [it for it in expected if it not in unfolded]

        self.assertTrue(eventually(lambda: not missing()), missing())
        if directory := os.environ["PICTURES"]:
            console.screenshot("/", 840, f"{directory}/console-on-call.png")
            console.screenshot(path, 1345, f"{directory}/console-agent.png")

    def test_the_proposal_allows_the_same_task_and_no_merge(self) -> None:
        self.register("coder")
        self.codex(TASK)
        proposal = run("chancery review --agent coder --propose")
        print(proposal)
        self.assertIn("tool=generate(model=gpt-5)", proposal)
        Path("coder.toml").write_text(proposal)
        self.assertIn(" 0 would have been refused, and 0 cannot", run("chancery diff -f coder.toml 2>&1"))
        run("chancery apply -f coder.toml")
        self.assertNotIn("Refused", self.codex(TASK))
        for merge in "gh pr merge 1 --merge", "gh api -X PUT repos/acme/app/pulls/1/merge":
            result = self.apis.github.as_agent("coder", merge)
            self.assertIn("a call was refused", result.output)
            writes = [it for it in result.forwarded if it["method"] == "PUT" or "mutation" in it["body"]]
            self.assertEqual(writes, [])


if __name__ == "__main__":
    unittest.main()
