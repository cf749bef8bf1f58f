"""Runs real agents with the manual's recipes, against scripted APIs. namespace.sh starts this."""

import argparse
import json
import re
import sys
import time
from collections.abc import Callable
from pathlib import Path

from harness import SECRET
from harness.apis import Apis, Traffic, start_apis
from harness.cluster import chancery, start_cluster
from harness.home import TOOLS, agent_environment, create_project
from harness.models import ANSWER
from harness.processes import eventually
from harness.processes import run as shell
from harness.terminal import Terminal
from isolation import isolated, prepare_home
from recipes import AGENT, Recipe, read_page

# The calls that prove that a tool was used.
STDIO_MCP, REMOTE_MCP, SHELL = "/repos/acme/app/issues", "tools/call", "/repos/acme/app/issues/1/comments"
# The calls of each recipe that has other tools than the stdio server.
CALLS = {"claude-code": {SHELL}} | {
    it: {STDIO_MCP, REMOTE_MCP, SHELL} for it in ("codex", "gemini-cli", "opencode")
}
# How `agent run` itself reports a refusal.
NOTE = "(a call was refused:"
# Dollars per million tokens of any model.
INPUT_PRICE, OUTPUT_PRICE = 2, 10


class Run:
    """One run of a recipe, as a new agent."""

    def __init__(self, recipe: Recipe, scenario: str, project: Path, grants: list[str], apis: Apis) -> None:
        self.recipe, self.project, self.agent = recipe, project, f"{recipe.name}-{scenario}"
        self.traffic = apis.traffic = Traffic(stalls=scenario == "stop")
        too_narrow = f"chancery allow {AGENT} 'connection:{recipe.connection} GET /other'"
        for command in (*grants, too_narrow if scenario == "grant" else recipe.grant):
            shell(command.replace(AGENT, self.agent))
        # opencode takes a `500` in a message for a server error.
        # Under the default rule, the first call would get the overdraft.
        limit = "500 tokens/month --reserve worst-case" if scenario == "budget" else "5M tokens/month"
        chancery(f"budget set {self.agent} {recipe.connection} {limit}")
        if scenario == "task":
            chancery(f"budget set {self.agent} 20 usd/month")
        if "--isolate" in recipe.command:
            prepare_home(self.agent, project)
        self.terminal = Terminal(
            recipe.command.replace(AGENT, self.agent), project, agent_environment(project)
        )

    def expect_text(self, words: str) -> None:
        eventually(lambda: self.terminal.shows(words) or self.terminal.has_exited())
        assert self.terminal.shows(words), f"the user does not see `{words}`"

    def expect_failure(self, cause: str) -> None:
        self.expect_text(cause)
        # aider shows each error, and retries for a minute.
        if not self.recipe.is_interactive and self.recipe.program != "aider":
            assert eventually(self.terminal.has_exited), "it does not exit"

    def expect_refusal(self, cause: str) -> None:
        self.expect_failure(cause)
        # Codex's warm-up generates nothing, and can fit in a small budget.
        assert not any(turn.output for turn in self.traffic.turns.values()), "a call reached the model"
        if self.recipe.is_interactive:
            assert not self.terminal.shows(NOTE), "`agent run` wrote over the program's screen"
        else:
            self.expect_text(NOTE)


def finishes_task(run: Run) -> str:
    if not run.recipe.is_interactive:
        assert eventually(run.terminal.has_exited), "it does not exit"
        assert run.terminal.process.returncode == 0, f"exit code {run.terminal.process.returncode}"
    if run.recipe.program == "aider":
        assert "hello" in (run.project / "hello.py").read_text(), "the file was not edited"
    else:
        run.expect_text(ANSWER)
        missing = CALLS.get(run.recipe.program, {STDIO_MCP}) - set(run.traffic.calls)
        assert not missing, f"these calls did not arrive: {missing}"
    assert not run.terminal.shows(NOTE), "a call was refused"
    summary = ""

    def is_charged() -> bool:
        nonlocal summary
        turns = list(run.traffic.turns.values())
        used = {
            "tokens": sum(turn.total for turn in turns),
            "usd": sum(turn.input * INPUT_PRICE + turn.output * OUTPUT_PRICE for turn in turns) / 1e6,
        }
        budgets = json.loads(chancery(f"budget list --agent {run.agent} --output json"))
        charged = {budget["unit"]: budget["spent"] for budget in budgets}
        summary = ", ".join(f"used {used[unit]} {unit}, charged {charged[unit]}" for unit in used)
        return all(abs(float(charged[unit]) - used[unit]) < used[unit] / 100 for unit in used)

    assert eventually(is_charged), summary
    return summary


def shows_missing_grant(run: Run) -> None:
    run.expect_refusal("no rule of the token")


def shows_exhausted_budget(run: Run) -> None:
    run.expect_refusal("the budget of agent")


def stops(run: Run) -> None:
    eventually(lambda: run.traffic.is_stalled or run.terminal.has_exited())
    assert run.traffic.is_stalled, "it did not call the model"
    chancery(f"stop {run.agent}")
    before = len(run.traffic.calls), len(run.traffic.turns)
    run.expect_failure("suspended")
    assert (len(run.traffic.calls), len(run.traffic.turns)) == before, "a call arrived after the stop"


SCENARIOS: dict[str, Callable[[Run], str | None]] = {
    "task": finishes_task,
    "grant": shows_missing_grant,
    "budget": shows_exhausted_budget,
    "stop": stops,
}


def set_up(apis: Apis, commands: list[str]) -> None:
    start_cluster(f"--upstream-ca ca.pem {apis.routes()}")
    for command in commands:
        for name in re.findall(r"--secret-file (\S+)", command):
            Path(name).touch(0o600)
            Path(name).write_text(SECRET)
        shell(command)


def main() -> int:
    common, recipes = read_page()
    names = [recipe.name for recipe in recipes]
    parser = argparse.ArgumentParser(prog="namespace.sh agents")
    parser.add_argument("recipes", nargs="*", default=names, help=" ".join(names))
    parser.add_argument("--only", nargs="+", choices=SCENARIOS, default=SCENARIOS)
    parser.add_argument("--isolate", action="store_true")
    arguments = parser.parse_args()
    if arguments.isolate:
        recipes = [isolated(recipe) for recipe in recipes]
    if unknown := set(arguments.recipes) - set(names):
        parser.error(f"no such recipe: {unknown}. There are: {' '.join(names)}")
    apis, failures = start_apis(), 0
    grants = [command for command in common if AGENT in command]
    set_up(apis, [command for command in common if command not in grants])
    # The first money budget would import the bundled prices for a connection that has none.
    for connection in {recipe.connection for recipe in recipes}:
        chancery(f"price set {connection} '*' {INPUT_PRICE} {OUTPUT_PRICE}")
    (logs := TOOLS / "logs").mkdir(exist_ok=True)
    for recipe in (it for it in recipes if it.name in arguments.recipes):
        project = create_project(Path(recipe.name).resolve(), recipe.files)
        for scenario in arguments.only:
            began, run = time.monotonic(), Run(recipe, scenario, project, grants, apis)
            try:
                result = f"ok  {SCENARIOS[scenario](run) or ''}"
            except AssertionError as error:
                failures += 1
                result = f"FAILED: {error}\n{' '.join(run.terminal.text().split())[-1000:]}"
            run.terminal.close()
            (logs / run.agent).write_text(run.terminal.text())
            print(f"{recipe.name:26}{scenario:7}{time.monotonic() - began:4.0f} s  {result}".rstrip())
    print(f"{failures} failed. The agents' output is in {logs}")
    return failures > 0


if __name__ == "__main__":
    sys.exit(main())
