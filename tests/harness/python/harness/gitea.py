"""A real Gitea, with one user. The certificate must name git.test."""

import json
import shutil
from pathlib import Path

from harness.processes import run, serve

HOST, PORT = "git.test", 8444
GITEA = f"https://{HOST}:{PORT}"


def start_gitea(user: str) -> str:
    """Returns the user's token, which has every scope."""
    shutil.copy(Path(__file__).with_name("gitea.ini"), ".")
    # Gitea refuses to run as root.
    gitea = f"unshare --map-user=1000 --map-group=1000 gitea -w {Path.cwd()} -c {Path.cwd()}/gitea.ini"
    serve("gitea", f"{gitea} web", PORT)
    account = f"--username {user} --email {user}@{HOST} --random-password --must-change-password=false"
    run(f"{gitea} admin user create {account}")
    return run(f"{gitea} admin user generate-access-token --username {user} --scopes all --raw").split()[-1]


def create_repository(token: str, name: str, *, is_private: bool) -> None:
    repository = json.dumps({"name": name, "private": is_private, "auto_init": True})
    run(f"curl -fsS --cacert ca.pem --oauth2-bearer {token} --json @- {GITEA}/api/v1/user/repos", repository)


def refs(repository: str = "acme/app") -> dict[str, str]:
    """The refs on Gitea's disk."""
    lines = run(f"git -C data/gitea-repositories/{repository}.git show-ref").splitlines()
    return {name: commit for commit, name in map(str.split, lines)}
