"""The command `mtop`: top with a column for the node on which each process runs, and keys to move processes.

This module handles the screen and the keys. Permissions for an action are checked by the daemon or the kernel.
"""

import os
import signal
import sys
import time
from collections.abc import Sequence
from dataclasses import replace
from typing import Any
lazy import curses

from moscmd.command import CommandParser, print_json, run
from moscmd.mtop_settings import load, save
from moscmd.mtop_text import HEADER, TableOptions, chosen, row_text, summary
from moscmd.node_argument import node_number
from moscmd.process_places import Places, ask_places
from moscmd.process_table import SORTS, Process, ProcessReader
from moscmd.processor_use import ProcessorUse
from moscmd.screen import show
from omprotocol.at_home import require_home
from omprotocol.control import request
from omprotocol.durations import in_seconds
from omprotocol.errors import EXIT_USAGE, MosixError
from omprotocol.timeouts import scaled

MIGRATION_S = scaled(600.0)
HELP_TEXT = """mtop: keys

  space, Enter  refresh now           P M T  sort by CPU, memory, time
  q             quit                  N #    sort by node, by migrations
  h, ?          this help             p U    sort by PID, by user;  R  reverse
  g             migrate a process     u      only one user (empty: all)
  k             send a signal         /      only commands with this text
  r             renice                i      show idle processes or not
  L             lock or unlock        c      whole command lines or not
  s             seconds per refresh   n      number of rows (0: as fits)
  W             save all this in ~/.mtoprc
  Up, Down, PgUp, PgDn, Home          scroll

N#: the node where it runs, 0 for here, -1 when openMosix is off. L: locked.
Any key goes on."""
TABLE_LINE = 5
"""Screen line of the table header. Above it are the summary and one line for prompts and messages."""
TOP_NAMES = {"%CPU": "cpu", "%MEM": "mem", "RES": "mem", "TIME+": "time", "PID": "pid", "USER": "user", "N#": "node"}
"""Maps top's column names to sort keys."""
SORT_KEYS = {"P": "cpu", "M": "mem", "T": "time", "N": "node", "#": "nmigs", "p": "pid", "U": "user"}


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command; returns its exit status."""
    return run("mtop", _mtop, arguments)


def duration(text: str) -> float:
    """The seconds of a delay such as 0.5 or 2m. Raises ValueError."""
    return float(in_seconds(text))


def parser() -> CommandParser:
    """Build the argument parser of mtop."""
    arg_parser = CommandParser(
        "mtop",
        "Show processes like top, and on which node each runs; h explains the keys.",
        """mtop                    live
           mtop -u alice -o node   alice's processes, those away first
           mtop --once             one look, as text""",
    )
    arg_parser.add_argument("-d", "--delay", metavar="S", type=duration, default=3.0, help="seconds between refreshes")
    arg_parser.add_argument("-n", "--iterations", metavar="N", type=int, default=0, help="stop after N refreshes")
    arg_parser.add_argument("-b", "--batch", action="store_true", help="text without a screen, once per refresh")
    arg_parser.add_argument("--once", action="store_true", help="one look, as text")
    arg_parser.add_argument("-u", "--user", metavar="NAME", default="", help="only processes of one user")
    arg_parser.add_argument(
        "-p", "--pid", metavar="PID[,PID...]", action="append", default=[], help="only these processes"
    )
    order = f"order of the rows: {', '.join(sorted(SORTS))}, or top's names such as %%MEM; - before it reverses"
    arg_parser.add_argument("-o", "--sort", metavar="KEY", default="cpu", help=order)
    arg_parser.add_argument("-i", "--idle", action="store_true", help="leave out processes that use no CPU")
    arg_parser.add_argument("-c", "--command-line", action="store_true", help="show whole command lines")
    return arg_parser


def _mtop(arguments: Sequence[str]) -> int:
    arg_parser = parser()
    arg_parser.set_defaults(**_saved())
    words = list(arguments)
    while "-o" in words[:-1]:  # argparse would take a reversed key such as -cpu for an option
        place = words.index("-o")
        words[place : place + 2] = [f"-o{words[place + 1]}"]
    options = arg_parser.parse_args(words)
    require_home()
    if not 0.1 <= options.delay <= 3600 or options.iterations < 0:
        raise MosixError("usage", "-d takes 0.1 to 3600 seconds, -n a number from 0", EXIT_USAGE)
    choice = TableOptions(*_order(options.sort), options.user, not options.idle, pids=_pids(options.pid))
    table = ProcessReader()
    if options.json:
        rows = chosen(table.look(ask_places(), options.command_line), choice)
        print_json("processes", [{name: getattr(row, name) for name in Process.__slots__} for row in rows])
        return 0
    if options.once or options.batch:
        return _batch(table, choice, options.command_line, 1 if options.once else options.iterations, options.delay)
    if not (sys.stdin.isatty() and sys.stdout.isatty()):
        raise MosixError("no-terminal", "this needs a terminal; use --once for text or --json", EXIT_USAGE)
    return show(
        lambda screen: _Screen(screen, table, choice, options.delay, options.command_line).loop(options.iterations)
    )


def _state(places: Places) -> str:
    if places.has_other_pids:
        return "openMosix is in another PID namespace"
    if places.failure:
        return "openMosix does not answer" if places.has_daemon else "openMosix is off"
    return "openMosix is on" + (", guests not listed" if places.guests else "")


def _saved() -> dict[str, Any]:
    saved = load()
    if saved.get("sort") in SORTS and saved.pop("reverse", False):
        saved["sort"] = f"-{saved['sort']}"
    return {name: value for name, value in saved.items() if name != "reverse"}


def _order(text: str) -> tuple[str, bool]:
    name = text.lstrip("+-")
    sort = TOP_NAMES.get(name.upper(), name.lower())
    if sort not in SORTS:
        raise MosixError("usage", f"-o: unknown sort key {text[:20]!r}; use one of {', '.join(SORTS)}", EXIT_USAGE)
    return sort, text.startswith("-")


def _pids(lists: list[str]) -> frozenset[int]:
    words = ",".join(lists).split(",") if lists else []
    if not all(word.isascii() and word.isdecimal() for word in words):
        raise MosixError("usage", f"-p takes numbers, not {','.join(lists)[:40]!r}", EXIT_USAGE)
    return frozenset(map(int, words))


def _batch(table: ProcessReader, choice: TableOptions, with_arguments: bool, rounds: int, delay_s: float) -> int:
    done = 0
    processors = ProcessorUse()
    while True:
        places = ask_places()
        rows = table.look(places, with_arguments)
        print("\n".join([*summary(rows, _state(places), processors.line()), "", HEADER]))
        for row in chosen(rows, choice):
            print(row_text(row))
        sys.stdout.flush()
        done += 1
        if rounds and done >= rounds:
            return 0
        time.sleep(delay_s)
        print()


class _Screen:
    """The interactive curses screen."""

    def __init__(
        self, screen: curses.window, table: ProcessReader, choice: TableOptions, delay_s: float, with_arguments: bool
    ) -> None:
        self._screen = screen
        self._table = table
        self._choice = choice
        self._delay_s = delay_s
        self._with_arguments = with_arguments
        self._first = 0
        self._limit = 0
        self._processors = ProcessorUse()
        self._message = ""
        self._rows: list[Process] = []
        self._heading: list[str] = []
        self._has_colours = not os.environ.get("NO_COLOR") and curses.has_colors()
        if self._has_colours:
            curses.use_default_colors()
            curses.init_pair(1, curses.COLOR_CYAN, -1)
            curses.init_pair(2, curses.COLOR_YELLOW, -1)
        curses.curs_set(0)

    def loop(self, rounds: int) -> int:
        """Refresh and handle keys until q is pressed or `rounds` refreshes are done (0: no limit)."""
        done = 0
        while True:
            self._sample()
            done += 1
            next_at = time.monotonic() + self._delay_s
            while True:
                self._draw()
                self._screen.timeout(max(0, round((next_at - time.monotonic()) * 1000)))
                try:
                    key = self._screen.get_wch()
                except curses.error:
                    break
                if key in ("q", "Q"):
                    return 0
                if key in (" ", "\n"):
                    break
                self._handle(key)
            if rounds and done >= rounds:
                return 0

    def _sample(self) -> None:
        places = ask_places()
        self._rows = self._table.look(places, self._with_arguments)
        self._heading = summary(self._rows, _state(places), self._processors.line())

    def _draw(self) -> None:
        height, width = self._screen.getmaxyx()
        self._screen.erase()
        for number, line in enumerate(self._heading):
            self._put(number, line, 0, width)
        self._put(TABLE_LINE - 1, self._message, curses.A_BOLD, width)
        self._put(TABLE_LINE, HEADER.ljust(width), curses.A_REVERSE, width)
        rows = chosen(self._rows, self._choice)
        fits = max(0, height - TABLE_LINE - 1)
        fits = min(fits, self._limit) if self._limit else fits
        self._first = max(0, min(self._first, len(rows) - fits))
        for number, row in enumerate(rows[self._first : self._first + fits]):
            self._put(TABLE_LINE + 1 + number, row_text(row), self._style(row), width)
        self._screen.refresh()

    def _style(self, row: Process) -> int:
        if row.node > 0:
            return curses.color_pair(1) if self._has_colours else curses.A_BOLD
        if row.state == "R":
            return curses.color_pair(2) if self._has_colours else 0
        return 0

    def _put(self, line: int, text: str, attribute: int, width: int) -> None:
        try:
            self._screen.addnstr(line, 0, text, max(1, width), attribute)
        except curses.error:
            pass  # curses fails on the bottom right cell, and if the terminal shrank since we read its size

    def _handle(self, key: int | str) -> None:
        choice = self._choice
        page = max(1, self._screen.getmaxyx()[0] - TABLE_LINE - 2)
        scroll = {curses.KEY_UP: -1, curses.KEY_DOWN: 1, curses.KEY_PPAGE: -page, curses.KEY_NPAGE: page}
        self._message = ""
        if isinstance(key, int):
            self._first = 0 if key == curses.KEY_HOME else max(0, self._first + scroll.get(key, 0))
        elif key in SORT_KEYS:
            self._choice = replace(choice, sort=SORT_KEYS[key], is_reversed=False)
        elif key == "R":
            self._choice = replace(choice, is_reversed=not choice.is_reversed)
        elif key == "i":
            self._choice = replace(choice, with_idle=not choice.with_idle)
        elif key == "u":
            self._choice = replace(choice, user=self._ask("Only the user (empty: all): "))
        elif key == "/":
            self._choice = replace(choice, pattern=self._ask("Only commands with: "))
        elif key == "c":
            self._with_arguments = not self._with_arguments
            self._sample()
        elif key in ("h", "?"):
            self._help()
        elif key in ("g", "k", "r", "L", "s", "n", "W"):
            try:
                self._message = self._order(key)
            except MosixError as error:
                self._message = error.message
            except (OSError, ValueError, KeyError) as error:
                self._message = getattr(error, "strerror", None) or f"not understood: {error}"

    def _order(self, key: str) -> str:
        if key == "s":
            self._delay_s = min(3600.0, max(0.1, duration(self._ask("Seconds per refresh: "))))
            return ""
        if key == "W":
            chosen_now = {"sort": self._choice.sort, "reverse": self._choice.is_reversed, "user": self._choice.user}
            pace = {"command_line": self._with_arguments, "delay": self._delay_s, "idle": not self._choice.with_idle}
            return f"saved in {save(chosen_now | pace)}"
        if key == "n":
            self._limit = max(0, int(self._ask("Number of rows (0: as many as fit): ")))
            return ""
        prompt = {
            "g": "PID to migrate: ",
            "k": "PID to signal: ",
            "r": "PID to renice: ",
            "L": "PID to lock or unlock: ",
        }
        answer = self._ask(prompt[key])
        if not answer:
            return ""
        if not answer.isdecimal():
            return f"not a PID: {answer}"
        pid = int(answer)
        if key == "g":
            return self._migrate(pid)
        if key == "k":
            name = self._ask(f"Signal for {pid} (empty: 15): ") or "15"
            number = int(name) if name.isdecimal() else signal.Signals[f"SIG{name.upper().removeprefix('SIG')}"].value
            os.kill(pid, number)
        elif key == "r":
            os.setpriority(os.PRIO_PROCESS, pid, int(self._ask(f"Nice value of {pid}: ")))
        else:
            now = request("process.get", {"pid": pid, "cantmove": False})["lock"]
            request("process.set", {"pid": pid, "set": {"lock": int(not now)}, "cantmove": False})
        self._sample()
        return ""

    def _migrate(self, pid: int) -> str:
        text = self._ask(f"Move PID {pid} to the node (home, balance): ").lower()
        if not text:
            return ""
        to = "home" if text == "0" else text if text in ("home", "balance") else node_number(text)
        self._put(TABLE_LINE - 1, f"moving {pid} ...", curses.A_BOLD, self._screen.getmaxyx()[1])
        self._screen.refresh()
        request("migrate", {"pid": pid, "to": to}, timeout_s=MIGRATION_S)
        self._sample()
        return f"process {pid} has moved"

    def _ask(self, prompt: str) -> str:
        self._screen.move(TABLE_LINE - 1, 0)
        self._screen.clrtoeol()
        self._put(TABLE_LINE - 1, prompt, curses.A_BOLD, self._screen.getmaxyx()[1])
        self._screen.timeout(-1)
        curses.echo()
        curses.curs_set(1)
        try:
            return (
                self._screen.getstr(TABLE_LINE - 1, min(len(prompt), self._screen.getmaxyx()[1] - 2), 40)
                .decode()
                .strip()
            )
        except UnicodeDecodeError:
            return ""
        finally:
            curses.noecho()
            curses.curs_set(0)

    def _help(self) -> None:
        self._screen.erase()
        width = self._screen.getmaxyx()[1]
        for number, line in enumerate(HELP_TEXT.splitlines()):
            self._put(number, line, 0, width)
        self._screen.refresh()
        self._screen.timeout(-1)
        try:
            self._screen.get_wch()
        except curses.error:
            return


if __name__ == "__main__":
    sys.exit(main())
