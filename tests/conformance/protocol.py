"""Runs one row in one way: the program is started at home, moved at the points it names, and judged.

The program writes lines, the runner answers some:
  ready PID       once: the process that is to be moved
  step [COMMAND]  it waits; the runner moves it, executes COMMAND in a shell at home, answers "go"; if no move is
                  left, answers "end"
  calm [COMMAND]  it waits; no move; the rest as for step
  during [COMMAND]  it goes on without an answer: the runner moves it meanwhile, then executes COMMAND
  refused TEXT    one of its system calls was refused cleanly because it is away
  fail TEXT       a check did not hold
  pass            all checks held; the program exits next
"""

import abc
import json
import os
import re
import select
import time
from collections.abc import Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from subprocess import CompletedProcess, TimeoutExpired
from typing import IO, Protocol

import msgspec

from migrated.daemon.refusal import STAYS
from tests.conformance.rows import Row, command_of

WAYS: dict[str, tuple[str, ...]] = {
    "never moved": ("stay", "stay"),
    "away": ("2",),
    "away, home": ("2", "home"),
    "away, on, home": ("2", "3", "home"),
    "away, home, away, home": ("2", "home", "3", "home"),
    "after failed moves": ("fail", "2", "fail", "home"),
}
"""The destination of each move, by way. "fail": a node whose shim is killed once the body is restored."""
PLACED = "placed"
"""One more way, without moves: see placed.py."""
AWAY, RECALLED, NOT_PLACED = PLACES = "away", "recalled", "not placed"
HOME_DIRECTORY = "/home/conformance"
REFUSALS = ("unmovable", "cannot come home in place", "cannot move to node")
LINE_TIMEOUT_S = 30.0
ENVIRONMENT = {"TZ": "Asia/Kathmandu", "CONFORMANCE": "kept"}
# Long enough for a program that sent "during" to have entered the call that follows.
_SETTLE_S = 0.15


class Verdict(msgspec.Struct):
    """The result of one run: "pass", "refused" or "fail".  `text`: why.

    `place`, in the way PLACED: one of PLACES.
    """

    result: str
    text: str = ""
    place: str = ""


class Failed(Exception):
    """Ends the run early, with a text for the table."""


class Program(Protocol):
    """The running program of a row, connected by pipes or by the master of its terminal."""

    stdin: IO[bytes] | None
    stdout: IO[bytes] | None
    terminal: int | None

    def wait(self, timeout_s: float, /) -> int:
        """Its exit status; negative for a signal.  Raises TimeoutExpired."""


class Conversation(abc.ABC):
    """The runner's side of the dialogue with one program.  A subclass defines how the home node is reached."""

    line_timeout_s = LINE_TIMEOUT_S

    def __init__(self, row: Row, way: str, moves: Sequence[str]) -> None:
        self.row = row
        self.moves = list(moves)
        self.refusals: list[str] = []
        self.pid = 0
        self.directory = f"{HOME_DIRECTORY}/{row.group}-{row.name}-{way.replace(', ', '-').replace(' ', '-')}"
        self._buffer = b""

    @property
    def command(self) -> list[str]:
        """The command line of the row."""
        command = command_of(self.row.group, self.row.name, HOME_DIRECTORY + "/programs")
        return ["bash", "-c", f"{' '.join(command)}; exit $?"] if "shell" in self.row.options else command

    @abc.abstractmethod
    def _start(self) -> AbstractContextManager[Program]:
        """Make its directory and start it there, with ENVIRONMENT and its errors in the file `stderr`."""

    @abc.abstractmethod
    def _path_of(self, path: str) -> Path:
        """The path under which the runner finds a file of the home node."""

    @abc.abstractmethod
    def _shell(self, command: str) -> CompletedProcess[str]:
        """Execute a command at home, as the row's user and in the row's directory."""

    @abc.abstractmethod
    def _migrate(self, to: str) -> CompletedProcess[str] | None:
        """The result of `migrate --json`; None for a move that failed as intended."""

    def verdict(self) -> Verdict:
        """Run the program to its end.  Blocks; failures of the program or the cluster become the verdict."""
        try:
            with self._start() as process:
                self._converse(process)
        except (Failed, OSError, TimeoutError, TimeoutExpired) as error:
            return Verdict("fail", str(error))
        if self.refusals:
            return Verdict("refused", self.refusals[0])
        return Verdict("pass")

    def _converse(self, process: Program) -> None:
        passed = False
        while (line := self._line(process)) is not None:
            word, _, rest = line.strip().partition(" ")
            if word == "ready":
                self.pid = int(rest)
            elif word == "step":
                moved = self._move()
                self._execute(rest)
                self._say(process, moved)
            elif word == "calm":
                self._execute(rest)
                self._say(process, bool(self.moves))
            elif word == "during":
                if self.moves:
                    time.sleep(_SETTLE_S)
                    self._move()
                self._execute(rest)
            elif word == "refused":
                self.refusals.append(rest)
            elif word == "fail":
                raise Failed(self._told(rest))
            elif word == "pass":
                passed = True
        try:
            status = process.wait(self.line_timeout_s)
        except TimeoutExpired:
            raise Failed(self._told("it does not end")) from None
        if not passed:
            raise Failed(self._told(f"it ended with status {status} before its checks were done: {self._stderr()}"))
        if status != self.row.ends:
            raise Failed(self._told(f"it ended with status {status} instead of {self.row.ends}"))

    def _told(self, text: str) -> str:
        return f"{text} (after it was refused: {self.refusals[0]})" if self.refusals else text

    def _stderr(self) -> str:
        try:
            lines = self._path_of(f"{self.directory}/stderr").read_text().splitlines()
        except OSError:
            return ""
        return lines[-1][:200] if lines else ""

    def _move(self) -> bool:
        if not self.moves:
            return False
        to = self.moves.pop(0)
        if to == "stay":
            return True
        done = self._migrate(to)
        if done is None:
            return True
        if done.returncode == 0:
            return True
        self.moves.clear()
        said = (done.stdout + done.stderr).strip()
        try:
            said = json.loads(done.stdout)["data"]["message"]
        except ValueError, KeyError:
            pass
        said = re.sub(r"([Pp]rocess) #?\d+", r"\1", said).partition(f" {STAYS}")[0]
        code = "refused" if done.returncode == 255 or "unmovable" in said else "error"
        if code == "error" or _is_breakdown(said):
            raise Failed(f"migrate {to}: {said}")
        self.refusals.append(f"{to}: {said}" if to not in ("2", "fail") else said)
        return True

    def _execute(self, command: str) -> None:
        if not command:
            return
        done = self._shell(command)
        if done.returncode:
            raise Failed(f"at home, {command!r} failed: {done.stderr.strip()}")

    def _say(self, process: Program, moved: bool) -> None:
        word = b"go\n" if moved else b"end\n"
        if process.terminal is not None:
            os.write(process.terminal, word)
        else:
            assert process.stdin is not None
            process.stdin.write(word)

    def _line(self, process: Program) -> str | None:
        """The next line of the program; None at its end."""
        source: int | IO[bytes] | None = process.terminal if process.terminal is not None else process.stdout
        assert source is not None
        end = time.monotonic() + self.line_timeout_s
        while b"\n" not in self._buffer:
            if not select.select([source], [], [], max(end - time.monotonic(), 0))[0]:
                raise Failed(self._told(f"silent for {self.line_timeout_s:g} s"))
            try:
                part = os.read(source if isinstance(source, int) else source.fileno(), 4096)
            except OSError:
                part = b""
            if not part:
                return None
            self._buffer += part
        line, _, self._buffer = self._buffer.partition(b"\n")
        return line.decode(errors="replace").rstrip("\r")


def _is_breakdown(said: str) -> bool:
    """Whether a reported refusal is in fact a failure during the move."""
    return not any(word in said for word in REFUSALS)
