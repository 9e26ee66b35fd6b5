"""An interactive shell on a terminal of a virtual node, into which a test or a benchmark types commands."""

import os
import re
import select
import termios
import time
from subprocess import CompletedProcess, TimeoutExpired

from omlab import desk
from omlab.node import Node
from omlab.process import TERMINAL

_PROMPT = "=== the last command has ended with $? ==="
_PROMPTED = re.compile(_PROMPT.replace("$?", r"(\d+)").encode())
_SIZE = (50, 200)
_CONTROL_SEQUENCE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")


class Login:
    """The shell of `user` (default: root), with job control.  Blocks until it prompts.  Closing it hangs up."""

    def __init__(self, node: Node, user: str | None = None) -> None:
        variables = {"PS1": _PROMPT, "PS2": "", "TERM": "xterm-256color", **desk.session_variables(node, user)}
        self._shell = node.popen(
            ["bash", "--norc", "--noprofile", "--noediting"],
            user=user,
            environment=variables,
            stdin=TERMINAL,
            stdout=TERMINAL,
            stderr=TERMINAL,
            terminal_size=_SIZE,
            is_login=True,
        )
        assert self._shell.terminal is not None
        self._terminal = self._shell.terminal
        self._unread = b""
        modes = termios.tcgetattr(self._terminal)
        modes[3] &= ~termios.ECHO
        termios.tcsetattr(self._terminal, termios.TCSANOW, modes)
        self._until_prompt("bash", 60.0)

    def run(self, line: str, timeout_s: float = 600.0) -> CompletedProcess[str]:
        """Type one command line, and wait for the next prompt.  The result's `stdout` is what the terminal shows.

        Raises TimeoutExpired, or RuntimeError if the shell ends.
        """
        os.write(self._terminal, f"{line}\n".encode())
        return self._until_prompt(line, timeout_s)

    def _until_prompt(self, line: str, timeout_s: float) -> CompletedProcess[str]:
        end = time.monotonic() + timeout_s
        while not (prompt := _PROMPTED.search(self._unread)):
            if not select.select([self._terminal], [], [], max(end - time.monotonic(), 0))[0]:
                raise TimeoutExpired(line, timeout_s, _as_shown(self._unread))
            try:
                self._unread += os.read(self._terminal, 1 << 16)
            except OSError as error:
                raise RuntimeError(f"the shell has ended at: {line}\n{_as_shown(self._unread)}") from error
        written, self._unread = self._unread[: prompt.start()], self._unread[prompt.end() :]
        return CompletedProcess(line, int(prompt[1]), _as_shown(written))

    def __enter__(self) -> Login:
        return self

    def __exit__(self, *_: object) -> None:
        self._shell.close()


def _as_shown(written: bytes) -> str:
    """Without colours, and with only the last state of a line that was drawn several times."""
    lines = re.split(r"\r*\n", written.decode(errors="replace"))
    return "\n".join(_CONTROL_SEQUENCE.sub("", line.rpartition("\r")[2]) for line in lines)
