"""The command `mostime`: runs a command, and then says where its programs ran and why some did so at home.

It is only the command's parent, like time(1).  The daemon keeps the tally (`omdiscd/following/`).
"""

from __future__ import annotations

import argparse
import contextlib
import errno
import json
import os
import resource
import shutil
import signal
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NoReturn

from moscmd.command import JSON_VERSION, CommandParser, printable, run
from moscmd.mosrun import EXIT_CANNOT_EXECUTE, EXIT_NOT_FOUND
from moscmd.mostime_report import CommandTimes, lines_of, summary_of
from omprotocol.control import request
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

ANSWER_S = scaled(5.0)
_OF_THE_TERMINAL = (signal.SIGINT, signal.SIGQUIT)
_CHILDRENS_TICKS = slice(13, 15)  # cutime and cstime in proc_pid_stat(5), counted from the state


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command and return its exit status."""
    return run("mostime", _mostime, arguments)


def parser() -> CommandParser:
    """Build the parser."""
    arg_parser = CommandParser(
        "mostime",
        "Run a command, then report on standard error where its programs ran, and why some stayed at home.",
        """mostime make -j16              what did the cluster do for this build?
           mostime sh -c 'a | b'          a pipeline
           mostime --json ./batch 2>log   for other programs""",
    )
    arg_parser.usage = "mostime [--json] COMMAND [ARG ...]"
    arg_parser.add_argument("command", nargs=argparse.REMAINDER, metavar="COMMAND", help="the command to run")
    return arg_parser


def _mostime(arguments: Sequence[str]) -> int:
    options = parser().parse_args(arguments)
    command = options.command[1:] if options.command[:1] == ["--"] else options.command
    if not command:
        parser().error("a command is expected")
    use = _ask("follow.begin")
    before = _times()
    status = _run(command)
    times = CommandTimes(*(after - earlier for after, earlier in zip(_times(), before, strict=True)))
    summary = summary_of(times, use if isinstance(use, str) else _ask("follow.end"))
    if options.json:
        _say(json.dumps({"version": JSON_VERSION, "kind": "mostime", "data": summary}))
    else:
        killed = [f"mostime: the command was ended by signal {-status}"] if status < 0 else []
        _say(*map(printable, (*killed, *lines_of(summary))))
    if status == -signal.SIGINT:  # a shell ends its loop or script only if its own child dies of that
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        signal.raise_signal(signal.SIGINT)
    return 128 - status if status < 0 else status


def _ask(verb: str) -> dict[str, Any] | str:
    """The daemon's answer, or why there is none."""
    try:
        return request(verb, timeout_s=ANSWER_S)
    except MosixError as error:
        return error.message


def _times() -> CommandTimes:
    """The kernel counts only the time used at home.  The shims add the rest to what the C library returns."""
    ticks = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[_CHILDRENS_TICKS]
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    home_s = sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")
    return CommandTimes(time.monotonic(), home_s, used.ru_utime + used.ru_stime - home_s)


def _run(command: list[str]) -> int:
    """Returns the exit status, or the negated signal.  The terminal's signals are for the command alone."""
    inherited = {signo: signal.signal(signo, signal.SIG_IGN) for signo in _OF_THE_TERMINAL}
    inherited[signal.SIGCHLD] = signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _OF_THE_TERMINAL)  # or the child would ignore an early Ctrl-C
    if not (pid := os.fork()):
        for signo in (*inherited, signal.SIGPIPE, signal.SIGXFSZ):  # Python itself ignores the last two
            signal.signal(signo, signal.SIG_IGN if inherited.get(signo) == signal.SIG_IGN else signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        _exec(command)
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def _exec(command: list[str]) -> NoReturn:
    """With the environment that mostime was given, to which Python may since have added LC_CTYPE."""
    status = EXIT_CANNOT_EXECUTE
    try:
        entries = (entry.partition(b"=") for entry in Path("/proc/self/environ").read_bytes().split(b"\0"))
        environment = {name: value for name, _, value in entries if name}
        try:
            os.execvpe(command[0], command, environment)
        except OSError as error:
            if error.errno != errno.ENOEXEC:
                raise
            os.execve("/bin/sh", ["sh", shutil.which(command[0]) or command[0], *command[1:]], environment)
    except (OSError, ValueError) as error:
        status = EXIT_NOT_FOUND if isinstance(error, FileNotFoundError) else status
        _say(printable(f"mostime: cannot run {command[0]}: {getattr(error, 'strerror', error)}"))
    finally:
        os._exit(status)


def _say(*lines: str) -> None:
    """A closed or full standard error must not change the exit status, so nothing is left in a buffer."""
    with contextlib.suppress(OSError):
        os.write(sys.stderr.fileno(), "".join(f"{line}\n" for line in lines).encode(errors="replace"))


if __name__ == "__main__":
    sys.exit(main())
