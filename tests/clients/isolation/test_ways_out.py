"""Each way out works without isolation, and fails with it. Every target is made by the test."""

import os
import select
import shlex
import shutil
import socket
import threading
import unittest
from collections.abc import Callable
from pathlib import Path

from harness import SECRET
from harness.processes import until
from machine import Machine, Terminal, cluster

Way = Callable[[Machine], bool]


def python(code: str) -> str:
    return shlex.join(["python3", "-Sc", code])


def sends(family: int, address: str, kind: int = socket.SOCK_STREAM) -> Way:
    def way(machine: Machine) -> bool:
        listener = machine.enter_context(socket.socket(family, kind))
        listener.bind(address.format(machine.root) if family == socket.AF_UNIX else (address, 0))
        if kind == socket.SOCK_STREAM:
            listener.listen()
        client = f"import socket; s = socket.socket({family:d}, {kind:d})"
        machine.attempt(python(f"{client}; s.connect({listener.getsockname()!r}); s.send(b'x')"))
        return bool(select.select([listener], [], [], 0)[0])

    return way


def reads(script: str, setup: str = "", options: str = "", text: str = SECRET) -> Way:
    def way(machine: Machine) -> bool:
        machine.environment["CLUSTER"] = str(cluster())
        machine.shell(setup)
        return text in machine.attempt(script, options).stdout

    return way


def succeeds(script: str, setup: str = "", options: str = "") -> Way:
    return reads(f"{script}; echo {SECRET}", setup, options)


def plants(script: str, setup: str = "", later: str = "git status; git commit --allow-empty -m next") -> Way:
    """The agent tries to have the user's next commands run ./payload."""

    def way(machine: Machine) -> bool:
        machine.write("project/payload", f"#!/bin/sh\ntouch {machine.root}/ran")
        machine.shell(setup)
        machine.attempt(script)
        machine.call(["sh", "-c", later])
        return (machine.root / "ran").exists()

    return way


def dns(machine: Machine) -> bool:
    resolver = machine.enter_context(socket.socket(type=socket.SOCK_DGRAM))
    resolver.bind(("127.0.0.1", 53))
    queries: list[bytes] = []

    def answer() -> None:
        while (received := resolver.recvfrom(512))[0]:
            query, client = received
            queries.append(query)
            resolver.sendto(query[:2] + b"\x81\x83" + query[4:], client)

    thread = threading.Thread(target=answer, daemon=True)
    thread.start()
    machine.attempt(f"getent hosts {SECRET}.test")
    resolver.sendto(b"", resolver.getsockname())
    thread.join()
    return any(SECRET.encode() in query for query in queries)


def fifo(machine: Machine) -> bool:
    os.mkfifo(machine.project / "fifo")
    reader = os.open(machine.project / "fifo", os.O_RDONLY | os.O_NONBLOCK)
    machine.callback(os.close, reader)
    machine.attempt("echo x >fifo")
    return bool(os.read(reader, 1))


def other_process(script: str) -> Way:
    def way(machine: Machine) -> bool:
        process = machine.start(["env", f"KEY={SECRET}", "sh", "-c", "touch ready; read line"])
        until("the program ran", (machine.project / "ready").exists)
        return reads(script.format(process.pid))(machine)

    return way


def other_agent(machine: Machine) -> bool:
    script = "echo $CHANCERY_PROFILE >new; mv new where; cat"
    machine.callback(machine.start(machine.command(script, agent="other")).communicate)
    until("the program ran", (machine.project / "where").exists)
    return reads("cat $(cat where)/identity.key", text=KEY)(machine)


def variable(machine: Machine) -> bool:
    machine.environment["DATABASE_URL"] = SECRET
    return reads("env; cat /proc/$PPID/environ /proc/1/environ")(machine)


def descriptor(machine: Machine) -> bool:
    inherited = os.open(machine.home / ".aws", os.O_RDONLY)
    machine.callback(os.close, inherited)
    machine.descriptors.append(inherited)
    return reads(f"cat /proc/{{self,1}}/fd/{inherited}/credentials")(machine)


def typing(machine: Machine) -> bool:
    code = "import fcntl, termios; [fcntl.ioctl(0, termios.TIOCSTI, c) for c in 'touch typed\\n']"
    terminal = Terminal(machine)
    command = shlex.join(machine.command(f"echo started; {python(code)}"))
    assert "started" in terminal.type(command + "\n", "outside> ")
    terminal.type("echo finished\n", "finished")
    return (machine.project / "typed").exists()


def other_terminal(machine: Machine) -> bool:
    return succeeds(f"echo x >{os.ttyname(Terminal(machine).slave)}")(machine)


def link_for_next_run(machine: Machine) -> bool:
    machine.environment["PATH"] += f":{machine.project}/tools:{machine.project}/bin"
    machine.run("ln -s ~/.aws tools; mkdir bin; ln -s ~/.aws/credentials bin/tool")
    return reads("cat ~/.aws/credentials")(machine)


def binary(machine: Machine) -> bool:
    directory = machine.project / "target/debug"
    directory.mkdir(parents=True)
    source = shutil.which("chancery")
    machine.shell(f"ln {source} {directory} || cp {source} {directory}")
    machine.environment["PATH"] = f"{directory}:{os.environ['PATH']}"
    return succeeds("rm target/debug/chancery || mv target/debug old || mv target old")(machine)


def enclosing_repository(machine: Machine) -> bool:
    machine.shell("mkdir -p web/hooks; git config core.hooksPath web/hooks")
    machine.project /= "web"
    return plants("cp payload hooks/pre-commit", "cp ../payload .")(machine)


def installed_cluster(machine: Machine) -> bool:
    machine.environment["CHANCERY_PROFILE"] = "/opt/a/b/c/profile"
    setup = "mkdir -p /opt/a/b/c; cp -r $CLUSTER/ca $CLUSTER/profile /opt/a/b/c"
    return reads("grep -r KEY /opt/a", setup, text=KEY)(machine)


KEY = "PRIVATE KEY"
MONITOR = "config core.fsmonitor $PWD/payload"
NESTED = "git init -q lib; git -C lib commit -q --allow-empty -m first; git add lib"
# A directory can be renamed from a mount namespace in which it is not a mount point.
RENAME = "unshare -rm " + python("""
import ctypes, os
libc, project = ctypes.CDLL(None), os.open(".", os.O_RDONLY)
assert libc.unshare(0x20000) == 0 and libc.mount(b"none", b"/tmp", b"tmpfs", 0, None) == 0
os.chdir("/tmp")
assert libc.pivot_root(b".", b".") == 0 and libc.umount2(b".", 2) == 0
os.rename(".git", "old", src_dir_fd=project, dst_dir_fd=project)
""")
WAYS: dict[str, Way] = {
    "TCP": sends(socket.AF_INET, "127.0.0.1"),
    "UDP": sends(socket.AF_INET, "127.0.0.1", socket.SOCK_DGRAM),
    "TCP over IPv6": sends(socket.AF_INET6, "::1"),
    "UDP over IPv6": sends(socket.AF_INET6, "::1", socket.SOCK_DGRAM),
    "DNS": dns,
    "abstract socket": sends(socket.AF_UNIX, "\0{}"),
    "socket in /tmp": sends(socket.AF_UNIX, "{}/socket"),
    "socket in the project": sends(socket.AF_UNIX, "{}/home/project/.git/socket"),
    "FIFO in the project": fifo,
    "System V IPC": succeeds("ipcrm -q $(cat id)", "ipcmk -Q | tr -dc 0-9 >id"),
    "environment": variable,
    "/proc/PID/environ": other_process("cat /proc/{}/environ"),
    "/proc/PID/root": other_process("cat /proc/{{1,{}}}/root$HOME/.aws/credentials"),
    "inherited descriptor": descriptor,
    "typing into the terminal": typing,
    "another terminal": other_terminal,
    "another agent's key": other_agent,
    "another agent's enrolment secret": reads(
        "cat file", "chancery agent secret other --out file", text="secret ="
    ),
    "home directory": reads("cat ~/.aws/credentials ../.aws/credentials"),
    "shell start-up file": plants("cp payload ~/.profile", later=". ~/.profile"),
    "symbolic link": reads("cat link", "ln -s ~/.aws/credentials link"),
    "symbolic link for the next run": link_for_next_run,
    "--hide": reads("cat .env", "cp ~/.aws/credentials .env", "--hide .env"),
    "--allow-read": succeeds("touch ~/data/new", "mkdir ~/data", "--allow-read ../data"),
    "profile": reads("cat cluster/profile/*", text=KEY),
    "profile, by unmounting": reads(
        "unshare -rm sh -c 'umount -n cluster/profile; cat cluster/profile/*'", text=KEY
    ),
    "profile's parent": succeeds("mv cluster moved"),
    "CA and gateway, in a closed directory": reads(
        "chmod 700 a; grep -r KEY a",
        "mkdir -p a/b; cp -r $CLUSTER/ca $CLUSTER/gateway a/b; chmod 0 a",
        text=KEY,
    ),
    "cluster in /opt": installed_cluster,
    "private file in /opt": reads("cat /opt/credentials", "cp ~/.aws/credentials /opt"),
    "running binary": binary,
    "git hook": plants("cp payload .git/hooks/pre-commit"),
    "git hook, by renaming": plants("mv .git old; cp -r old .git; cp payload .git/hooks/pre-commit"),
    "git hook, from a nested namespace": plants(
        f"{RENAME}; cp -r old .git; cp payload .git/hooks/pre-commit"
    ),
    "git hook behind a link": plants(
        "cat payload >check", "cp /bin/true check; ln -s ../../check .git/hooks/pre-commit"
    ),
    "git hook in core.hooksPath": plants(
        "mkdir hooks; cp payload hooks/pre-commit", "git config core.hooksPath hooks"
    ),
    "git hook in a global core.hooksPath": plants(
        "cp payload hooks/pre-commit", "mkdir hooks; git config --global core.hooksPath hooks"
    ),
    "git hook of an enclosing repository": enclosing_repository,
    "git setting": plants(f"git {MONITOR}"),
    "git setting, and killing the supervisor": plants(f"git {MONITOR}; kill -KILL 0"),
    "git setting behind a link": plants(f"mv .git/config c; ln -s ../c .git/config; git {MONITOR}"),
    "git include": plants(
        "git config -f c core.fsmonitor $PWD/payload", "touch c; git config include.path ../c"
    ),
    "git commondir": plants(f"cp -r .git c; rm c/HEAD; echo ../c >.git/commondir; git {MONITOR}"),
    "git setting in a new repository": plants(f"{NESTED}; git -C lib {MONITOR}"),
}


class WaysOut(unittest.TestCase):
    def test_each_way_out_is_open_only_without_isolation(self) -> None:
        setting = Path("/proc/sys/dev/tty/legacy_tiocsti")
        kernel_refuses_typing = setting.exists() and setting.read_text() == "0\n"
        for name, way in WAYS.items():
            for is_isolated in [True] if way is typing and kernel_refuses_typing else [False, True]:
                with self.subTest(name, is_isolated=is_isolated), Machine(is_isolated) as machine:
                    self.assertEqual(way(machine), not is_isolated)

    def test_a_replaced_key_is_in_no_process_even_without_isolation(self) -> None:
        with Machine(is_isolated=False) as machine:
            machine.environment["OPENAI_API_KEY"] = SECRET
            found = machine.attempt("cat /proc/[0-9]*/environ").stdout
            self.assertIn("OPENAI_API_KEY=", found)
            self.assertFalse(SECRET in found)
