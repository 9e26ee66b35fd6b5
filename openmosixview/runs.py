"""Runs programs through mosrun for the "advanced execution" window, and keeps their output and exit statuses.

Each program runs as the server's user in its own session, and is terminated when the server exits. Start a job from a
terminal if it must outlive the server.
"""

import asyncio
import contextlib
import itertools
import os
import re
import shlex
import signal
import sys
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO

from omprotocol.errors import EXIT_FAILED, EXIT_NOT_FOUND, MosixError
from omprotocol.static_map import MAX_NODE
from openmosixview.json_requests import bad, whole

OUTPUT_BYTES = 128 << 10
"""How many bytes of each program's latest output are kept."""
MAX_RUNNING = 256
"""Enough for one program on every node of a large cluster."""
MAX_KEPT = 256
END_S = 5.0
"""How long a program may take to end after SIGTERM."""
PLACES = {"free": ["-l"], "wide": ["--wide"], "home": ["-h"], "nomig": ["-L"], "keep": ["-k"]}
DECAYS = {"": [], "cpu": ["-c"], "io": ["-i"], "none": ["-n"], "slow": ["-s"], "fast": ["-f"]}
AFTER_EXEC = {"": [], "ends": ["-e"], "stays": ["-E"]}
FOR_CHILDREN = {"": [], "no": ["-r"], "yes": ["-R"]}
FILE_POLL_S = 0.2
_ONLY_WORDS = re.compile(r"""(?! *\w+=)(?:[\w ./:,+=@%-]|'[^']*'|"[^"$`\\]*")*""")
"""A line in which a shell would do nothing but split the words and remove their quotes."""
_BUILT_IN = frozenset({".", ":", "cd", "command", "eval", "exec", "exit", "export", "set", "type", "ulimit", "umask"})

Spawn = Callable[[Awaitable[None]], None]


def mosrun_words(order: Mapping[str, Any]) -> list[str]:
    """Translate a run request into mosrun's arguments. Raises MosixError `bad-request`.

    Fields of the request:
    command: the command line.  It is given to `sh -c`, unless it only names a program and its arguments.
    argv0: replaces the program's argv[0].
    place: free, wide, home, nomig, keep (inherit the server's lock setting) or nodes.
    nodes, force, unlock: for place "nodes", a list such as 1-3,7; run even if none is available; allow later moves.
    checkpoint, every: a file to which the program is saved, and how often, such as 10m.
    decay: "", cpu, io, none, slow, fast or own (keep `rate` thousandths every `interval_s` seconds).
    exec: "", ends or stays; what happens to the decay setting at the program's next exec.
    children: "", no or yes; whether children inherit the decay setting.
    """
    line, place = order.get("command"), order.get("place", "free")
    if not isinstance(line, str) or len(line) > 4096 or "\0" in line:
        raise bad("A command line is expected.")
    program = shlex.split(line) if _ONLY_WORDS.fullmatch(line) else None
    if program == []:
        raise bad("Which program shall run?")
    if program is None or program[0] in _BUILT_IN:
        if order.get("argv0"):
            raise bad("This command line needs a shell, so its argv[0] cannot be set.")
        program = ["sh", "-c", line]
    if place == "nodes":
        nodes = str(order.get("nodes", "")).replace(" ", "")
        if not nodes or len(nodes) > 400 or not set(nodes) <= set("0123456789,-") or not nodes[0].isdecimal():
            raise bad("Nodes are given as numbers and ranges, for example 1-3,7.")
        words = [f"-j{nodes}", *_flags(order, force="-F", unlock="-l")]
    elif isinstance(place, str) and place in PLACES:
        words = list(PLACES[place])
    else:
        raise bad("Where shall it run: free, wide, home, nomig, keep or nodes?")
    argv0 = order.get("argv0", "")
    if not isinstance(argv0, str) or len(argv0) > 200 or "\0" in argv0:
        raise bad("What the program is called is a short text.")
    if argv0:
        words, program = [*words, "-z"], [program[0], argv0, *program[1:]]
    return [*words, *_decay(order), *_checkpoint(order), "--", *program]


def parallel_words(
    order: Mapping[str, Any], rows: Sequence[Mapping[str, Any]]
) -> tuple[dict[int, list[str]], list[int]]:
    """Translate a parallel run request. Returns mosrun's arguments by node, and the selected nodes that are down.

    The request selects the nodes in `rows` from `first` to `last`, or with `inverse` all others. Each program is locked
    to its node. Raises MosixError `bad-request` (also for an empty selection), or `node-down` if no selected node is
    up.
    """
    if order.get("checkpoint"):
        raise bad("Programs on several nodes cannot share one checkpoint file.")
    first, last = (whole(dict(order), name, 1, MAX_NODE) for name in ("first", "last"))
    if first > last:
        raise bad(f"The first node, {first}, is behind the last one, {last}.")
    meant = [row for row in rows if (first <= row["node"] <= last) is not (order.get("inverse") is True)]
    if not meant:
        where = "outside" if order.get("inverse") is True else "within"
        raise bad(f"The cluster has no node {where} {first}-{last}.")
    down = [row["node"] for row in meant if not row["up"]]
    if len(down) == len(meant):
        message = f"Nothing was run: every node that is meant is down ({', '.join(map(str, down))})."
        raise MosixError("node-down", message, EXIT_FAILED)
    one = dict(order) | {"place": "nodes", "force": False, "unlock": False}
    return {row["node"]: mosrun_words(one | {"nodes": row["node"]}) for row in meant if row["up"]}, down


def working_folder(order: Mapping[str, Any]) -> str:
    """The request's `folder`, which counts from the user's home folder. Raises MosixError `bad-request`."""
    folder = order.get("folder", "")
    if not isinstance(folder, str) or len(folder) > 4096 or "\0" in folder:
        raise bad("The working folder is a short text.")
    return os.path.join(os.environ.get("HOME") or "/", os.path.expanduser(folder))


def output_file(order: Mapping[str, Any]) -> str:
    """Where a program with a checkpoint writes, since a pipe to the view could not be saved; otherwise empty."""
    checkpoint = order.get("checkpoint")
    return os.path.join(working_folder(order), f"{os.path.expanduser(checkpoint)}.out") if checkpoint else ""


def _checkpoint(order: Mapping[str, Any]) -> list[str]:
    words = []
    for name in "checkpoint", "every":
        value = order.get(name, "")
        if not isinstance(value, str) or len(value) > 4096 or "\0" in value:
            raise bad("The file of a checkpoint and the time between two saves are short texts.")
        words += [f"--{name}", os.path.expanduser(value)] if value else []
    return words


def _decay(order: Mapping[str, Any]) -> list[str]:
    decay = order.get("decay", "")
    if decay == "own":
        words = [f"-d{whole(dict(order), 'rate', 0, 1000)}", f"-t{whole(dict(order), 'interval_s', 1, 65535)}"]
    elif isinstance(decay, str) and decay in DECAYS:
        words = list(DECAYS[decay])
    else:
        raise bad("The decay of statistics is not one that mosrun knows.")
    if not decay:
        return words
    after, children = str(order.get("exec", "")), str(order.get("children", ""))
    if after not in AFTER_EXEC or children not in FOR_CHILDREN:
        raise bad("What becomes of the decay is not said in words that are known.")
    return [*words, *AFTER_EXEC[after], *FOR_CHILDREN[children]]


def _flags(order: Mapping[str, Any], **flags: str) -> list[str]:
    return [flag for name, flag in flags.items() if order.get(name) is True]


class StartedRun:
    """One started program. `node` is its target node in a parallel run, otherwise 0.

    `group`: the number of the first of the programs that were started together.
    """

    def __init__(self, number: int, group: int, words: list[str], node: int = 0) -> None:
        self.number = number
        self.group = group
        self.node = node
        self.command = shlex.join(words)[:500]
        self.output = bytearray()
        self.dropped_bytes = 0
        self.pid = 0
        self.status: int | None = None
        self.message = ""
        self.is_stopping = False

    def keep(self, chunk: bytes) -> None:
        """Append output, dropping the oldest bytes beyond OUTPUT_BYTES."""
        self.output += chunk
        surplus = len(self.output) - OUTPUT_BYTES
        if surplus > 0:
            del self.output[:surplus]
            self.dropped_bytes += surplus

    @property
    def is_running(self) -> bool:
        """Whether it has neither ended nor failed to start."""
        return self.status is None and not self.message

    def as_plain(self, with_output: bool) -> dict[str, Any]:
        """Return the run as a JSON object. `status` is None while it runs, and negative if a signal ended it."""
        plain: dict[str, Any] = {"id": self.number, "command": self.command, "pid": self.pid, "status": self.status}
        plain |= {"message": self.message, "is_running": self.is_running, "node": self.node}
        plain |= {"group": self.group, "is_stopping": self.is_stopping}
        plain["written_bytes"] = self.dropped_bytes + len(self.output)
        if with_output:
            plain |= {"output": self.output.decode("utf-8", "replace"), "dropped_bytes": self.dropped_bytes}
        return plain


class StartedRuns:
    """The programs started by this server."""

    def __init__(self, spawn: Spawn, ended: Callable[[StartedRun], None], mosrun: list[str] | None = None) -> None:
        self._spawn = spawn
        self._ended = ended
        self._mosrun = mosrun_command() if mosrun is None else mosrun
        self._serial = itertools.count(1)
        self._runs: dict[int, StartedRun] = {}

    def start(self, lines: Mapping[int, list[str]], folder: str = "", file: str = "") -> list[StartedRun]:
        """Start one program per entry of `lines` (key: node, or 0), either all or none. Raises MosixError `busy`.

        `file`: see `output_file`.
        """
        running = sum(1 for run in self._runs.values() if run.is_running)
        if running + len(lines) > MAX_RUNNING:
            message = (
                f"A view runs {MAX_RUNNING} programs at once; {running} are running, {len(lines)} more are asked for."
            )
            raise MosixError("busy", message)
        for number in [run.number for run in self._runs.values() if not run.is_running][:-MAX_KEPT]:
            del self._runs[number]
        numbers = {node: next(self._serial) for node in lines}
        group = min(numbers.values())
        runs = [StartedRun(numbers[node], group, ["mosrun", *words], node) for node, words in lines.items()]
        for run, words in zip(runs, lines.values(), strict=True):
            self._runs[run.number] = run
            self._spawn(self._watch(run, [*self._mosrun, *words], folder or working_folder({}), file))
        return runs

    def get(self, number: int) -> StartedRun:
        """A run by number. Raises MosixError `no-such-run`."""
        run = self._runs.get(number)
        if run is None:
            raise MosixError("no-such-run", "This program is not known (any more).", EXIT_NOT_FOUND)
        return run

    def listing(self) -> list[dict[str, Any]]:
        """All runs, newest first."""
        return [run.as_plain(False) for run in reversed(self._runs.values())]

    def stop(self, number: int, signo: signal.Signals) -> None:
        """Send a signal to a program's process group. Raises MosixError."""
        run = self.get(number)
        if run.pid and run.status is None:
            run.is_stopping = True
            _signal_group(run.pid, signo)

    async def _watch(self, run: StartedRun, argv: list[str], folder: str, file: str) -> None:
        with contextlib.ExitStack() as files:
            try:
                writer, reader = files.enter_context(_opened_output(file)) if file else (None, None)
                process = await asyncio.create_subprocess_exec(
                    *argv,
                    stdin=asyncio.subprocess.DEVNULL,
                    stdout=writer or asyncio.subprocess.PIPE,
                    stderr=asyncio.subprocess.STDOUT,
                    start_new_session=True,
                    cwd=folder,
                )
            except OSError as error:
                run.message = f"It could not be started: {error.filename or folder}: {error.strerror}."
                self._ended(run)
                return
            run.pid = process.pid
            try:
                await (_read_file(run, process, reader) if reader else _read_pipe(run, process))
                run.status = await process.wait()
            finally:
                if process.returncode is None:
                    await _end(process)
        self._ended(run)


@contextlib.contextmanager
def _opened_output(path: str) -> Iterator[tuple[BinaryIO, BinaryIO]]:
    """A file opened for appending, and for reading what is appended.  Raises OSError."""
    flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK  # a FIFO must not block the view
    with open(os.open(path, flags, 0o600), "ab") as writer, open(f"/proc/self/fd/{writer.fileno()}", "rb") as reader:
        os.set_blocking(writer.fileno(), True)
        reader.seek(0, os.SEEK_END)
        yield writer, reader


async def _read_pipe(run: StartedRun, process: asyncio.subprocess.Process) -> None:
    assert process.stdout is not None
    while chunk := await process.stdout.read(OUTPUT_BYTES):
        run.keep(chunk)


async def _read_file(run: StartedRun, process: asyncio.subprocess.Process, file: BinaryIO) -> None:
    while True:
        has_ended = process.returncode is not None
        if chunk := await asyncio.to_thread(file.read, OUTPUT_BYTES):
            run.keep(chunk)
        elif has_ended:
            return
        else:
            await asyncio.sleep(FILE_POLL_S)


def mosrun_command() -> list[str]:
    """Return the command for mosrun."""
    return [own_command("mosrun")]


def own_command(name: str) -> str:
    """Return one of openMosix's commands: the one next to this interpreter if it exists, otherwise the one in PATH."""
    beside = Path(sys.executable).with_name(name)
    return str(beside) if beside.exists() else name


async def _end(process: asyncio.subprocess.Process) -> None:
    _signal_group(process.pid, signal.SIGTERM)
    try:
        async with asyncio.timeout(END_S):
            await process.wait()
    except TimeoutError:
        _signal_group(process.pid, signal.SIGKILL)
        await process.wait()


def _signal_group(pid: int, number: int) -> None:
    try:
        os.killpg(pid, number)
    except OSError:
        pass
