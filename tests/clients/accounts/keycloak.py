"""100 callers share an account at Keycloak, while leaders are killed and gateways restart."""

import json
import os
import re
import shutil
import signal
import time
import unittest
from collections import Counter
from collections.abc import Iterable
from datetime import datetime
from pathlib import Path

from deployment import HERE, TOOLS, account, add, await_ready, callers, outcomes, start, start_gateway
from harness.certificates import CERTIFICATE, KEY
from harness.cluster import chancery
from harness.processes import run, serve, servers, until


def start_keycloak(lifetime: int = 60, users: Iterable[str] = ()) -> None:
    shutil.copytree(TOOLS / "keycloak", "kc")
    realm = json.loads((HERE.parent / "interop/keycloak-realm.json").read_text())
    realm |= {"revokeRefreshToken": True, "refreshTokenMaxReuse": 0, "accessTokenLifespan": lifetime}
    realm["users"] += [realm["users"][0] | {"username": it, "email": f"{it}@acme.example"} for it in users]
    Path("kc/data/import/acme-realm.json").write_text(json.dumps(realm))
    Path("client.secret").write_text(realm["clients"][0]["secret"])
    run_keycloak()


def run_keycloak() -> None:
    Path("keycloak.log").unlink(missing_ok=True)
    command = (
        "env KC_BOOTSTRAP_ADMIN_USERNAME=admin KC_BOOTSTRAP_ADMIN_PASSWORD=x "
        "JAVA_OPTS_APPEND=-XX:TieredStopAtLevel=1 kc/bin/kc.sh start --optimized --import-realm "
        f"--db-url='jdbc:h2:file:{Path.cwd()}/kc/data/db;NON_KEYWORDS=VALUE' "
        "--cache=local --http-host=127.0.0.1 --hostname-strict=false "
        f"--https-certificate-file={Path.cwd()}/{CERTIFICATE} "
        f"--https-certificate-key-file={Path.cwd()}/{KEY} --log-level=info,org.keycloak.events:debug"
    )
    serve("keycloak", command, 8443)
    until("Keycloak had started", lambda: "Listening on" in Path("keycloak.log").read_text())
    # Warm Keycloak up. On a busy machine, its first response takes longer than Chancery's timeout for a
    # provider.
    run("curl -fsS https://sso.test:8443/realms/acme/.well-known/openid-configuration")


def kill_leader() -> None:
    nodes = json.loads(chancery("status --output json"))
    port = 7411 + 10 * (next(node["leader"] for node in nodes if node["leader"]) - 1)
    pid = int(re.findall(r"pid=(\d+)", run(f"ss -Hltnp sport = :{port}"))[0])
    os.kill(pid, signal.SIGKILL)
    until("the leader had exited", lambda: not Path(f"/proc/{pid}").exists())
    servers["cluster"].send_signal(signal.SIGUSR1)
    await_ready(port + 2)


def pause(seconds: float) -> None:
    """Ends early when a refresh is due, so that the next fault coincides with it."""
    left = datetime.fromisoformat(account("sso")["changed_at"]).timestamp() + 40.3 - time.time()
    time.sleep(left if 0 < left < seconds else seconds)


class Keycloak(unittest.TestCase):
    def test_no_call_fails_and_no_refresh_token_is_used_twice(self) -> None:
        start(nodes=3, gateways=3)
        start_keycloak()
        client = "--set client-id=chancery --secret-file client.secret"
        add("sso", f"--host mcp.test --login --set issuer-url=https://sso.test:8443/realms/acme {client}")
        running = [callers("sso", 10, 1, "keycloak") for _ in range(10)]
        seconds, began, rounds = int(os.environ["DRILL_SECONDS"]), time.monotonic(), 0
        while time.monotonic() - began < seconds:
            pause(11)
            kill_leader()
            pause(6)
            gateway = servers[f"g{rounds % 3}"]
            gateway.terminate()
            assert gateway.wait() == 0
            start_gateway(rounds % 3)
            rounds += 1
        seen = sum((Counter(outcomes(each)) for each in running), Counter[str]())
        generation, log = account("sso")["generation"], Path("keycloak.log").read_text()
        spent = re.findall(r'type="REFRESH_TOKEN".* refresh_token_id="([^"]+)"', log)
        print(f"{dict(seen)}, {len(spent)} refreshes, {rounds} leader kills and gateway restarts")
        assert list(seen) == ["ok"]
        assert "REFRESH_TOKEN_ERROR" not in log
        assert len(set(spent)) == len(spent) >= generation >= seconds // 60
        removed = json.loads(chancery("connection remove sso --reason done --output json"))
        assert removed["revocation"]["result"] == "revoked"
