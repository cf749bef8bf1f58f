"""An account at a real Keycloak, through refreshes, a shutdown, a revocation and a new sign-in."""

import json
import unittest

from deployment import account, add, await_generation, call, sign_in, start
from harness.processes import run, servers, until
from keycloak import run_keycloak, start_keycloak

URL = "https://sso.test:8443"


def revoke_access() -> None:
    form = "grant_type=password&client_id=admin-cli&username=admin&password=x"
    tokens = json.loads(run(f"curl -fsS -d '{form}' {URL}/realms/master/protocol/openid-connect/token"))
    admin = f"curl -fsS -H 'Authorization: Bearer {tokens['access_token']}' {URL}/admin/realms/acme/users"
    [user] = json.loads(run(admin))
    run(f"{admin}/{user['id']}/consents/chancery -X DELETE")


class Keycloak(unittest.TestCase):
    def test_sign_in_outlive_three_tokens_survive_an_outage_and_sign_in_again(self) -> None:
        start(nodes=1, gateways=2)
        start_keycloak(lifetime=9)
        client = "--set client-id=chancery --secret-file client.secret"
        add("sso", f"--host mcp.test --login --set issuer-url={URL}/realms/acme {client}")
        await_generation("sso", 4)
        assert call("sso", "keycloak") == "ok"

        servers["keycloak"].terminate()
        servers["keycloak"].wait()
        until("the access token had expired", lambda: "provider_unavailable" in call("sso", "keycloak"))
        run_keycloak()
        until("the account had recovered", lambda: call("sso", "keycloak") == "ok")

        revoke_access()
        until("a sign-in was needed", lambda: account("sso")["state"] == "sign-in needed")
        sign_in("login sso --secret-file client.secret")
        await_generation("sso", 1)
        assert call("sso", "keycloak") == "ok"
