"""Measures what isolation adds to the start of a run and to a request, and `chancery run` to a start."""

import os
import time
from pathlib import Path
from statistics import median

from harness.web import Handler, Server
from machine import MachineTest
from test_run import User, UserTest

CLIENT = """
import http.client, os, statistics, time, urllib.parse
url = urllib.parse.urlsplit(os.environ["MOCK_URL"])
connection, times = http.client.HTTPConnection(url.netloc), []
for _ in range(500):
    start = time.perf_counter()
    connection.request("GET", url.path + "/a", headers={"Authorization": "Bearer " + os.environ["MOCK_KEY"]})
    response = connection.getresponse()
    assert (response.status, response.read()) == (204, b"")
    times.append(time.perf_counter() - start)
print(statistics.median(times))
"""


class Api(Handler):
    def respond(self) -> None:
        self.send_head(204, {})


class Benchmark(MachineTest):
    def compare(self, name: str, command: str, rounds: int) -> None:
        """Alternates both modes. A command that prints a duration is not timed from outside."""
        times: dict[str, list[float]] = {"": [], "--isolate": []}
        for _ in range(rounds):
            for option, samples in times.items():
                start = time.perf_counter()
                printed = self.machine.shell(f"exec chancery agent run coder {option} -- {command}")
                samples.append(float(printed or time.perf_counter() - start))
        plain, isolated = (1000 * median(samples) for samples in times.values())
        print(
            f"uid {os.getuid()}, {name}: {plain:.3f} ms, isolated {isolated:.3f} ms ({isolated / plain:.2f}x)"
        )

    def test_start(self) -> None:
        self.compare("start", "true", 31)
        self.machine.shell("for d in $(seq 2000); do mkdir -p tree/$d; (cd tree/$d; touch $(seq 10)); done")
        self.compare("start with 20,000 files in 2,000 directories", "true", 15)

    def test_request(self) -> None:
        api = self.machine.enter_context(Server(Api, has_tls=False))
        self.machine.callback(api.shutdown)
        self.machine.shell(f"""
            echo made-up-key | chancery connection add mock --header 'Authorization: Bearer {{}}' \
                --host http://127.0.0.1:{api.server_port} --key-variable MOCK_KEY --base-url-variable MOCK_URL
            chancery allow coder 'connection:mock GET /'
        """)
        self.machine.write("project/client.py", CLIENT)
        self.compare("request", "python3 client.py", 11)


class Run(UserTest):
    def test_start_time_is_compared_with_the_latest_release(self) -> None:
        """Times this build and the latest release in alternation, each with its own running cluster."""
        clock, released = "date +%s.%N", self.enterContext(User())
        times: dict[User, list[float]] = {self.user: [], released: []}
        for user in times:
            user.write("bin/claude", f"#!/bin/sh\n{clock}")
            user.write("bin/gh", "#!/bin/sh\necho gho_madeup0123456789012345678901")
            user.write(".claude/settings.json", '{"hooks": {"Stop": [{"hooks": [{"command": "~/a.sh"}]}]}}')
            user.write("a.sh", "#!/bin/sh")
            user.write(".npmrc", "ignore-scripts=true")
            del user.environment["GH_TOKEN"]
        (released.home / "bin/chancery").symlink_to(Path("bin/chancery-released").resolve())
        for user in times:
            user.shell("ANTHROPIC_API_KEY=$OPENAI_API_KEY chancery run --yes claude")
        for _ in range(31):
            for user, samples in times.items():
                before, after = map(float, user.shell(f"{clock}; chancery run claude").split())
                samples.append(after - before)
        new, old = map(median, times.values())
        print(f"`chancery run`: {new:.3f} s, and {old:.3f} s in the latest release ({new / old:.2f}x)")

    def test_start(self) -> None:
        """The time from the command to the program's first output, with Claude Code's recipe."""
        user, clock = self.user, "date +%s.%N"
        user.write("bin/claude", f"#!/bin/sh\n{clock}")
        user.write(".claude/settings.json", '{"permissions": {"deny": ["Bash(rm:*)"]}}')
        user.write(".claude/CLAUDE.md", "Be brief.")
        user.shell("ANTHROPIC_API_KEY=$OPENAI_API_KEY chancery run --yes claude")
        times: dict[str, list[float]] = {"alone": [], "running": [], "stopped": [], "killed": []}
        for _ in range(11):
            for case, samples in times.items():
                if case == "stopped":
                    user.shell("chancery dev --stop")
                elif case == "killed":
                    user.kill(*user.processes())
                command = "claude" if case == "alone" else "chancery run claude"
                before, after = map(float, user.shell(f"{clock}; {command}").split())
                samples.append(after - before)
        alone = median(times.pop("alone"))
        for case, samples in times.items():
            print(f"`chancery run`, cluster {case}: adds {median(samples) - alone:.3f} s")
