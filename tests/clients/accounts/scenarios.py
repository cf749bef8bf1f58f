"""Sign-ins, refreshes and removals, against the official MCP SDK's authorization server."""

import json
import re
import shutil
import subprocess
import sys
import unittest
from pathlib import Path

from deployment import (
    API,
    HERE,
    MCP,
    TOOLS,
    account,
    add,
    await_generation,
    call,
    callers,
    console,
    control,
    outcomes,
    reset,
    sign_in,
    spawn,
    start,
    start_gateway,
)
from harness.cluster import chancery
from harness.processes import run, servers, until


class Accounts(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        start(nodes=1, gateways=2)

    def tearDown(self) -> None:
        for connection in json.loads(chancery("connection list --output json")):
            chancery(f"connection remove {connection['name']} --reason done")
        patterns = " ".join(f"-e {token}" for token in [*control()["issued"], "no-such-token"])
        reset()
        assert run(f"grep -rlsF -D skip {patterns} .", check=False) == ""

    def test_mcp_clients(self) -> None:
        said = add("notes", MCP, "tool=search(limit<=10)")
        assert re.search(r"scope +notes\s+token-url +https://mcp.test/token", said), said
        assert control()["resource"] == "https://mcp.test/mcp"
        clients = HERE.parent / "gateway"
        shutil.copy(clients / "mcp.mjs", ".")
        Path("node_modules").symlink_to(TOOLS / "gateway/javascript/node_modules")
        for program in f"{sys.executable} {clients}/mcp_client.py", f"{TOOLS}/gateway/conda/bin/node mcp.mjs":
            said += chancery(f"agent run notes -- {program}")
            control(forget=["access"])
        await_generation("notes", 1)
        Path("agent.txt").write_text(said + chancery("agent run notes -- env"))

    def test_nothing_arrives_after_a_stop(self) -> None:
        add("stopped", MCP, "tool=search")
        assert re.search(r"key +ok +POST /mcp answered 200", chancery("connection test stopped"))
        ping = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "ping"})
        curl = f"curl -so /dev/null --json '{ping}' https://mcp.test/mcp"
        Path("loop.sh").write_text(f"until [ -e stopped ]; do {curl}; sleep 0.05; done; {curl}; {curl}")
        control(calls=0)
        agent = spawn("agent run stopped -- sh loop.sh", subprocess.DEVNULL)
        until("calls arrived", lambda: control()["calls"] > 5)
        chancery("stop stopped --reason test")
        calls = control()["calls"]
        Path("stopped").touch()
        agent.communicate(timeout=300)
        assert control()["calls"] == calls

    def test_every_kind_of_provider_under_load_and_idle(self) -> None:
        for name in "rotating", "reusing", "ending":
            with self.subTest(name):
                control(lifetime=4, rotates=name != "reusing", ends_access=name == "ending", presented=[])
                add(name, f"{API} --paste")
                await_generation(name, 1)
                running = callers(name, 8)
                await_generation(name, account(name)["generation"] + 3)
                seen = outcomes(running)
                assert list(seen) == ["ok"], seen
                presented = control()["presented"]
                assert len(set(presented)) == (1 if name == "reusing" else len(presented))
                assert "not revoked" in chancery(f"connection remove {name} --reason done --output json")

    def test_an_agent_causes_no_storm(self) -> None:
        add("storm")
        for _ in range(3):
            assert list(outcomes(callers("storm", 30, path="unauthorized"))) == ["401"]
        assert 1 <= len(control()["presented"]) <= 2

    def test_an_open_stream_does_not_reveal_later_tokens(self) -> None:
        add("stream")
        agent = spawn("agent run stream -- curl -sN https://mcp.test/api/tokens")
        assert agent.stdout is not None
        assert agent.stdout.readline().startswith("2 ")
        control(forget=["access"], frozen=True)
        assert call("stream") == "ok"
        chancery("connection test stream --agent stream")
        control(frozen=False)
        line = next(line for line in agent.stdout if line.startswith("4 "))
        agent.terminate()
        agent.communicate()
        assert not any(token in line for token in control()["issued"])

    def test_apply_and_a_new_sign_in(self) -> None:
        Path("files.toml").write_text(chancery(f"connection seal files {API}"))
        assert "connection login files" in chancery("apply -f files.toml", check=False)
        chancery("allow files 'connection:files GET /api/'")
        for _ in range(2):
            assert "connection login files" in call("files")
            assert "connection login files" in chancery("doctor --output json", check=False)
            assert "connection login files" in console("/connections")
            assert "connection needs a new sign-in" in console("/")
            assert "connection login files" in chancery("connection test files --agent files", check=False)
            assert "sign-in needed" in chancery("connection list")
            assert "does not revoke" not in sign_in("login files")
            chancery("apply -f files.toml")
            assert call("files") == "ok"
            control(forget=["access", "refresh"])

    def test_a_given_client_with_its_own_redirect_uri(self) -> None:
        for scheme in "http", "https":
            uri = f"{scheme}://localhost:8400/oauth/callback"
            metadata = {"redirect_uris": [uri], "scope": "notes", "token_endpoint_auth_method": "none"}
            client = json.loads(run(f"curl -s --json '{json.dumps(metadata)}' https://mcp.test/register"))
            add(scheme, f"{API} --set client-id={client['client_id']} --set redirect-uri={uri}")
            assert call(scheme) == "ok"

    def test_doctor_reports_an_unreachable_provider(self) -> None:
        add("outage", API.replace("mcp.test/token", "sso.test/token"))
        hosts = Path("hosts").read_text()
        self.addCleanup(Path("hosts").write_text, hosts)
        Path("hosts").write_text(hosts.replace("sso.test", "") + "127.0.0.2 sso.test\n")
        control(forget=["access"])
        assert "provider_unavailable" in call("outage")
        until("the failure was recorded", lambda: account("outage")["detail"])
        assert "cannot reach the token endpoint" in chancery("doctor --output json", check=False)
        Path("hosts").write_text(hosts)
        await_generation("outage", 1)
        assert (call("outage"), account("outage")["detail"]) == ("ok", None)

    def test_a_sign_in_awaits_approval_while_the_previous_one_is_refreshed(self) -> None:
        def approve() -> None:
            [pending] = json.loads(chancery("approve --profile carol --output json"))
            chancery(f"approve {pending['number']} --profile carol")

        add("approved")
        for admin in "carol", "dave":
            chancery(f"operator key {admin}")
            chancery(f"operator add {admin} --role admin --public-key {admin}/identity.pub")
        chancery("settings set --second-person true")
        assert "chancery approve" in sign_in("login approved", check=False)
        _, previous, _, waiting = control(forget=["access"])["issued"]
        assert call("approved") == "ok"
        approve()
        control(forget=["access"])
        assert call("approved") == "ok"
        assert control()["presented"] == [previous, waiting]
        chancery("settings set --second-person false", check=False)
        approve()

    def test_mistakes_name_their_remedy(self) -> None:
        for options, remedy in [
            ("--url https://mcp.test/ --login --paste", "check the path"),
            ("--url https://mcp.test/mcp --login --paste --set scope=other", "other scopes"),
            ("--url https://mcp.test/mcp", "--login"),
        ]:
            assert remedy in chancery(f"connection add wrong --preset mcp {options}", check=False)

    def test_a_token_is_sent_again_after_a_500(self) -> None:
        add("retried")
        control(rotates=False, fails_once=True, forget=["access"])
        assert call("retried") == "ok"
        assert len(control()["presented"]) == 2

    def test_the_commands_of_the_guide(self) -> None:
        metadata = {
            "redirect_uris": ["http://localhost:8400/callback"],
            "scope": "notes",
            "token_endpoint_auth_method": "client_secret_basic",
        }
        client = json.loads(run(f"curl -s --json '{json.dumps(metadata)}' https://mcp.test/register"))
        Path("client-secret.txt").write_text(client["client_secret"])
        guide = (HERE.parents[2] / "docs/guides/oauth-accounts.md").read_text().replace("\\\n", "")
        for example, actual in {
            r"\w+\.example\.com": "mcp.test",
            "notes": "guide",
            "calendar.read": "notes",
            "=ID": f"={client['client_id']}",
            "python agent.py": "true",
        }.items():
            guide = re.sub(example, actual, guide)
        for command in re.findall(r"^chancery (.*)", guide, re.MULTILINE):
            if "login" in command:
                sign_in(command.removeprefix("connection "))
            else:
                chancery(command)
        assert account("calendar")["state"] == "signed in"

    def test_removal_revokes(self) -> None:
        add("removed", f"{MCP} --set client-auth=basic", "tool=search")
        removed = json.loads(chancery("connection remove removed --reason done --output json"))
        assert removed["revocation"] == {"result": "revoked", "detail": ""}
        assert not set(control()["issued"]) & set(control()["valid"])

    def test_resealing_between_refreshes(self) -> None:
        control(lifetime=4)
        add("resealed")
        [old] = Path("g0/sealing-keys").glob("*.key")
        key = re.findall(r"chancery-sealing-key-[\w-]+", chancery("gateway new-key g0"))[0]
        shutil.copytree("g0/sealing-keys", "g1/sealing-keys", dirs_exist_ok=True)
        chancery(f"gateway reseal g0 --to {key}")
        for number in range(2):
            Path(f"g{number}/sealing-keys/{old.name}").unlink()
            servers[f"g{number}"].terminate()
            servers[f"g{number}"].wait()
            start_gateway(number)
        await_generation("resealed", account("resealed")["generation"] + 1)
        assert call("resealed") == "ok"
