"""Runs a command on a pseudo-terminal, as its user would."""

import contextlib
import fcntl
import os
import re
import signal
import struct
import subprocess
import termios
import threading
from pathlib import Path

ESCAPE = re.compile(r"\x1b(\[[0-?]*[ -/]*[@-~]|[\]P_].*?(\x07|\x1b\\))")
# Programs wait for the cursor's position and the terminal's attributes.
REPLIES = {b"\x1b[6n": b"\x1b[1;1R", b"\x1b[c": b"\x1b[?1;2c"}


class Terminal:
    """A running shell command."""

    def __init__(self, command: str, directory: Path, environment: dict[str, str]) -> None:
        self._output, self._width = bytearray(), 200
        terminal, device = os.openpty()
        fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("4H", 50, self._width, 0, 0))
        self.process = subprocess.Popen(
            ["setsid", "--ctty", "sh", "-c", command],
            cwd=directory,
            env=environment | {"TERM": "xterm-256color"},
            stdin=device,
            stdout=device,
            stderr=device,
        )
        os.close(device)
        self._terminal = terminal
        self._reader = threading.Thread(target=self._read, args=[terminal], daemon=True)
        self._reader.start()

    def _read(self, terminal: int) -> None:
        with contextlib.suppress(OSError):
            while data := os.read(terminal, 65536):
                self._output += data
                os.write(terminal, b"".join(reply for query, reply in REPLIES.items() if query in data))
        os.close(terminal)

    def submit(self, line: str) -> None:
        """Pastes a line into a full-screen program, and presses Enter."""
        self.press(f"\x1b[200~{line}\x1b[201~\r")

    def press(self, keys: str) -> None:
        os.write(self._terminal, keys.encode())

    def redraw(self) -> None:
        """Changes the width, so that a program which writes only changed characters writes them all."""
        self._width ^= 1
        with contextlib.suppress(OSError):
            fcntl.ioctl(self._terminal, termios.TIOCSWINSZ, struct.pack("4H", 50, self._width, 0, 0))

    def received(self) -> str:
        """Everything that the program has written to the terminal so far."""
        return self._output.decode(errors="replace")

    def text(self) -> str:
        """The program's output so far, without escape sequences."""
        return ESCAPE.sub("", self.received())

    def shows(self, words: str) -> bool:
        """Ignores white space, for which full-screen programs move the cursor."""
        return words.replace(" ", "") in "".join(self.text().split())

    def has_exited(self) -> bool:
        if self.process.poll() is None:
            return False
        # A process that the command left behind may keep the terminal open.
        self._reader.join(timeout=5)
        return True

    def close(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
