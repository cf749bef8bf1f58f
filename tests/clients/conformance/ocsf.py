"""OCSF: provokes findings with refused token requests, and validates the exported events."""

import atexit
import json
import os
import pathlib
import ssl
import subprocess
import time
from http.client import HTTPSConnection
from typing import Any
from urllib.parse import urlencode

from ocsf_schema import problems

# This many agents with the same anomaly are grouped into one finding.
MANY = 20

binary, issuer = os.environ["CHANCERY_BIN"], os.environ["ISSUER"]
keys = pathlib.Path(os.environ["KEYS"], "probing")


def chancery(*arguments: str) -> None:
    done = subprocess.run([binary, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, (arguments, done.stderr)


def agent(number: int) -> str:
    return f"spiffe://dev.internal/probing/{number}"


def probe(number: int) -> None:
    """Makes an agent request tokens for many services that it has no grant for."""
    trust = ssl.create_default_context(cafile=os.environ["ROOT"])
    trust.load_cert_chain(keys / str(number) / "identity.pem", keys / str(number) / "identity.key")
    connection = HTTPSConnection(issuer.removeprefix("https://"), context=trust)
    for request in range(21):
        form = {"grant_type": "client_credentials", "resource": f"https://{request % 3}.example"}
        kind = {"content-type": "application/x-www-form-urlencoded"}
        connection.request("POST", "/oauth/token", urlencode(form), kind)
        answer = json.load(connection.getresponse())
        assert answer["error"] == "invalid_target", answer
    connection.close()


def told(name: str, about: str | None, **expected: str) -> dict[str, Any]:
    """Waits for an event with the expected fields, about one agent or a group, and validates it."""
    end = time.monotonic() + 60
    while time.monotonic() < end:
        # The last line may not be complete yet.
        for line in events.read_text().split("\n")[:-1]:
            event: dict[str, Any] = json.loads(line)
            agents = [resource["uid"] for resource in event.get("resources", [])]
            if agents == ([about] if about else []) and expected.items() <= event.items():
                assert not problems(event), (problems(event), event)
                print(name)
                return event
        time.sleep(0.1)
    raise AssertionError((name, about, expected, events.read_text()))


keys.mkdir()
for number in range(MANY):
    chancery("agent", "key", str(keys / str(number)))
fleet = keys / "fleet"
fleet.write_text(
    "".join(f"{agent(number)} {keys / str(number) / 'identity.pub'}\n" for number in range(MANY))
)
chancery("agent", "register-fleet", str(fleet), "--owner", "team", "--grant", "https://own.example read")

events = keys / "events"
with events.open("w") as output:
    follow = subprocess.Popen([binary, "findings", "--follow", "--all", "--ocsf"], stdout=output)
atexit.register(follow.terminate)

probe(0)
event = told("an alert", agent(0), activity_name="Create", severity="High", status="New")
chancery("findings", "close", event["finding_info"]["uid"])
told("an alert that was dealt with", agent(0), activity_name="Close", severity="High", status="Resolved")

chancery("slow", agent(1), "--to", "5")
event = told("a notice", agent(1), activity_name="Create", severity="Low", status="New")
assert event["status_detail"].startswith("throttled to 5 tokens"), event
chancery("resume", "agent", agent(1), "--reason", "it is understood")
event = told("a notice that changed", agent(1), activity_name="Update", severity="Low", status="New")
assert "status_detail" not in event, event
chancery("findings", "close", event["finding_info"]["uid"], "--safe")
told("a notice of what was safe", agent(1), activity_name="Close", severity="Low", status="Suppressed")

for number in range(1, MANY):
    probe(number)
told("an alert about many agents", None, activity_name="Create", severity="High", status="New")
