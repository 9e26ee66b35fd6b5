"""`python -m tests.conformance.on_node ORDER`: rows on a real node, as the calling user.

ORDER is an `Order` in JSON.  The output is a JSON object with the verdict of each row; progress goes to standard error.
The built programs must be in HOME_DIRECTORY/programs, and the user must be able to write to HOME_DIRECTORY.  Rows that
need root cannot run here.
"""

import contextlib
import json
import os
import select
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from subprocess import PIPE, CompletedProcess
from typing import IO

import msgspec

from tests.conformance.protocol import ENVIRONMENT, HOME_DIRECTORY, Conversation, Verdict
from tests.conformance.rows import PYTHON, Row


class Order(msgspec.Struct):
    """Each of the `parties` is moved to each of `moves` in turn, `jobs` of them at a time.

    A party of several rows is one process tree, which saves moves.  Its rows must wait at each of their moves, and may
    have no options.  `timeout_s`: for a move, a command, and a line of a program.
    """

    parties: list[list[Row]]
    moves: list[str]
    jobs: int
    timeout_s: float


class OnNode(Conversation):
    """Base class for a row that runs alone or in a party."""

    def __init__(self, row: Row, order: Order) -> None:
        super().__init__(row, str(os.getpid()), order.moves)
        self.line_timeout_s = order.timeout_s
        os.mkdir(self.directory)

    def verdict(self) -> Verdict:
        verdict = super().verdict()
        print(f"{self.row.title}: {verdict.result} {verdict.text}", file=sys.stderr, flush=True)
        return verdict

    def _path_of(self, path: str) -> Path:
        return Path(path)

    def _shell(self, command: str) -> CompletedProcess[str]:
        return _run(["sh", "-c", command], self.line_timeout_s, self.directory)


class Child:
    """The program of a row that is alone."""

    def __init__(self, process: subprocess.Popen[bytes], terminal: int | None) -> None:
        self.stdin, self.stdout, self.terminal, self.wait = process.stdin, process.stdout, terminal, process.wait


class Alone(OnNode):
    """A row that is moved by itself."""

    @contextlib.contextmanager
    def _start(self) -> Iterator[Child]:
        with contextlib.ExitStack() as stack:
            master, place, session = None, PIPE, ["setsid"]
            with contextlib.ExitStack() as handed_over:
                if "terminal" in self.row.options:
                    (master, place), session = os.openpty(), ["setsid", "--ctty"]
                    stack.callback(os.close, master)
                    handed_over.callback(os.close, place)
                stderr = handed_over.enter_context(open(f"{self.directory}/stderr", "w"))
                process = subprocess.Popen(
                    [*session, *self.command],
                    bufsize=0,
                    stdin=place,
                    stdout=place,
                    stderr=stderr,
                    cwd=self.directory,
                    env=os.environ | ENVIRONMENT | {"CONFORMANCE_CHILDS_NODE": self.moves[0]},
                )
            stack.enter_context(process)
            stack.callback(_end_group, process)
            yield Child(process, master)

    def _migrate(self, to: str) -> CompletedProcess[str]:
        return _migrate(self.pid, to, self.line_timeout_s)


class Pipes:
    """The pipes to the program of a row in a party.  `far`: the ends for its parent, together.py."""

    terminal: int | None = None

    def __init__(self) -> None:
        (far_in, stdin), (stdout, far_out), (status, far_status) = os.pipe(), os.pipe(), os.pipe()
        self.far = far_in, far_out, far_status
        self.stdin: IO[bytes] | None = os.fdopen(stdin, "wb", 0)
        self.stdout: IO[bytes] | None = os.fdopen(stdout, "rb", 0)
        self._status = os.fdopen(status)

    def wait(self, timeout_s: float) -> int:
        if not select.select([self._status], [], [], timeout_s)[0]:
            raise subprocess.TimeoutExpired("a row", timeout_s)
        return int(self._status.readline() or -signal.SIGKILL)

    def close(self) -> None:
        for file in filter(None, (self.stdin, self.stdout, self._status)):
            file.close()


class Party:
    """Moves the tree when all of its rows are waiting for a move.  Between moves, one row runs at a time."""

    def __init__(self, rows: Sequence[Row], order: Order) -> None:
        self.turn = threading.Condition()
        self._members = [Member(row, order, self) for row in rows]
        self._timeout_s = order.timeout_s
        self._busy = len(rows)
        self._waiting = 0
        self._moves: list[CompletedProcess[str]] = []
        self._pid = 0

    def verdicts(self) -> list[Verdict]:
        """Run all rows to their ends.  Blocks."""
        described = [[one.command, one.directory, *one.pipes.far] for one in self._members]
        far = [fd for one in self._members for fd in one.pipes.far]
        parent = subprocess.Popen(
            [PYTHON, f"{HOME_DIRECTORY}/programs/together.py", json.dumps(described)],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            pass_fds=far,
            cwd=HOME_DIRECTORY,
            env=os.environ | ENVIRONMENT,
            start_new_session=True,
        )
        for fd in far:
            os.close(fd)
        self._pid = parent.pid
        with parent, ThreadPoolExecutor(len(self._members)) as threads:
            try:
                return list(threads.map(Member.verdict, self._members))
            finally:
                _end_group(parent)

    def migrate(self, number: int, to: str) -> CompletedProcess[str]:
        """Wait for the move with this number (from 0) and return its result.  It must be the caller's turn."""
        self._waiting += 1
        while len(self._moves) <= number:
            if self._waiting < self._busy:
                self.turn.wait()
            else:
                self._moves.append(_migrate(self._pid, to, self._timeout_s))
                self._waiting = 0
                self.turn.notify_all()
        return self._moves[number]

    def leave(self) -> None:
        """Note that a row has ended.  It must be the caller's turn."""
        self._busy -= 1
        self.turn.notify_all()


class Member(OnNode):
    """A row in a party."""

    def __init__(self, row: Row, order: Order, party: Party) -> None:
        super().__init__(row, order)
        self.pipes = Pipes()
        self._party = party
        self._numbers = iter(range(len(order.moves)))

    @contextlib.contextmanager
    def _start(self) -> Iterator[Pipes]:
        with self._party.turn, contextlib.closing(self.pipes):
            try:
                yield self.pipes
            finally:
                self._party.leave()

    def _migrate(self, to: str) -> CompletedProcess[str]:
        return self._party.migrate(next(self._numbers), to)


def _run(command: list[str], timeout_s: float, directory: str = "/") -> CompletedProcess[str]:
    try:
        return subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=timeout_s, check=False)
    except subprocess.TimeoutExpired as error:
        return CompletedProcess(command, 1, "", str(error))


def _migrate(pid: int, to: str, timeout_s: float) -> CompletedProcess[str]:
    return _run(["migrate", str(pid), to, "--json"], timeout_s)


def _end_group(leader: subprocess.Popen[bytes]) -> None:
    if leader.returncode is None:  # not yet reaped, so the PID cannot have been reused
        with contextlib.suppress(ProcessLookupError):
            os.killpg(leader.pid, signal.SIGKILL)


def run(order: Order) -> dict[str, Verdict]:
    """The verdict of each row, by its title.  Blocks."""

    def verdicts(rows: list[Row]) -> dict[str, Verdict]:
        found = [Alone(rows[0], order).verdict()] if len(rows) == 1 else Party(rows, order).verdicts()
        return {row.title: verdict for row, verdict in zip(rows, found, strict=True)}

    with ThreadPoolExecutor(order.jobs) as threads:
        return {title: one for found in threads.map(verdicts, order.parties) for title, one in found.items()}


if __name__ == "__main__":
    print(msgspec.json.encode(run(msgspec.json.decode(sys.argv[1], type=Order))).decode())
