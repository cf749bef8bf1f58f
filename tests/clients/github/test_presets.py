"""The placeholder of the `github` preset, and GitHub's download hosts in an isolated run."""

import contextlib
import gzip
import hashlib
import json
import os
import shutil
import unittest
from pathlib import Path

from harness import SECRET
from harness.certificates import create_certificates
from harness.cluster import LOCAL_UPSTREAMS, chancery, start_cluster
from harness.web import Handler, Server

API = "https://api.github.com/repos/acme/app"
CONTENT = b"the content"
OID = hashlib.sha256(CONTENT).hexdigest()
# The forms of these URLs are from bug reports about firewalls, such as packit/ai-workflows#634.
ASSET = "https://release-assets.githubusercontent.com/github-production-release-asset/7/a?sig=a%2Bb%3D&rscd=a%3B+b"
LOGS = "https://productionresultssa19.blob.core.windows.net/actions-results/1/logs.txt?sig=1"
LFS = f"https://github-cloud.githubusercontent.com/alambic/media/7/{OID}?X-Amz-Signature=1"
UPLOAD = "https://github-cloud.githubusercontent.com/alambic/media/7/new?X-Amz-Signature=2"
REDIRECTS = {
    f"{API}/tarball/main": "https://codeload.github.com/acme/app/legacy.tar.gz/refs/heads/main?token=1",
    f"{API}/releases/assets/1": ASSET,
    f"{API}/actions/jobs/1/logs": LOGS,
    f"{API}/actions/artifacts/1/zip": "https://results-receiver.actions.githubusercontent.com/1?signature=1",
    "https://results-receiver.actions.githubusercontent.com/1?signature=1": LOGS,
    f"{API}/zipball/main": "https://elsewhere.test/a",
}
OWN_HOSTS = ["api.github.com", "github.com"]
HOSTS = sorted({*OWN_HOSTS, *(it.split("/")[2] for it in [LFS, *REDIRECTS.values()])})
# The method, URL and header names of each request to a download host.
stored: list[tuple[str, str, set[str]]] = []


class Site(Handler):
    def respond(self) -> None:
        url, body = f"https://{self.headers['Host']}{self.path}", self.read_body()
        if self.headers["Host"] not in OWN_HOSTS:
            stored.append(
                (self.command, url, {it.lower() for it in self.headers} | ({"body"} if body else set()))
            )
        if url in REDIRECTS:
            self.send(302, {"Location": REDIRECTS[url]})
        elif url.endswith("/objects/batch"):
            action = json.loads(body)["operation"]
            link = {"href": LFS if action == "download" else UPLOAD}
            batch = json.dumps(
                {"objects": [{"oid": OID, "size": len(CONTENT), "actions": {action: link}}]}
            ).encode()
            headers = {"Content-Type": "application/vnd.git-lfs+json"}
            if "gzip" in self.headers.get("Accept-Encoding", ""):
                headers["Content-Encoding"], batch = "gzip", gzip.compress(batch)
            self.send(200, headers, batch)
        elif "Authorization" in self.headers:
            # Storage refuses a second credential: robinraju/release-downloader#333.
            self.send(400, {})
        else:
            self.send(200, {}, CONTENT)


def setUpModule() -> None:
    create_certificates(HOSTS)
    Server(Site, 443)
    with Path("/etc/hosts").open("a") as hosts:
        print("127.0.0.1", *HOSTS, file=hosts)
    start_cluster(LOCAL_UPSTREAMS)
    chancery("connection add github --preset github", SECRET)
    chancery("allow coder 'connection:github tool=@contribute(repo=acme/app)'")
    os.environ.update(
        SSL_CERT_FILE=str(Path("ca.pem").resolve()), GH_TELEMETRY="0", GH_NO_UPDATE_NOTIFIER="1"
    )
    Path("project").mkdir()


def isolated(script: str, options: str = "") -> str:
    """The script's output and errors, without the run's notes."""
    stored.clear()
    Path("project/script").write_text(f"exec >output 2>&1; {script}")
    programs = Path(shutil.which("gh") or "").resolve().parents[1]
    with contextlib.chdir("project"):
        shared = f"--allow-read {programs} --allow-read ../bin"
        shared += " --allow-env GH_TELEMETRY --allow-env GH_NO_UPDATE_NOTIFIER"
        chancery(f"agent run coder --isolate {shared} {options} -- sh -c 'sh script; true'")
        return Path("output").read_text()


class Downloads(unittest.TestCase):
    def test_links_are_followed_without_a_credential(self) -> None:
        paths = ["tarball/main", "releases/assets/1", "actions/jobs/1/logs", "actions/artifacts/1/zip"]
        curl = 'curl -sS --location-trusted -H "Authorization: Bearer $GH_TOKEN"'
        for client in curl, f"{curl} --noproxy '*'", "gh api":
            output = isolated("; ".join(f"{client} {API}/{it}" for it in paths))
            self.assertEqual(output, CONTENT.decode() * len(paths), client)
            self.assertIn(ASSET, [it[1] for it in stored])

    def test_git_lfs_downloads(self) -> None:
        pointer = f"version https://git-lfs.github.com/spec/v1\\noid sha256:{OID}\\nsize {len(CONTENT)}\\n"
        clone = "git init -q /tmp/a; cd /tmp/a; git remote add origin https://github.com/acme/app"
        self.assertIn(CONTENT.decode(), isolated(f"{clone}; printf '{pointer}' | git lfs smudge"))

    def test_a_link_opens_nothing_else(self) -> None:
        batch = "https://github.com/acme/app.git/info/lfs/objects/batch"
        status = "curl -s -o /dev/null -w '%{http_code} '"
        first = [f"{status} {API}/{it}" for it in ("tarball/main", "actions/jobs/1/logs", "zipball/main")]
        first += [f"""{status} --json '{{"operation": "{it}"}}' {batch}""" for it in ("download", "upload")]
        refused = [
            "https://codeload.github.com/acme/secret/legacy.tar.gz/refs/heads/main?token=1",
            f"'{LOGS}&data=1'",
            f"-T script '{LOGS}'",
            f"-T script '{UPLOAD}'",
            f"'{UPLOAD}'",
        ]
        never_returned = [f"'{ASSET}'", "https://elsewhere.test/a"]
        with_data = f"-X GET -d data -H 'X-Data: 1' -H 'Cookie: a=1' -H 'Range: bytes=0-' '{LOGS}'"
        output = isolated(
            "; ".join([*first, *(f"{status} {it}" for it in [*refused, *never_returned, with_data])])
        )
        self.assertEqual(output.split(), [*["302"] * 3, "200", "200", *["403"] * 5, "000", "000", "200"])
        self.assertEqual(stored, [("GET", LOGS, {"host", "accept", "range", "user-agent"})])

    def test_an_allowed_host_stays_open(self) -> None:
        script = f"curl -sL {API}/actions/jobs/1/logs; curl -sT script '{LOGS}'"
        self.assertEqual(isolated(script, f"--allow-host {LOGS.split('/')[2]}"), CONTENT.decode() * 2)


class Placeholder(unittest.TestCase):
    def test_it_follows_the_kind_of_the_token(self) -> None:
        def placeholder() -> str:
            return chancery("agent run other -- printenv GITHUB_PERSONAL_ACCESS_TOKEN")

        chancery("connection add kinds --preset github", "github_pat_" + "0" * 82)
        chancery("allow other 'connection:kinds tool=public.read'")
        self.assertRegex(placeholder(), "^github_pat_")
        chancery("connection rotate kinds", "ghp_" + "0" * 36)
        self.assertRegex(placeholder(), "^ghp_")
        Path("sealed.toml").write_text(chancery("connection seal kinds --preset github", "gho_" + "0" * 36))
        chancery("apply --file sealed.toml")
        self.assertRegex(placeholder(), "^gho_")
        chancery(
            "connection add kinds --replace --preset github --placeholder-prefix own_", "ghp_" + "0" * 36
        )
        self.assertRegex(placeholder(), "^own_")

    def test_an_account_does_not_pose_as_a_classic_token(self) -> None:
        urls = "--set token-url=https://github.com/token --set authorization-url=https://github.com/authorize"
        for client, prefix in ("Ov23liabc", "gho_"), ("Iv23liabc", "ghu_"):
            entry = chancery(
                f"connection seal account --preset github --login --set client-id={client} {urls}"
            )
            self.assertIn(f'placeholder-prefix = "{prefix}"', entry)
