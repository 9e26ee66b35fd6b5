"""Drives an interactive shell on a node through a pseudo-terminal, in the style of expect(1)."""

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
    """An interactive bash on a terminal of the node. `text` holds the output that `expect` has not yet consumed."""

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
        # Without noflsh, a key that sends a signal also flushes the terminal's queues, which can discard output that a
        # fast shell has already written.
        self.type("stty noflsh\n")
        self.expect(PROMPT)

    def type(self, keys: str) -> None:
        os.write(self.terminal, keys.encode())

    def expect(self, pattern: str) -> str:
        """Read until the literal `pattern` appears. Consumes and returns the output up to and including it."""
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
        """Start /tmp/answers.py in the foreground and return its PID."""
        self.type("/usr/bin/python3 /tmp/answers.py\n")
        self.expect("ready")
        self.type("identity\n")
        return int(re.findall(r"\((\d+),", self.expect(")"))[-1])

    def close(self) -> None:
        self.process.kill()
        self.process.close()
