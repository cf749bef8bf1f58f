"""Registers and starts the programs that the conformance suite tests, called targets.

A target is a service, a client or both. Its transport is how it reaches the cluster, such as with a profile
or through a workload agent's socket.
"""

import json
import shlex
import shutil
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path

import cluster
from harness.cluster import chancery
from harness.processes import serve, servers

HERE = Path(__file__).parent
# The URL of the echo service, which the clients under test call. Each directory in its URL paths is a
# separate token audience.
ECHO = "http://127.0.0.1:9000"
_ports = count(9100, 2)
_with_fixed_roots: dict[str, tuple[str, int]] = {}


@dataclass
class Target:
    name: str
    program: Path
    transport: str
    # The optional features that the target's service and client support, such as `dpop`. `None` means that
    # the target has no service, or no client.
    service: list[str] | None = None
    client: list[str] | None = None
    # Whether the runtime reads root certificates only at startup, and so needs a restart when they change.
    has_fixed_roots: bool = False
    # The audience, scope and path that the service expects. Example services override these defaults.
    audience: str = ""
    scope: str = "read"
    path: str = "/v1/accounts"
    # Only for JSON-RPC services. `rpc` is a method without side effects, which the suite calls instead of
    # GET. `tool_rpc` is a method that runs the service's tool.
    rpc: str = ""
    tool_rpc: str = ""
    # Whether the service only relays the verdict of one of Chancery's own endpoints.
    is_entrance: bool = False
    # Further environment variables of the target's programs.
    environment: dict[str, str] = field(default_factory=dict)
    # The service's port. The client has the next one.
    port: int = field(default_factory=lambda: next(_ports))

    def __post_init__(self) -> None:
        self.audience = self.audience.format(port=self.port) or f"https://ledger.example.{self.name}.test/v1"

    def has(self, capability: str) -> bool:
        """Whether the target's service has the capability."""
        return capability in (self.service or [])

    def start(self) -> None:
        if self.service is not None:
            name = f"{self.name}-service"
            self._start(name, f"service {self.audience} {self.port}", self.port, is_service=True)
        if self.client is not None:
            name = f"{self.name}-client"
            self._start(name, f"client {self.port + 1}", self.port + 1, is_service=False)

    def _start(self, name: str, arguments: str, port: int, *, is_service: bool) -> None:
        profile = Path("profiles", name).resolve()
        key = "" if self.transport == "platform" else f"--public-key {profile}/identity.pub"
        if is_service and self.transport in ("profile", "socket"):
            chancery(f"service key {profile}")
            chancery(f"service add {name} --audience {self.audience} {key}")
        else:
            grant = "" if is_service else f"--grant '{ECHO}/* read bearer'"
            chancery(f"agent key {profile}")
            chancery(f"agent register {name} --owner programs {key} {grant}")
            if is_service:
                chancery(f"audience put {self.audience} --agent {name}")
        variables = self.variables(name, profile)
        if self.transport == "key":
            chancery(f"agent public-key {profile}/identity.pub")
        if self.transport == "platform":
            token = cluster.provider_token(cluster.PLATFORM, name)
            if not is_service:
                variables["PLATFORM_TOKEN"], token = token, "The function overrides this file."
            (profile / "platform.jwt").write_text(token)
            chancery(f"platform put ci --add --issuer {cluster.PLATFORM} --rule '{name} sub={name}'")
            chancery(f"platform access --token-file {profile}/platform.jwt >{profile}/cluster.toml")
        command = self.command(profile, variables, arguments)
        serve(name, command, port)
        if self.has_fixed_roots:
            _with_fixed_roots[name] = (command, port)

    def variables(self, name: str, profile: Path) -> dict[str, str]:
        """The environment variables that give a program its credentials.

        With the transport `key`, the program reaches the cluster through the load balancer.
        """
        root = {"CHANCERY_ROOT": f"{profile}/root.pem"}
        key = {"CHANCERY_CLIENT_ID": name, "CHANCERY_KEY": f"{profile}/identity.key"}
        return {
            "socket": {},
            "profile": {"CHANCERY_PROFILE": str(profile)},
            "key": root | key | {"CHANCERY_URL": cluster.ISSUER},
            "platform": root | {"CHANCERY_PLATFORM": f"{profile}/cluster.toml"},
        }[self.transport]

    def command(self, profile: Path, variables: dict[str, str], arguments: str) -> str:
        assignments = shlex.join(f"{name}={value}" for name, value in (variables | self.environment).items())
        workload_agent = f"chancery workload {profile} --" if self.transport == "socket" else ""
        return f"env -u CHANCERY_PROFILE {assignments} {workload_agent} {self.program} {arguments}"

    def declare_checks(self, checks: str) -> None:
        """Declares, as an operator, what the service's own code checks."""
        has_key = self.transport in ("profile", "socket")
        name = f"{self.name}-service"
        change = f"service update {name}" if has_key else f"audience put {self.audience} --agent {name}"
        chancery(f"{change} --checks {checks} --until verifiers --at-most 30 --timeout 40s")


def load(languages: list[str], programs: Path) -> list[Target]:
    listed = [it for name in languages for it in json.loads((HERE / name / "targets.json").read_text())]
    return [Target(**it | {"program": programs / it["program"]}) for it in listed]


def grants(targets: list[Target]) -> str:
    """Returns `--grant` options for every target's audience, and for one audience that no target serves."""
    served = {f"{it.audience} {it.scope} other" for it in targets}
    served.add(" ".join(["https://other.test", *sorted({it.scope for it in targets})]))
    return " ".join(f"--grant '{grant} bearer ttl=15m'" for grant in sorted(served))


def register(targets: list[Target]) -> None:
    """Registers the identities and configuration that all scenarios share."""
    Path("profiles").mkdir()
    chancery("owner add programs")
    chancery("agent key profiles/echo")
    chancery("agent register echo --owner programs --public-key profiles/echo/identity.pub")
    chancery(f"grant-set put all {grants(targets)}")
    chancery("agent register pod --owner programs --grant-set all")
    trust = "--key-set jwks.json --issuer"
    chancery(f"platform put ci {trust} {cluster.PLATFORM} --rule 'pods/{{sub}} kind=pod like=pod'")
    chancery(f"platform people staff {trust} {cluster.PEOPLE} --people 'people/{{sub}} grant-set=all'")


def distribute_root() -> None:
    for profile in Path("profiles").iterdir():
        shutil.copy(cluster.ROOT, profile / "root.new")
        (profile / "root.new").replace(profile / "root.pem")
        if (profile / "cluster.toml").exists():
            access = chancery(f"platform access --token-file {profile.resolve()}/platform.jwt")
            (profile / "cluster.toml").write_text(access)
    for name, (command, port) in _with_fixed_roots.items():
        servers[name].kill()
        servers[name].wait()
        serve(name, command, port)
