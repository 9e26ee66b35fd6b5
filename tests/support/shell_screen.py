"""An interactive shell on a node, typed at and read like a screen."""

from __future__ import annotations

import os
import re
import select
import time

import pytest

from omlab.node import Node
from omlab.process import TERMINAL, NodeProcess

PROMPT = "PROMPT> "
LIMIT_S = 60.0


class Screen:
    """An interactive bash on a terminal of the node; what it printed so far is `text`."""

    def __init__(self, node: Node, user: str) -> None:
        self.node = node
        self.process: NodeProcess = node.popen(
            ["bash", "--norc", "--noprofile", "-i"],
            user=user,
            environment={"PS1": PROMPT, "TERM": "dumb", "HISTFILE": "/dev/null"},
            stdin=TERMINAL,
            stdout=TERMINAL,
            stderr=TERMINAL,
            directory="/tmp",
        )
        assert self.process.terminal is not None
        self.terminal = self.process.terminal
        self.text = ""
        self.expect(PROMPT)
        # Else the kernel throws away what waits in the terminal once it has sent the signal of a key: also what a fast
        # shell has said by then.
        self.type("stty noflsh\n")
        self.expect(PROMPT)

    def type(self, keys: str) -> None:
        os.write(self.terminal, keys.encode())

    def expect(self, pattern: str) -> str:
        """Read until `pattern` (a literal) has appeared after what was expected before; returns all up to it."""
        deadline = time.monotonic() + LIMIT_S
        while (found := self.text.find(pattern)) < 0:
            remaining = deadline - time.monotonic()
            if remaining <= 0 or not select.select([self.terminal], [], [], remaining)[0]:
                pytest.fail(f"no {pattern!r} on the screen:\n{self.text}")
            self.text += os.read(self.terminal, 4096).decode(errors="replace")
        end = found + len(pattern)
        before, self.text = self.text[:end], self.text[end:]
        return before

    def job(self) -> int:
        """Start the answering program in the foreground and return its PID."""
        self.type("/usr/bin/python3 /tmp/answers.py\n")
        self.expect("ready")
        self.type("identity\n")
        return int(re.findall(r"\((\d+),", self.expect(")"))[-1])

    def close(self) -> None:
        self.process.kill()
        self.process.close()
