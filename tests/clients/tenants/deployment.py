"""The cluster that all tests share: three nodes behind HAProxy, with the tenants acme and globex."""

import json
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any

import jwt
from harness.certificates import create_certificates
from harness.cluster import chancery, start_cluster
from harness.processes import serve

HERE, TOOLS = Path(__file__).parent, Path(os.environ["TOOLS"])
NODES = [f"127.0.0.1:{port}" for port in (7411, 7421, 7431)]
# The load balancer's URL.
ISSUER = "https://127.0.0.1:7400"
ROOT = Path("cluster/profile/root.pem").resolve()
TENANTS = ["acme", "globex"]
DOMAIN = "spiffe://dev.internal"


@cache
def deploy() -> None:
    create_certificates(["sso.test", "web.test"])
    start_cluster("--nodes 3 --no-gateway")
    start_balancer()
    chancery(f"settings set --issuer-url {ISSUER} --until nodes")
    chancery("owner add platform")
    for tenant in TENANTS:
        chancery(f"owner add {tenant} --tenant")


def start_balancer() -> None:
    """Starts HAProxy with the shipped configuration."""
    text = (HERE.parents[2] / "examples/load-balancer/haproxy.cfg").read_text()
    changes = {f"10.0.1.{number}:7411": node for number, node in enumerate(NODES, 1)}
    changes |= {"bind :7411": "bind 127.0.0.1:7400", "/etc/chancery/root.pem": str(ROOT), " 9000": " 400"}
    for old, new in changes.items():
        text = text.replace(old, new)
    Path("haproxy.cfg").write_text(text)
    libraries = ":".join(map(str, TOOLS.glob("haproxy/usr/lib/*-linux-gnu")))
    program = shutil.which("haproxy") or TOOLS / "haproxy/usr/sbin/haproxy"
    serve("haproxy", f"env LD_LIBRARY_PATH={libraries} {program} -db -f haproxy.cfg", 7400)


def register(agent: str, *grants: str) -> None:
    """Registers an agent with the profile ./agents/AGENT.

    `acme/x` belongs to the tenant acme. An agent without a prefix may act for any tenant.
    """
    tenant, _, name = agent.partition("/")
    Path("agents", agent).parent.mkdir(parents=True, exist_ok=True)
    chancery(f"agent key agents/{agent}")
    options = [f"--owner {tenant}" if name else "--owner platform --any-tenant", "--until nodes"]
    options += [f"--grant '{grant}'" for grant in grants]
    chancery(f"agent register {agent} --public-key agents/{agent}/identity.pub {' '.join(options)}")


def add_service(name: str, audience: str) -> None:
    chancery(f"service key {name}")
    chancery(f"service add {name} --audience {audience} --public-key {name}/identity.pub --until nodes")


def mint(agent: str, audience: str, scope: str, tenant: str = "") -> str:
    options = f"--audience {audience} --scope {scope} --bearer {tenant and f'--tenant {tenant}'}"
    return chancery(f"token mint --profile agents/{agent} {options}").strip()


def claims_of(token: str) -> dict[str, Any]:
    return jwt.decode(token, options={"verify_signature": False})


def read(command: str) -> Any:  # noqa: ANN401
    return json.loads(chancery(f"{command} --output json"))


@contextmanager
def suspended(subject: str, until: str = "gateways") -> Iterator[None]:
    chancery(f"suspend {subject} --reason test --until {until} --at-most 60")
    try:
        yield
    finally:
        chancery(f"resume {subject} --reason test")
