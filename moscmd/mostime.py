"""The command `mostime`: runs a command, and then says where its programs ran and why some did so at home.

It is only the command's parent, like time(1), and the subreaper of its orphans, so that they remain its descendants.
The daemon keeps the tally (`omdiscd/following/`).
"""

import argparse
import contextlib
import ctypes
import errno
import os
import resource
import shutil
import signal
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NoReturn

from moscmd.command import CommandParser, printable, run, say_json
from moscmd.lost_hosts import LOOK_S, WaitWatch, notes_on_kept_files
from moscmd.mosctl.nproc import usable_processors
from moscmd.mosctl.request import ask_problems
from moscmd.mosrun import EXIT_CANNOT_EXECUTE, EXIT_NOT_FOUND
from moscmd.mostime_advice import add_advice
from moscmd.mostime_report import CommandTimes, lines_of, name_refusals, summary_of, wanted_to_leave
from moscmd.wide import WIDE_VARIABLE
from omprotocol.control import request
from omprotocol.errors import MosixError
from omprotocol.proc_stat import ProcStat
from omprotocol.timeouts import scaled

ANSWER_S = scaled(5.0)
ORPHANS_S = 1.0
"""How long the report waits for orphans.  The workers of R, for example, end just after their parent."""
_POLL_S = 0.01
_PR_SET_CHILD_SUBREAPER = 36
_OF_THE_TERMINAL = (signal.SIGINT, signal.SIGQUIT)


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
    began, (home_before_s, away_before_s) = time.monotonic(), _cpu_times()
    began_at, status = time.time(), _run(command, is_quiet=options.json)
    real_s, left_running = time.monotonic() - began, _wait_for_orphans()
    home_s, away_s = _cpu_times()
    times = CommandTimes(real_s, home_s - home_before_s, away_s - away_before_s, left_running)
    summary = summary_of(times, use := use if isinstance(use, str) else _ask("follow.end"))
    if not isinstance(use, str):
        if wanted_to_leave(summary):
            _name_refusals(summary)
        if any(row["runs_away"] for row in summary["programs"]):
            summary["notes"] += notes_on_kept_files(began_at)
        is_wide = WIDE_VARIABLE in os.environ or "--wide" in " ".join(command).split()
        with contextlib.suppress(MosixError):  # the daemon has just stopped, and so there is no cluster
            add_advice(summary, use, usable_processors(), is_wide=is_wide)
    if options.json:
        say_json("mostime", summary)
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


def _name_refusals(summary: dict[str, Any]) -> None:
    """The daemon learns of a refusal only once it has tried to open a link, which may be after the first runs."""
    with contextlib.suppress(MosixError):  # the daemon has just stopped, and so there is no cluster
        if problems := ask_problems(for_caller=True)["problems"]:
            table = request("node.table", {"heard": True}, timeout_s=ANSWER_S)
            others = [row["node"] for row in table["nodes"] if row["up"] and row["node"] != table["node"]]
            name_refusals(summary, {node: "; ".join(problems.get(str(node), ())) for node in others})


def _cpu_times() -> tuple[float, float]:
    """At home and away.  The kernel counts only the first.  The shims add the other to what the C library returns."""
    ticks = ProcStat.read("self").childrens_ticks
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    home_s = ticks / os.sysconf("SC_CLK_TCK")
    return home_s, used.ru_utime + used.ru_stime - home_s


def _run(command: list[str], *, is_quiet: bool) -> int:
    """Returns the exit status, or the negated signal.  The terminal's signals are for the command alone."""
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    inherited = {signo: signal.signal(signo, signal.SIG_IGN) for signo in _OF_THE_TERMINAL}
    inherited[signal.SIGCHLD] = signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _OF_THE_TERMINAL)  # or the child would ignore an early Ctrl-C
    if not (pid := os.fork()):
        for signo in (*inherited, signal.SIGPIPE, signal.SIGXFSZ):  # Python itself ignores the last two
            signal.signal(signo, signal.SIG_IGN if inherited.get(signo) == signal.SIG_IGN else signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        _exec(command)
    signal.pthread_sigmask(signal.SIG_SETMASK, {*mask, signal.SIGCHLD})
    return _wait_for(pid, is_quiet=is_quiet)


def _wait_for(pid: int, *, is_quiet: bool) -> int:
    """Also reaps orphans.  It must do without threads, or no shim would credit this process with CPU time."""
    waiting = WaitWatch()
    while (ended := os.waitpid(-1, os.WNOHANG))[0] != pid:
        if not ended[0]:
            for text in [] if is_quiet else waiting.news():
                _say(printable(f"mostime: {text}"))
            signal.sigtimedwait({signal.SIGCHLD}, LOOK_S)
    return os.waitstatus_to_exitcode(ended[1])


def _wait_for_orphans() -> int:
    """Returns how many still run after ORPHANS_S."""
    deadline = time.monotonic() + ORPHANS_S
    with contextlib.suppress(ChildProcessError):  # none is left
        while time.monotonic() < deadline:
            if not os.waitpid(-1, os.WNOHANG)[0]:
                time.sleep(_POLL_S)
    return len(Path(f"/proc/self/task/{os.getpid()}/children").read_bytes().split())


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
