"""A Keycloak whose organizations are the tenants, and a person who signs in with a browser."""

import html
import json
import re
import shutil
import ssl
from pathlib import Path

import httpx
from deployment import TOOLS
from harness.certificates import CERTIFICATE, KEY
from harness.processes import TIMEOUT, serve

REALM = "https://sso.test:8443/realms/customers"
CLIENT = {"client_id": "assistant-app", "redirect_uri": "http://127.0.0.1/"}
SECRET = "known-to-the-test"
# The user `cat` belongs to both organizations, and the user `dan` to neither.
PEOPLE = ["ann", "bob", "cat", "dan"]
MEMBERS = {"acme": ["ann", "cat"], "globex": ["bob", "cat"]}


def start_keycloak() -> None:
    shutil.copytree(TOOLS.parent / "interop/keycloak", "kc", ignore=shutil.ignore_patterns("data"))
    account = {"enabled": True, "lastName": "Doe", "credentials": [{"type": "password", "value": "x"}]}
    realm = {
        "realm": "customers",
        "enabled": True,
        "accessTokenLifespan": 1800,
        "organizationsEnabled": True,
        "organizations": [
            {
                "name": name,
                "domains": [{"name": f"{name}.test"}],
                "members": [{"username": it} for it in people],
            }
            for name, people in MEMBERS.items()
        ],
        "users": [account | {"username": it, "firstName": it, "email": f"{it}@mail.test"} for it in PEOPLE],
        "clients": [
            {"clientId": CLIENT["client_id"], "secret": SECRET, "redirectUris": ["http://127.0.0.1/"]}
        ],
    }
    Path("kc/data/import").mkdir(parents=True)
    Path("kc/data/import/customers-realm.json").write_text(json.dumps(realm))
    command = (
        "env JAVA_OPTS_APPEND=-XX:TieredStopAtLevel=1 kc/bin/kc.sh start --optimized --import-realm "
        "--cache=local --http-host=127.0.0.1 --hostname-strict=false "
        f"--https-certificate-file={Path.cwd()}/{CERTIFICATE} --https-certificate-key-file={Path.cwd()}/{KEY}"
    )
    serve("keycloak", command, "Listening on")


def sign_in(person: str, scope: str = "organization") -> str:
    """Completes the authorization code flow, and returns the ID token."""
    endpoints = f"{REALM}/protocol/openid-connect"
    with httpx.Client(verify=ssl.create_default_context(cafile="ca.pem"), timeout=TIMEOUT) as browser:
        query = CLIENT | {"response_type": "code", "scope": f"openid {scope}"}
        page = browser.get(f"{endpoints}/auth", params=query)
        # With organizations, Keycloak asks for the name and the password on separate pages.
        for field in {"username": person}, {"password": "x"}:
            page = browser.post(html.unescape(re.findall(r'action="([^"]+)"', page.text)[0]), data=field)
        code = httpx.URL(page.headers["Location"]).params["code"]
        form = CLIENT | {"grant_type": "authorization_code", "code": code, "client_secret": SECRET}
        return str(browser.post(f"{endpoints}/token", data=form).json()["id_token"])
