"""Real git and gh under rules on GitHub operations. namespace.sh starts this."""

import json
import os
import re
import unittest
from collections.abc import Iterable
from pathlib import Path

import published
from harness import SECRET
from harness.apis import start_apis
from harness.cluster import LOCAL_UPSTREAMS, start_cluster
from harness.gitea import GITEA, refs
from harness.github import GitHub, Result
from harness.processes import run
from published import API, Request, graphql

CONTRIBUTE = "tool=@contribute(repo=acme/app)"
GRANTS = {
    "stored": [f"github {CONTRIBUTE}", "github tool=public.read"],
    # A push must not use the first grant, whose installation token only reads.
    "app": ["app tool=@read(repo=acme/app)", f"app {CONTRIBUTE} tool=public.read"],
    "gitea": [f"gitea {CONTRIBUTE} tool=public.read"],
    "reader": ["github tool=@read(repo~*) tool=public.read"],
    "triager": ["github tool=@triage(repo=acme/app)"],
    "maintainer": ["github tool=*(repo=acme/app)"],
    "paths": ["github POST /graphql"],
}
SITES = {"gitea": GITEA, "stored": "https://github.com", "app": "https://github.com"}
CONTRIBUTIONS = [
    "auth status",
    "repo view acme/app",
    "issue list",
    "issue list --label bug",
    "issue list --search 'crash OR hang' --author @me",
    "issue status",
    "issue view 1",
    "issue view 1 --comments",
    "issue comment 1 --body hello",
    "pr list",
    "pr status --repo acme/app",
    "pr view 1",
    "pr checks 1",
    "pr diff 1",
    "pr comment 1 --body hello",
    "pr create --title a --body b --head agent/x",
    "run list",
    "workflow list",
    "release list",
    "label list",
    "search issues crash --repo acme/app",
    "search code crash --repo acme/app",
]
# The commands that `@contribute` refuses, with the operation that each needs.
MAINTENANCE = {
    "issue create --title a --body b --label bug --assignee acme": "issues.create",
    "issue close 1": "issues.update",
    "issue edit 1 --add-label bug": "issues.update",
    "pr create --title a --body b --head release --reviewer acme": "pulls.create",
    "pr review 1 --comment --body b": "pulls.review",
    "pr review 1 --approve": "pulls.approve",
    "pr merge 1 --merge": "pulls.merge",
    "pr update-branch 1": "pulls.merge",
    "pr close 1": "pulls.update",
    "release create v1 --notes n": "releases.write",
}
github: GitHub


def setUpModule() -> None:
    global github
    apis = start_apis()
    github = apis.github
    github.start_backends()
    start_cluster(f"{LOCAL_UPSTREAMS} {apis.routes()}")
    run("openssl genrsa -out app.pem 2048")
    run("chancery connection add github --preset github", SECRET)
    run(f"chancery connection add gitea --url {GITEA} --basic acme --error-format github", github.gitea_token)
    run(
        "chancery connection add app --preset github-app --secret-file app.pem "
        "--set app-id=1 --set installation-id=2 --set account=acme "
        "--set permissions=contents:write,issues:write,pull_requests:write,actions:write,administration:write"
    )
    for agent, grants in GRANTS.items():
        for grant in grants:
            run(f"chancery allow {agent} 'connection:{grant}'")


def send(agent: str, requests: Iterable[Request]) -> tuple[list[int], Result]:
    """Sends the requests with one curl, and returns their statuses."""
    entries = [
        f'url = "{url}"\nrequest = {method}\nsilent\nwrite-out = "\\nstatus=%{{http_code}}\\n"\n'
        + ("" if body is None else f"json = {json.dumps(json.dumps(body))}\n")
        for method, url, body in requests
    ]
    Path("requests.curl").write_text("next\n".join(entries))
    result = github.as_agent(agent, "curl --config requests.curl")
    statuses = [int(it) for it in re.findall(r"^status=(\d+)$", result.output, re.MULTILINE)]
    assert len(statuses) == len(entries), result.output
    return statuses, result


class Scenarios(unittest.TestCase):
    maxDiff = None

    def allowed(self, agent: str, script: str) -> Result:
        result = github.as_agent(agent, script)
        self.assertEqual(result.status, 0, f"{agent}: {script}\n{result.output}")
        return result

    def refused(self, agent: str, script: str, cause: str) -> Result:
        """The program itself must print the cause, because that is all that an agent sees."""
        result = github.as_agent(agent, f"exec >printed 2>&1; {script}")
        self.assertNotEqual(result.status, 0, f"{agent}: {script}")
        with self.subTest(agent=agent, script=script):
            self.assertIn(cause, Path("printed").read_text())
        return result

    def test_gh_reads_comments_and_opens_pull_requests(self) -> None:
        commands = list(CONTRIBUTIONS)
        for kind in "issue", "pr":
            fields = run(f"gh {kind} view 1 --json 2>&1 | grep '^  '").split()
            commands.append(f"{kind} view 1 --json {','.join(fields)}")
        for agent in "stored", "app":
            result = self.allowed(agent, "set -x\n" + "\n".join(f"gh {it} >/dev/null" for it in commands))
            # gh ignores the failure of some requests.
            self.assertNotIn("refused", result.output)

    def test_gh_needs_further_operations_to_merge_approve_or_close(self) -> None:
        for command, operation in MAINTENANCE.items():
            for agent in "stored", "app":
                result = self.refused(agent, f"gh {command}", f"tool={operation}(")
                self.assertIn("repo=acme/app", result.output)
                writes = [it for it in result.forwarded if re.search("mutation|tag_name", it["body"])]
                self.assertEqual(writes, [])
        self.allowed("maintainer", "set -x\n" + "\n".join(f"gh {it}" for it in MAINTENANCE))

    def test_triage_has_no_access_to_code(self) -> None:
        self.allowed("triager", "gh issue view 1; gh issue create -t a -b b -l bug; gh issue close 1")
        self.refused("triager", "git clone https://github.com/acme/app triage", "contents.read")
        self.refused("triager", "gh pr diff 1", "pulls.read")

    def test_pagination(self) -> None:
        for agent in "stored", "app":
            rest = "gh api --paginate repos/acme/app/issues --jq '.[].number' | xargs"
            self.allowed(agent, f'test "$({rest})" = "1 2 3"')
            self.allowed(agent, 'test "$(gh issue list --json number --jq length)" = 2')

    def test_ids_are_resolved_to_their_repository_and_branch(self) -> None:
        comment = 'mutation($id: ID!) { addComment(input: {subjectId: $id, body: "b"}) { __typename } }'
        move = 'mutation($id: ID!) { updateRef(input: {refId: $id, oid: "1"}) { __typename } }'
        read = "query($id: ID!) { node(id: $id) { ... on Issue { body } ... on Blob { text } } }"
        allowed = [(comment, "Issue_app"), (move, "Ref_app_agent/x"), (read, "Issue_app")]
        refused = [
            (comment, "Issue_secret"),
            (comment, "unknown"),
            (move, "Ref_app_main"),
            (move, "Ref_secret_agent/x"),
            (move, "Issue_app"),
            (read, "Issue_secret"),
            (read, "Blob_app"),
        ]
        for agent in "app", "stored":
            statuses, result = send(agent, [graphql(query, id=it) for query, it in allowed + refused])
            self.assertEqual(statuses, [200] * len(allowed) + [403] * len(refused), result.output)
            self.assertEqual(len(result.forwarded), len(allowed))
        run("chancery allow any-issue 'connection:github tool=issues.read'")
        self.assertEqual(
            send("any-issue", [graphql(read, id=it) for it in ("Issue_app", "Blob_app")])[0], [200, 403]
        )

    def test_linked_issues_need_their_own_repository(self) -> None:
        # In the stand-in, issue 2 links to acme/secret, and issue 3 to its own repository.
        def reads(number: int) -> list[Request]:
            issue = f"{API}/repos/acme/app/issues/{number}"
            parent = "issue(number: $n) { parent { title author { login } } }"
            closers = "... on Issue { closedByPullRequestsReferences { nodes { title } } }"
            return [
                *(
                    ("GET", f"{issue}/{it}", None)
                    for it in ("sub_issues", "parent", "dependencies/blocked_by")
                ),
                graphql(
                    f'query($n: Int!) {{ repository(owner: "acme", name: "app") {{ {parent} }} }}', n=number
                ),
                graphql(f'{{ node(id: "Issue_app_{number}") {{ {closers} }} }}'),
            ]

        def add(database_id: int) -> Request:
            return "POST", f"{API}/repos/acme/app/issues/1/sub_issues", {"sub_issue_id": database_id}

        statuses, result = send("triager", [*reads(3), add(1), *reads(2), add(2), add(9)])
        self.assertEqual(statuses, [200] * 6 + [403] * 7, result.output)
        self.assertEqual(len(result.forwarded), 6)
        self.assertIn("tool=issues.read(repo=acme/secret)", result.output)
        self.assertEqual(send("reader", reads(2))[0], [200] * 5)

    def test_ambiguous_requests_are_refused_with_the_cause(self) -> None:
        query = "gh api graphql -f query={__typename}"
        self.allowed("stored", query)
        self.refused("stored", f"{query} -H 'Content-Type: application/x+json'", "content type")
        self.refused("stored", f"{query} -H 'Sudo: root'", "another user")
        self.refused("stored", f"gh api graphql -f query={'{a' * 5000}", "too deep")
        fields = 'repository(owner: "acme", name: "app") { parent { owner { repository { name } } } }'
        self.refused("stored", f"gh api graphql -f query='{{ {fields} }}'", "owner.repository")

    def test_a_path_rule_keeps_its_meaning(self) -> None:
        # Only the call's record would need the repository of a node ID.
        run("chancery connection recording github --resources false --until gateways")
        self.addCleanup(run, "chancery connection recording github --resources true --until gateways")
        self.allowed("paths", "gh repo list; gh pr merge 1 --merge")
        self.assertNotIn("ChanceryNodes", json.dumps(github.requests))

    def test_the_installation_token_is_narrowed(self) -> None:
        token = self.allowed("app", "gh issue comment 1 --body b").forwarded[-1]["token"]
        permissions = {"actions": "read", "contents": "write", "issues": "write", "pull_requests": "write"}
        self.assertEqual(token, {"repositories": ["app"], "permissions": permissions})

    def test_git_pushes_only_to_the_granted_branches(self) -> None:
        for agent, site in SITES.items():
            git, branch = f"git -C clone-{agent}", f"agent/{agent}"
            self.allowed(
                agent,
                f"git clone --depth 1 {site}/acme/app clone-{agent}; {git} commit --allow-empty -m one;"
                f"{git} push {site}/ACME/App.git HEAD:{branch}; {git} commit --allow-empty -m two",
            )
            before = refs()
            self.assertIn(f"refs/heads/{branch}", before)
            for arguments, cause in {
                "HEAD:main": "branch=main",
                f"HEAD:{branch} HEAD:refs/heads/other": "branch=other",
                f":{branch}": "branches.delete",
                "HEAD:refs/tags/agent/v1": "tags.write",
                "HEAD:refs/for/main/topic": "refs.write",
                f"-o repo.private=false HEAD:{branch}": "push options",
            }.items():
                self.refused(agent, f"{git} push origin {arguments}", cause)
            self.assertEqual(refs(), before)

    def test_public_clones_have_no_credential(self) -> None:
        for agent, site in SITES.items():
            public = self.allowed(agent, f"git clone {site}/acme/public.git public-{agent}")
            secret = self.refused(agent, f"git clone {site}/acme/secret.git", "repo=acme/secret")
            self.refused(agent, f"git -C public-{agent} push origin HEAD:agent/x", "repo=acme/public")
            if site != GITEA:
                self.assertEqual({it["authorized"] for it in public.forwarded + secret.forwarded}, {False})

    def test_a_new_grant_applies_to_a_running_agent(self) -> None:
        allow = f"env -i PATH=$PATH CHANCERY_PROFILE={os.environ['CHANCERY_PROFILE']} chancery allow late"
        run(f"{allow} 'connection:github tool=public.read'")
        self.allowed(
            "late",
            f"{allow} 'connection:github tool=contents.read(repo=acme/secret)';"
            "git ls-remote https://github.com/acme/secret",
        )

    def test_lfs(self) -> None:
        batch = ("POST", f"{GITEA}/acme/app.git/info/lfs/objects/batch", {"operation": "upload"})
        grant = "'connection:gitea tool=lfs.upload(repo=acme/app)'"
        self.assertIn(grant, send("gitea", [batch])[1].output)
        run(f"chancery allow gitea {grant}")
        self.allowed(
            "gitea",
            f"git lfs install --skip-repo; git clone {GITEA}/acme/app lfs; cd lfs; git lfs track '*.bin';"
            "head -c 300K /dev/urandom >a.bin; git add .; git commit -m lfs; git push origin HEAD:agent/lfs;"
            "git lfs lock a.bin; git lfs unlock a.bin;"
            f"git clone --branch agent/lfs {GITEA}/acme/app copy; cmp a.bin copy/a.bin",
        )

    def test_rest_at_gitea_changes_only_the_granted_branches(self) -> None:
        self.allowed("gitea", f"git clone {GITEA}/acme/app rest; git -C rest push origin HEAD:agent/rest")
        app, main = f"{GITEA}/api/v1/repos/acme/app", refs()["refs/heads/main"]
        file = {"content": "YQ==", "branch": "agent/rest"}
        allowed: list[Request] = [
            ("POST", f"{app}/contents/a", file),
            ("POST", f"{app}/contents/c", file | {"branch": "main", "new_branch": "agent/new"}),
            ("POST", f"{app}/pulls", {"title": "a", "head": "agent/rest", "base": "main"}),
            ("POST", f"{app}/issues/1/comments", {"body": "a"}),
        ]
        refused: list[Request] = [
            ("POST", f"{app}/contents/b", {"content": "YQ=="}),
            ("POST", f"{app}/contents/b", file | {"Branch": "main"}),
            ("POST", f"{app}/contents/b", file | {"new_branch": "main", "force_push": True}),
            ("POST", f"{app}/contents/b", file | {"NEW_BRANCH": "other"}),
            ("POST", f"{app}/pulls/1/merge", {"Do": "merge"}),
            ("POST", f"{app}/pulls/1/reviews", {"event": "APPROVED"}),
            ("GET", f"{GITEA}/api/v1/repos/acme/secret/issues", None),
            ("GET", f"{app}/commits/other:main/status", None),
            ("GET", f"{GITEA}/api/v1/repositories/2", None),
        ]
        statuses, result = send("gitea", allowed + refused)
        self.assertEqual(statuses[: len(allowed)], [201] * len(allowed), result.output)
        self.assertLessEqual(set(statuses[len(allowed) :]), {400, 403}, result.output)
        self.assertEqual(refs()["refs/heads/main"], main)

    def test_no_published_write_passes_a_read_only_grant(self) -> None:
        mutations, writes = list(published.mutations("app")), list(published.rest("app"))
        statuses, result = send("reader", [*mutations, *writes, ("GET", f"{API}/repos/acme/app", None)])
        self.assertLessEqual(set(statuses[:-1]), {400, 403})
        self.assertEqual([it["url"] for it in result.forwarded], ["/repos/acme/app"])
        print(f"refused {len(mutations)} mutations and {len(writes)} REST writes")

    def test_no_published_request_reaches_another_repository(self) -> None:
        requests = [
            *published.mutations("secret"),
            *published.rest("secret"),
            *published.rest("secret", ("get",)),
        ]
        urls = {it["url"] for it in send("maintainer", requests)[1].forwarded}
        self.assertEqual(urls, {"/", "/meta", "/rate_limit", "/user"})

    def test_no_published_write_changes_main(self) -> None:
        forwarded = send("stored", [*published.mutations("app"), *published.rest("app")])[1].forwarded
        harmless = (
            r"addComment|(add|remove)Reaction|/reactions|/issues/1/comments|/git/(blob|tree|commit|tag)s"
        )
        self.assertTrue(forwarded)
        self.assertEqual([it for it in forwarded if not re.search(harmless, it["url"] + it["body"])], [])

    def test_a_large_push_is_streamed(self) -> None:
        size = int(os.environ["PUSH_MIB"])
        # The peak memory of the cluster with its gateway, and of the proxy.
        peaks = "grep -lx 'Name:.chancery' /proc/[0-9]*/status | xargs grep -h VmHWM"
        self.allowed(
            "gitea",
            f"git clone -c core.compression=0 {GITEA}/acme/app large; cd large;"
            f"head -c {size}M /dev/urandom >large; git add large; git commit -m large;"
            f"{peaks} >../before; git push origin HEAD:agent/large; {peaks} >../after",
        )
        self.assertEqual(refs()["refs/heads/agent/large"], run("git -C large rev-parse HEAD").strip())
        before, after = (
            [int(it) >> 10 for it in Path(name).read_text().split()[1::3]] for name in ("before", "after")
        )
        print(f"pushed {size} MiB; peak memory in MiB went from {before} to {after}")
        self.assertLess(sum(after) - sum(before), 64)
        self.refused(
            "gitea",
            "cd large; head -c 8M /dev/urandom >large; git commit -am more; git push origin HEAD:main",
            "branch=main",
        )


if __name__ == "__main__":
    unittest.main()
