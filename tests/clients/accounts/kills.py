"""Kills the only gateway at each step of a refresh."""

import signal
import time
import unittest

from deployment import (
    account,
    add,
    await_generation,
    await_ready,
    call,
    control,
    reset,
    sign_in,
    start,
    start_gateway,
)
from harness.cluster import chancery
from harness.processes import run, servers, until

# The states in which the account may end up.
STEPS = {
    "connecting": ["signed in"],
    "claiming": ["signed in", "sign-in needed"],
    "received": ["sign-in needed"],
    "spent": ["sign-in needed"],
    "committing": ["signed in", "sign-in needed"],
    "committed": ["signed in"],
}


def advance_to(step: str) -> None:
    server, cluster = servers["server"], servers["cluster"]
    if step in ("connecting", "claiming"):
        server.send_signal(signal.SIGSTOP)
        until("the gateway connected", lambda: run("ss -Hltn sport = :443").split()[1] != "0")
        if step == "claiming":
            cluster.send_signal(signal.SIGSTOP)
            server.send_signal(signal.SIGCONT)
    elif step == "committed":
        await_generation(step, 1)
    else:
        control(hold="received" if step == "received" else "spent")
        until("the refresh arrived", lambda: control()["held"])
        if step == "committing":
            cluster.send_signal(signal.SIGSTOP)
            control(hold="")
    # A request to the paused node cannot be observed. Any moment of the kill must be safe.
    time.sleep(0.5)


def kill_at(step: str) -> str:
    reset()
    control(lifetime=15)
    add(step)
    control(lifetime=3600)
    advance_to(step)
    servers["g0"].kill()
    servers["g0"].wait()
    for name in "server", "cluster":
        servers[name].send_signal(signal.SIGCONT)
    control(hold="")
    await_ready(7413)
    start_gateway(0)
    until(
        "the outcome was known",
        lambda: account(step)["generation"] or account(step)["state"] == "sign-in needed",
    )
    state = str(account(step)["state"])
    if state == "sign-in needed":
        assert f"connection login {step}" in call(step)
        sign_in(f"login {step}")
    assert call(step) == "ok"
    assert len(control()["presented"]) <= 1
    chancery(f"connection remove {step} --reason done")
    return state


class Kills(unittest.TestCase):
    def test_the_account_continues_or_asks_for_a_sign_in(self) -> None:
        start(nodes=1, gateways=1)
        for step, allowed in STEPS.items():
            state = kill_at(step)
            print(f"{step}: {state}")
            assert state in allowed
