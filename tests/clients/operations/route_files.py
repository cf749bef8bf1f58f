"""Follows the advice for unknown endpoints and fields, and calls rarer paths of the model APIs."""

import json
import os
import re
import shlex
import sys
import tempfile
import unittest
from pathlib import Path

from harness import SECRET
from harness.apis import ApiHandler, Apis
from harness.certificates import create_certificates
from harness.cluster import LOCAL_UPSTREAMS, chancery, start_cluster
from harness.processes import eventually, run

PAGE = Path(__file__).parents[3] / "docs/guides/describe-an-api.md"
MANTLE = "bedrock-mantle.us-east-1.api.aws"
HOSTS = ["api.openai.com", "api.github.com", "slack.com", MANTLE]
OPENAI, GITHUB = "https://api.openai.com/v1", "https://api.github.com"
PASSED = "reached-the-provider"


class Provider(ApiHandler):
    def respond(self) -> None:
        self.read_body()
        usage = {} if self.path.endswith("/search") else {"usage": {"input_tokens": 700, "output_tokens": 77}}
        node = {"__typename": "Issue", "id": "I_1", "repository": {"nameWithOwner": "acme/app"}}
        self.send_json({"id": PASSED, "data": {"nodes": [node]}} | usage)


def setUpModule() -> None:
    create_certificates(HOSTS)
    start_cluster(f"{LOCAL_UPSTREAMS} {Apis(Provider).routes(HOSTS)}")
    for name in "openai", "github", "slack":
        chancery(f"connection add {name} --preset {name}", SECRET)
    chancery("connection add bedrock --preset bedrock --set region=us-east-1", SECRET)


def as_agent(agent: str, *command: str, options: str = "") -> str:
    directory = tempfile.mkdtemp(dir=".")
    return run(f"cd {directory}; chancery agent run {agent} {options} -- {shlex.join(command)}", check=False)


def call(agent: str, url: str, body: object = None, options: str = "") -> str:
    data = [] if body is None else ["--json", json.dumps(body)]
    return as_agent(agent, "curl", "-sS", url, *data, options=options)


def store(connection: str, text: str) -> str:
    Path("routes.toml").write_text(text)
    return chancery(f"connection routes {connection} --file routes.toml 2>&1")


def spent(agent: str) -> float:
    return float(json.loads(chancery(f"budget list --agent {agent} --output json"))[0]["spent"])


class RouteFiles(unittest.TestCase):
    def follow(self, refusal: str, **choices: str) -> None:
        """Stores the entry that a refusal suggests, with its placeholders filled in."""
        self.assertNotIn(PASSED, refusal)
        advice = r"can add `(.*?)` to the route file, .*? `chancery connection routes (\S+) --file FILE`"
        entry, connection = re.findall(advice, refusal.replace('\\"', '"'))[0]
        for placeholder, choice in choices.items():
            entry = entry.replace(placeholder, choice)
        self.addCleanup(chancery, f"connection routes {connection} --remove", check=False)
        self.assertNotIn("in the route file", store(connection, entry))

    def test_a_github_route(self) -> None:
        chancery("allow reader 'connection:github tool=@read(repo=acme/app)'")
        self.follow(call("reader", f"{GITHUB}/repos/acme/app/issues/7/moods"), OPERATION="issues.read")
        self.assertIn(PASSED, call("reader", f"{GITHUB}/repos/acme/app/issues/8/moods"))
        self.assertIn("with this `repo`", call("reader", f"{GITHUB}/repos/acme/other/issues/8/moods"))
        self.assertIn("{id}/moods", chancery("connection operations github issues.read"))

    def test_a_slack_method(self) -> None:
        chancery("allow poster 'connection:slack tool=@post(channel=C1)'")
        url = "https://slack.com/api/chat.sing"
        self.follow(call("poster", url, {"channel": "C1"}), OPERATION="chat.postMessage")
        self.assertIn(PASSED, call("poster", url, {"channel": "C1"}))
        self.assertIn("with this `channel`", call("poster", url, {"channel": "C2"}))

    def test_graphql(self) -> None:
        chancery("allow triager 'connection:github tool=@triage(repo=acme/app)'")
        issues = '{repository(owner: "acme", name: "app") {issues {nodes {%s}}}}'
        for query, operation in [
            (issues % "mood", ""),
            (issues % "moods {title}", "issues.read"),
            (issues % "author {mood}", ""),
            ("{viewer {login mood}}", "identity.read"),
            ('mutation {cheerIssue(input: {issueId: "I_1"}) {clientMutationId}}', "issues.update"),
            ('mutation {closeIssue(input: {issueId: "I_1", mood: "a"}) {clientMutationId}}', ""),
            ('mutation {closeIssue(input: {moodyIssueId: "I_1"}) {clientMutationId}}', ""),
        ]:
            with self.subTest(query):
                self.follow(call("triager", f"{GITHUB}/graphql", {"query": query}), OPERATION=operation)
                self.assertIn(PASSED, call("triager", f"{GITHUB}/graphql", {"query": query}))

    def test_a_model_endpoint_is_limited_and_charged(self) -> None:
        chancery("allow asker 'connection:openai tool=@models(model=small)'")
        chancery("budget set asker openai 1M tokens/day")
        url = f"{OPENAI}/answers"
        self.follow(call("asker", url, {"model": "small"}), OPERATION="generate", METER="generation")
        self.assertIn("with this `model`", call("asker", url, {"model": "big"}))
        self.assertIn(PASSED, call("asker", url, {"model": "small"}))
        self.assertTrue(eventually(lambda: spent("asker") == 777), spent("asker"))

    def test_a_budget_says_how_to_count_an_endpoint_unless_it_cannot_be(self) -> None:
        chancery("allow spender 'connection:openai POST /v1/'")
        chancery("budget set spender openai 1M tokens/day")
        self.assertNotIn("an admin can add", call("spender", f"{OPENAI}/batches", {}))
        self.assertNotIn("an admin can add", call("spender", f"{OPENAI}/a'%60b", {}))
        self.follow(call("spender", f"{OPENAI}/notes", {}), METER="free")
        self.assertIn(PASSED, call("spender", f"{OPENAI}/notes", {}))
        self.assertIn("cannot count", call("spender", f"{OPENAI}/batches/notes", {}))

    def test_a_tool_type(self) -> None:
        chancery("allow tinkerer 'connection:openai tool=generate'")
        request = f"{OPENAI}/responses", {"model": "small", "tools": [{"type": "abacus"}]}, "--isolate"
        self.follow(call("tinkerer", *request))
        self.assertIn(PASSED, call("tinkerer", *request))

    def test_the_samples_of_the_manual_have_an_effect(self) -> None:
        section = PAGE.read_text().partition("\n## Extend a preset\n")[2]
        samples = re.findall(r"```toml\n(.*?)```", section, re.DOTALL)
        for connection, sample in zip(["slack", "openai", "github", "openai"], samples, strict=True):
            self.assertNotIn("in the route file", store(connection, sample))
            chancery(f"connection routes {connection} --remove")

    def test_apply_carries_additions_and_reports_idle_entries(self) -> None:
        routes = '["GET /repos/{owner}/{name}/issues", "GET /repos/{owner}/{name}/moods"]'
        Path("github-routes.toml").write_text(f'operations."issues.read".added-routes = {routes}\n')
        Path("state.toml").write_text('[routes]\ngithub = "github-routes.toml"\n')
        chancery("allow applier 'connection:github tool=@read(repo=acme/app)'")
        self.assertIn("/moods", chancery("diff --file state.toml", check=False))
        self.addCleanup(chancery, "connection routes github --remove")
        for command in (
            "diff --file state.toml",
            "apply --file state.toml",
            "connection routes github",
            "doctor",
        ):
            self.assertIn("/issues` has no effect", chancery(command, check=False), command)
        self.assertIn(PASSED, call("applier", f"{GITHUB}/repos/acme/app/moods"))


class Paths(unittest.TestCase):
    def test_a_search_is_charged_and_opens_no_page_from_an_isolated_run(self) -> None:
        chancery("allow searcher 'connection:openai tool=generate(model=gpt-5)'")
        chancery("budget set searcher 5 usd/day")

        def search(commands: object, is_live: bool) -> str:
            body = {"model": "gpt-5", "commands": commands, "settings": {"external_web_access": is_live}}
            return call("searcher", f"{OPENAI}/alpha/search", body, "--isolate")

        page = {"open": [{"ref_id": "https://pages.test/secret"}]}
        self.assertIn("provider.fetch(host=pages.test)", search(page, is_live=True))
        self.assertIn(PASSED, search(page, is_live=False))
        self.assertIn(PASSED, search({"search_query": [{"q": "weather"}]}, is_live=True))
        # OpenAI's list price is $10 for 1,000 searches.
        self.assertTrue(eventually(lambda: spent("searcher") == 0.02), spent("searcher"))

    def test_the_sdks_at_bedrock_mantle(self) -> None:
        chancery("allow mantle 'connection:bedrock tool=@models(model=small)'")
        chancery("budget set mantle bedrock 1M tokens/day")
        os.environ["AWS_REGION"] = "us-east-1"
        messages = "messages=[{'role': 'user', 'content': 'a'}]"
        calls = [
            "openai.BedrockOpenAI().responses.create(model='%s', input='a')",
            f"openai.BedrockOpenAI().chat.completions.create(model='%s', {messages})",
            f"anthropic.AnthropicBedrockMantle().messages.create(model='%s', max_tokens=9, {messages})",
        ]
        for text in calls:
            for model, expected in ("small", PASSED), ("big", "with this `model`"):
                program = f"import {text.partition('.')[0]}; print({text % model}.id)"
                self.assertIn(expected, as_agent("mantle", sys.executable, "-c", program))
        self.assertTrue(eventually(lambda: spent("mantle") == 777 * len(calls)), spent("mantle"))


if __name__ == "__main__":
    unittest.main(verbosity=2)
