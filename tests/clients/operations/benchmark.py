"""Compares the gateway's CPU time for the same requests under `ANY /` and under operation rules."""

import json
import shutil
import statistics
import subprocess
from contextlib import suppress
from pathlib import Path

from harness import SECRET
from harness.cluster import BEARER, chancery
from harness.processes import serve

MODELS, GITHUB = "https://web.test:8441", "https://web.test:8442"
ROUNDS = 7
QUERY = """query($owner: String!, $repo: String!) { repository(owner: $owner, name: $repo) {
    hasIssuesEnabled issues(first: 30, states: OPEN) { totalCount pageInfo { hasNextPage endCursor }
    nodes { number title url state updatedAt labels(first: 100) { nodes { id name color } } } } } }"""


def prompt(kilobytes: int) -> object:
    text = (
        'The build fails because the settings are read too early:\n    let text = read("settings.toml")?;\n'
    )
    return {"model": "small", "messages": [{"role": "user", "content": text * 10}] * kilobytes}


# The URL, the body and the number of requests in a round.
CASES = {
    "GitHub REST": (f"{GITHUB}/api/v3/repos/acme/app/issues", None, 2000),
    "GitHub GraphQL": (
        f"{GITHUB}/api/graphql",
        {"query": QUERY, "variables": {"owner": "acme", "repo": "app"}},
        2000,
    ),
    "1 KB prompt": (f"{MODELS}/v1/chat/completions", prompt(1), 2000),
    "400 KB prompt": (f"{MODELS}/v1/chat/completions", prompt(400), 200),
}


def gateway_nanoseconds() -> int:
    """The CPU time of the gateway's worker threads."""
    total = 0
    for thread in Path("/proc").glob("[0-9]*/task/*"):
        with suppress(OSError):
            if (thread / "comm").read_text().startswith("gateway"):
                total += int((thread / "schedstat").read_text().split()[0])
    return total


def measure(agent: str, url: str, body: object, count: int) -> float:
    """Microseconds for one request."""
    Path("body.json").write_text(json.dumps(body))
    curl = ["curl", "--fail", "--fail-early", "--no-progress-meter", "--parallel", "--parallel-max", "8"]
    curl += [f"{url}#[1-{count}]", *(["--json", "@body.json"] if body else [])]
    before = gateway_nanoseconds()
    answers = subprocess.check_output(["chancery", "agent", "run", agent, "--", *curl])
    assert answers == b"{}" * count
    return (gateway_nanoseconds() - before) / count / 1000


def compare() -> int:
    shutil.copy(Path(__file__).with_name("nginx.conf"), ".")
    serve("nginx", "nginx -e stderr -p . -c nginx.conf", 8441)
    for name, options, rule in [
        ("models", f"--preset openai-compatible --url {MODELS}/v1", "@models(model=small|tiny)"),
        ("github", f"--url {GITHUB} {BEARER} --error-format github", "@contribute(repo=acme/app)"),
    ]:
        chancery(f"connection add {name} {options}", SECRET)
        chancery(f"allow paths 'connection:{name} ANY /'")
        chancery(f"allow operations 'connection:{name} tool={rule}'")
    for name, case in CASES.items():
        rounds = [(measure("paths", *case), measure("operations", *case)) for _ in range(ROUNDS)]
        paths, operations = map(statistics.median, zip(*rounds, strict=True))
        added = [after / before - 1 for before, after in rounds]
        spread = f"{statistics.median(added):+.0%} ({min(added):+.0%} to {max(added):+.0%})"
        print(f"{name}: {paths:.0f} µs under ANY /, {operations:.0f} µs under operation rules, {spread}")
    return 0
