"""Every default tool of GitHub's own MCP server, which must be on the PATH as `github-mcp-server`."""

import contextlib
import json
import re
import shutil
import subprocess
import unittest
from collections.abc import Callable, Iterator
from pathlib import Path

import published
from harness import gitea
from harness.apis import HOSTS, ApiHandler, Apis
from harness.certificates import create_certificates
from harness.cluster import LOCAL_UPSTREAMS, chancery, start_cluster
from harness.models import Json

TOKEN = "github_pat_" + "0" * 82
ISSUE, PULL = {"issue_number": 3}, {"pullNumber": 1}
FILE = {"branch": "agent/x", "path": "README.md", "message": "m"}
# The hash of a file that contains `a`.
BLOB = "2e65efe2a145dda7ee51d1741299f848e5bf752e"
REVIEW = "pull_request_review_write"
ISSUE_READS = "get get_comments get_sub_issues get_parent get_labels"
PULL_READS = """
    get get_diff get_status get_files get_commits get_review_comments get_reviews get_comments
    get_check_runs"""
LISTS = "branches commits issue_fields issue_types issues pull_requests releases tags"
SEARCHES = "code commits issues pull_requests repositories"
# The methods of `ui_get`, except `reviewers`: no operation lists a repository's teams.
FORM_CHOICES = "labels assignees milestones branches issue_fields"
# The calls that `@contribute` and `@triage` allow together.
BUNDLED: list[tuple[str, Json]] = [
    *(("issue_read", ISSUE | {"method": it}) for it in ISSUE_READS.split()),
    *(("pull_request_read", PULL | {"method": it}) for it in PULL_READS.split()),
    *((f"list_{it}", {}) for it in LISTS.split()),
    *((f"search_{it}", {"query": "crash repo:acme/REPO"}) for it in SEARCHES.split()),
    *(("sub_issue_write", ISSUE | {"method": it, "sub_issue_id": 1}) for it in ("add", "remove")),
    ("sub_issue_write", ISSUE | {"method": "reprioritize", "sub_issue_id": 1, "after_id": 3}),
    ("add_issue_comment", ISSUE | {"body": "b", "reaction": "eyes"}),
    ("create_branch", {"branch": "agent/x"}),
    ("create_or_update_file", FILE | {"content": "c", "sha": BLOB}),
    ("create_pull_request", {"title": "t", "head": "agent/x", "base": "main"}),
    ("delete_file", FILE),
    ("get_commit", {"sha": "main"}),
    ("get_file_contents", {"path": "README.md"}),
    ("get_label", {"name": "bug"}),
    ("get_latest_release", {}),
    ("get_release_by_tag", {"tag": "v1"}),
    ("get_tag", {"tag": "v1"}),
    ("issue_write", {"method": "create", "title": "t", "labels": ["bug"], "type": "Bug"}),
    (
        "issue_write",
        ISSUE | {"method": "update", "state": "closed", "state_reason": "duplicate", "duplicate_of": 1},
    ),
    (
        "issue_write",
        ISSUE
        | {
            "method": "update",
            "state": "open",
            "issue_fields": [{"field_name": "REPO", "value": "2026-01-01"}],
        },
    ),
    ("list_issues", {"labels": ["bug"], "since": "2026-01-01"}),
    ("list_repository_collaborators", {}),
    ("push_files", {"branch": "agent/x", "message": "m", "files": [{"path": "a", "content": "c"}]}),
    *(("ui_get", {"method": it}) for it in FORM_CHOICES.split()),
]
# The other calls, with the operation that each needs.
FURTHER: list[tuple[str, Json, str]] = [
    (
        "add_comment_to_pending_review",
        PULL | {"body": "b", "path": "a", "subjectType": "FILE"},
        "pulls.review",
    ),
    ("add_reply_to_pull_request_comment", PULL | {"commentId": 1, "body": "b"}, "pulls.review"),
    (REVIEW, PULL | {"method": "create"}, "pulls.review"),
    (REVIEW, PULL | {"method": "submit_pending", "event": "COMMENT"}, "pulls.review"),
    (REVIEW, PULL | {"method": "submit_pending", "event": "APPROVE"}, "pulls.approve"),
    (REVIEW, PULL | {"method": "delete_pending"}, "pulls.review"),
    *(
        (REVIEW, PULL | {"method": it, "threadId": "PullRequestReviewThread_REPO"}, "pulls.review")
        for it in ("resolve_thread", "unresolve_thread")
    ),
    ("update_pull_request", PULL | {"title": "t", "draft": True, "reviewers": ["ada"]}, "pulls.update"),
    ("request_copilot_review", PULL, "pulls.update"),
    ("update_issue_comment", {"comment_id": 1, "body": "b"}, "comments.edit"),
    ("merge_pull_request", PULL, "pulls.merge"),
    ("update_pull_request_branch", PULL, "pulls.merge"),
    ("assign_copilot_to_issue", ISSUE, "copilot.assign"),
    ("fork_repository", {}, "admin.create"),
    ("create_repository", {"name": "new"}, "admin.create"),
    ("get_teams", {"user": "ada"}, "accounts.read"),
    ("get_team_members", {"org": "acme", "team_slug": "core"}, "accounts.read"),
    ("search_users", {"query": "ada"}, "accounts.read"),
    ("list_issue_types", {"repo": ""}, "accounts.read"),
    ("list_issue_fields", {"repo": ""}, "accounts.read"),
    ("ui_get", {"method": "issue_types"}, "accounts.read"),
]
apis: Apis


class Examples(ApiHandler):
    """Answers REST requests with the examples in GitHub's OpenAPI description."""

    def respond(self) -> None:
        path = self.path.partition("?")[0]
        if path == "/graphql":
            super().respond()
            return
        body = self.read_body().decode()
        self.server.github.requests.append({"method": self.command, "url": self.path, "body": body})
        value, status = published.example(self.command, path)
        if isinstance(value, dict) and (issue := re.search(r"/issues/(\d+)$", path)):
            value = value | {"node_id": f"Issue_app_{issue[1]}"}
        # The server updates the ref that GitHub's answer names.
        if isinstance(value, dict) and "/git/ref/" in path:
            value = value | {"ref": "refs/" + path.partition("/git/ref/")[2]}
        if "/git/trees/" in path:
            value = {"tree": [{"path": "README.md", "mode": "100644", "type": "blob"}]}
        if "/contents/" in path and self.command == "GET":
            value = value | {"content": "YQ==", "size": 1, "sha": BLOB}
        if path == "/search/issues":
            value = value | {"items": [value["items"][0] | {"node_id": "Issue_app"}]}
        if status == 204:
            self.send(status, {})
        else:
            self.send_json(value, status)


def setUpModule() -> None:
    global apis
    if not shutil.which("github-mcp-server"):
        raise unittest.SkipTest("github-mcp-server is not on the PATH")
    create_certificates([*HOSTS, gitea.HOST])
    apis = Apis(Examples, secrets=[TOKEN])
    apis.github.start_backends()
    start_cluster(f"{LOCAL_UPSTREAMS} {apis.routes()}")
    chancery("connection add github --preset github", TOKEN)
    bundles = "tool=@contribute(repo=acme/app) tool=@triage(repo=acme/app)"
    chancery(f"allow coder 'connection:github {bundles}'")
    everything = "tool=*(repo=acme/app) tool=issues.read tool=accounts.read tool=admin.create"
    chancery(f"allow everything 'connection:github {everything}'")


@contextlib.contextmanager
def session(agent: str) -> Iterator[Callable[[str, Json], Json]]:
    """Yields a function that sends a JSON-RPC request. The run's notes go to ./notes."""
    command = ["chancery", "agent", "run", agent, "--", "github-mcp-server", "stdio", "--log-file=/dev/null"]
    pipe = subprocess.PIPE
    with (
        Path("notes").open("w") as notes,
        subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=notes, text=True) as server,
    ):

        def request(method: str, params: Json) -> Json:
            assert server.stdin and server.stdout
            message = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
            print(json.dumps(message), file=server.stdin, flush=True)
            for line in server.stdout:
                if "id" in (answer := json.loads(line)):
                    return dict(answer.get("result") or {"isError": True, **answer})
            raise AssertionError(Path("notes").read_text())

        client = {"name": "test", "version": "1"}
        request("initialize", {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": client})
        yield request


def call(
    request: Callable[[str, Json], Json], tool: str, arguments: Json, repo: str = "app"
) -> tuple[bool, str]:
    """Whether the tool succeeded, and its result."""
    text = json.dumps({"owner": "acme", "repo": repo} | arguments).replace("REPO", repo)
    result = request("tools/call", {"name": tool, "arguments": json.loads(text)})
    return not result.get("isError"), json.dumps(result)


def forwarded() -> list[Json]:
    return [it for it in apis.github.requests if "ChanceryNodes" not in it["body"]]


class McpServer(unittest.TestCase):
    def setUp(self) -> None:
        apis.github.requests.clear()

    def test_every_default_tool_works_without_a_path_rule(self) -> None:
        calls = [("get_me", {}), *BUNDLED, *(it[:2] for it in FURTHER)]
        with session("everything") as request:
            listed = {it["name"] for it in request("tools/list", {})["tools"]}
            self.assertEqual(listed, {it[0] for it in calls})
            for tool, arguments in calls:
                with self.subTest(tool=tool, arguments=arguments):
                    self.assertTrue(*call(request, tool, arguments))
        # The server ignores the failure of some requests.
        self.assertNotIn("refused", Path("notes").read_text())
        print(f"{len(listed)} tools, {len(calls)} calls, {len(forwarded())} requests")

    def test_the_bundles_allow_the_issue_and_pull_request_tools(self) -> None:
        with session("coder") as request:
            for tool, arguments in BUNDLED:
                with self.subTest(tool=tool, arguments=arguments):
                    self.assertTrue(*call(request, tool, arguments))
        self.assertNotIn("refused", Path("notes").read_text())

    def test_other_tools_name_the_operation_that_they_need(self) -> None:
        with session("coder") as request:
            for tool, arguments, operation in FURTHER:
                with self.subTest(tool=tool, arguments=arguments):
                    succeeded, result = call(request, tool, arguments)
                    self.assertFalse(succeeded)
                    self.assertIn(f"`{operation}`", result)

    def test_main_cannot_be_changed(self) -> None:
        with session("coder") as request:
            for tool, arguments in (it for it in BUNDLED if "branch" in it[1]):
                succeeded, result = call(request, tool, arguments | {"branch": "main"})
                self.assertFalse(succeeded, tool)
                self.assertIn("branch=main", result)
        writes = {it["url"].rpartition("/git/")[2] for it in forwarded() if it["method"] != "GET"}
        self.assertEqual(writes, {"trees", "commits"})

    def test_another_repository_cannot_be_reached(self) -> None:
        with session("coder") as request:
            for tool, arguments in [*BUNDLED, *(it[:2] for it in FURTHER)]:
                self.assertFalse(call(request, tool, arguments, "secret")[0], tool)
            # The server may still ask who the token's user is.
            identity = '{"query":"{viewer{login}}"}', '{"query":"{viewer{id}}"}'
            self.assertEqual([it for it in forwarded() if it["body"].strip() not in identity], [])
            # Issue 2 links to that repository.
            for method in "get", "get_parent", "get_sub_issues":
                succeeded, result = call(request, "issue_read", {"method": method, "issue_number": 2})
                self.assertEqual(succeeded, method == "get")
                self.assertNotIn("Acme/secret", result)
