"""Runs seeded requests directly and through `chancery agent run`, and compares the results."""

import argparse
import json
import os
import random
import subprocess
import sys
from pathlib import Path
from typing import Any

import servers
from scenarios import SCENARIOS


def results(command: list[str], environment: dict[str, str]) -> list[Any]:
    output = subprocess.check_output(command, env=os.environ | environment, stdin=subprocess.DEVNULL)
    return [json.loads(line) for line in output.splitlines()]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--silence", type=float, default=0.2, help="the longest silence, in seconds")
    parser.add_argument("--only", action="append", choices=SCENARIOS, help="run only this scenario")
    options = parser.parse_args()
    names = options.only or list(SCENARIOS)
    print(f"seed {options.seed}")
    credentials = servers.start(names)
    # With the system's roots in its bundle, curl spends most of its time parsing them. This root signed no
    # server's certificate, so a client that bypasses the proxy still fails.
    side_b = {"SIDE": "b", "SSL_CERT_FILE": f"{os.environ['CHANCERY_PROFILE']}/root.pem"}
    differences = 0
    for name in names:
        program = [sys.executable, str(Path(__file__).with_name("scenarios.py")), name]
        program += [str(options.seed), str(options.rounds), str(options.silence)]
        direct = results(program, credentials | {"SIDE": "a"})
        proxied = results(["chancery", "agent", "run", "tester", "--", *program], side_b)
        differing = [(a, b) for a, b in zip(direct, proxied, strict=True) if a != b]
        print(f"{name}: {len(direct)} cases, {len(differing)} differ")
        for (case, a), (_, b) in differing:
            print(f"  {case}")
            for side, own, other in ("direct ", a, b), ("gateway", b, a):
                print(f"    {side}", {key: value for key, value in own.items() if other.get(key) != value})
        differences += len(differing)
    return 1 if differences else 0


if __name__ == "__main__":
    sys.exit(main())
