"""The command `mps`: the system's ps with an extra column for the node on which each process runs.

This module adds that column and openMosix's --ominfo and --ominfol formats. All other options are passed to ps
unchanged, so mps supports whatever the installed ps does.
"""

import contextlib
import os
import re
import subprocess
import sys
from collections.abc import Sequence
from typing import Any

from moscmd.command import VERSION, print_json, printable, run
from moscmd.process_places import Places, ProcessPlace, ask_places
from moscmd.process_use import use_of, with_fields
from moscmd.ps_columns import WORD, cells, field_of
from moscmd.table import aligned
from omprotocol.at_home import require_home
from omprotocol.checkpoint_list import protection_notice
from omprotocol.control import request
from omprotocol.errors import EXIT_USAGE, MosixError
from omprotocol.recovery_notices import kept_files_notice

EXIT_NO_PS = 127
COLUMN = "N#"
COLUMN_WIDTH = 5
TTY_WIDTH = 8
"""Width of ps's TTY column, which is left-aligned."""
OMINFO = ("user", "comm", "pid")
OMINFOL = ("user", "comm", "pid", "ppid", "pri", "ni", "pcpu", "pmem", "size", "rss", "stat", "start_time", "time")
_CELLS = re.compile(r"[^\n\t]+")
"""The output of ps without its own separators."""
_BY_PID = re.compile(r"(-?[pq]|--(quick-)?pid=?)[\d,]*")
_USE = re.compile(r"time|[%p]cpu|[%p]mem|rss")
_NO_TITLE, _NO_HEADER = re.compile(r"=(?=[, ]|$)"), re.compile("--no-?head")
_PID_WIDTH = 10
SORT_KEYS = ("node", "where", "nmigs", "lock", "cantmove", "cant")
HELP = """Show processes like ps, and on which node each runs (column N#; 0: here, -1: openMosix is off).
Guests from other nodes are left out.

Examples:
  mps aux               all processes
  mps -ef --forest      all of them as a tree
  mps --ominfo -e       node, migrations, lock, and why a process cannot move
  mps --ominfo -e --sort=node

usage: mps [ps options] [--ominfo|--ominfol] [--recovery] [--sort=node|nmigs|lock|cantmove] [--json]

options of mps:
  --ominfo    USER COMMAND PID NODE NMIGS LOCK CANTMOVE
  --ominfol   the same with PPID, priority, CPU, memory and times
  --recovery  add REPEAT and WHY_LOST: what the loss of its host would mean; implies --ominfo
  --sort=KEY  the keys of ps, and node (where), nmigs, lock, cantmove (cant); -KEY reverses
  --json      facts of --ominfol as one JSON object
  --version   show the version
  --help      show this help; for ps's own options see ps(1)
"""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command; returns its exit status, which is ps's own unless mps itself fails."""
    return run("mps", _mps, arguments)


def _mps(arguments: Sequence[str]) -> int:
    if "--help" in arguments:
        print(HELP, end="")
        return 0
    if "--version" in arguments:
        print(f"mps (openMosix) {VERSION}")
        return 0
    require_home()
    own = [word for word in arguments if word in ("--ominfo", "--ominfol", "--recovery", "--json")]
    rest = [word for word in arguments if word not in own]
    if own:
        is_long = "--ominfo" not in own and set(own) != {"--recovery"}
        return _ominfo(rest, is_long, "--json" in own, with_recovery="--recovery" in own)
    order, rest = _own_sort(rest)
    listed = titled = _ps(rest)
    if not listed.returncode and "PID" not in _lines(listed.stdout)[0].split() and any(map(_USE.search, rest)):
        titled = _ps([f"-opid:{_PID_WIDTH}", *(_NO_TITLE.sub("", word) for word in rest if not _NO_HEADER.match(word))])
        if titled.stdout.split()[:1] != ["PID"]:  # it has an option that excludes a format or a header
            titled = listed
    shown = [pid for pid, _ in _pids_and_lines(_lines(titled.stdout)) if pid is not None]
    places = _ask_places(rest, shown, with_cantmove="cant" in order)
    if titled is listed:
        text = with_column(listed.stdout, places, order)
    else:
        text = _without_column(_lines(listed.stdout)[0], _lines(titled.stdout), places)
    print(_CELLS.sub(lambda found: printable(found[0]), text), end="", flush=True)
    _print_notices(places, with_ended=False)
    return listed.returncode


def _ask_places(arguments: list[str], shown: list[int], *, with_cantmove: bool) -> Places:
    """Unless the processes were chosen by PID, there are also notices about others."""
    places = ask_places(with_cantmove, shown, only_shown=any(map(_BY_PID.fullmatch, arguments)))
    if places.failure and places.has_daemon:
        print(f"mps: it is not known where the processes run. {printable(places.failure)}", file=sys.stderr)
    return places


def _print_notices(places: Places, *, with_ended: bool) -> None:
    """Name the jobs that stand still, and the files that rollbacks have kept.  `with_ended`: of ended jobs too."""
    notices = list(filter(None, map(places.waiting_notice, places.by_pid)))
    notices += [
        f"process {pid} is paused: this node is short of memory. It goes on when it has moved, or when memory is free."
        for pid, place in places.by_pid.items()
        if place.is_paused
    ]
    notices += [f"process {pid} is {notice}" for pid, notice in _unprotected_jobs(places).items()]
    for kept in places.kept_files:
        if with_ended or places.of(kept.pid).kept_in == kept.path:
            notices.append(kept_files_notice(kept.pid, kept.path))
    for notice in notices:
        print(f"mps: {printable(notice)}", file=sys.stderr)


def _unprotected_jobs(places: Places) -> dict[int, str]:
    """By PID, why each job of `mosrun --checkpoint` is not protected."""
    with contextlib.suppress(MosixError):  # the list of processes is still worth showing
        jobs = [] if places.failure else request("checkpoint.list")["jobs"]
        return {job["pid"]: notice for job in jobs if (notice := protection_notice(job))}
    return {}


def with_column(text: str, places: Places, order: str = "") -> str:
    """Insert the node column into the output of ps, after TTY or else after PID, and leave out guests.

    `order` is one of SORT_KEYS, prefixed with "-" for descending order. If it is empty, ps's order is kept.
    """
    lines = _lines(text)
    titles = list(WORD.finditer(lines[0]))
    if all(title[0] != "PID" for title in titles):
        return text
    out, rows = [_insert(lines[0], titles, COLUMN)], _pids_and_lines(lines)
    if order:
        rows.sort(key=lambda row: _place_value(places, row[0], order.lstrip("+-")), reverse=order[0] == "-")
    for pid, line in rows:
        if pid is None:
            out.append(_insert(line, titles, ""))
        elif not _is_left_out(pid, places):
            out.append(_insert(_with_use(line, titles, pid, places), titles, str(places.node(pid))))
    return "\n".join(out) + "\n"


def _without_column(first_line: str, titled: list[str], places: Places) -> str:
    """The output for a format without the title PID, such as `-o time=`, which gets no node column.

    `first_line`: of ps for that format.  `titled`: its lines with all titles, and with a first column for the PID.
    """
    titles = list(WORD.finditer(titled[0]))
    has_header = bool(set(first_line.split()) & {title[0] for title in titles})
    rows = [(pid, line) for pid, line in _pids_and_lines(titled) if pid is not None and not _is_left_out(pid, places)]
    lines = [_with_use(line, titles, pid, places)[_PID_WIDTH + 1 :] for pid, line in rows]
    return "".join(f"{line}\n" for line in [first_line] * has_header + lines)


def _with_use(line: str, titles: list[re.Match[str]], pid: int, places: Places) -> str:
    use = use_of(places.of(pid), pid)
    return with_fields(line, {title: field for title in use if (field := field_of(line, titles, title))}, use)


def _pids_and_lines(lines: list[str]) -> list[tuple[int | None, str]]:
    """The lines after the header, each with its PID if it has one."""
    titles = list(WORD.finditer(lines[0]))
    fields = ((field_of(line, titles, "PID"), line) for line in lines[1:])
    return [(int(field[0]) if field and field[0].isdecimal() else None, line) for field, line in fields]


def _lines(text: str) -> list[str]:
    """Only a newline ends a row.  ps lets other separators of lines, such as U+2028, through in a name."""
    return text.removesuffix("\n").split("\n")


def _is_left_out(pid: int, places: Places) -> bool:
    """While jobs are away, a process that has ended since ps saw it may have been one of them, or its helper."""
    has_ended = places.earlier is not None and pid not in places.by_pid and not os.path.exists(f"/proc/{pid}")
    return places.hides(pid) or (has_ended and any(place.where for place in places.by_pid.values()))


def _insert(line: str, titles: list[re.Match[str]], text: str) -> str:
    terminal = next((title for title in titles if title[0] == "TTY"), None)
    field = field_of(line, titles, "TTY" if terminal else "PID")
    end = field.end() if field else len(line)
    if terminal and field:  # go on to the end of its padding, but leave one blank
        blanks = len(line[end:]) - len(line[end:].lstrip(" "))
        padding = max(0, terminal.start() + TTY_WIDTH - cells(line[:end]))
        end += min(padding, blanks - 1) if line[end:] else padding
    return f"{line[:end]:<{end}} {text:>{COLUMN_WIDTH}}{line[end:]}"


def _ominfo(arguments: list[str], is_long: bool, as_json: bool, *, with_recovery: bool) -> int:
    own_sort, rest = _own_sort(arguments)
    names = OMINFOL if is_long else OMINFO
    plain = [name for name in names if name not in ("user", "comm")]
    listed = _ps([*rest, "-ww", *(f"-o{name}=" for name in (*plain, f"user:{_USER_WIDTH}", "comm"))])
    if listed.returncode and not listed.stdout:
        return listed.returncode
    rows = [_fields(line, names, plain) for line in _lines(listed.stdout) if line.strip()]
    places = _ask_places(rest, [int(row["pid"]) for row in rows if row["pid"].isdecimal()], with_cantmove=True)
    rows = [_row(row, places) for row in rows]
    rows = [row for row in rows if not (row["pid"].isdecimal() and _is_left_out(int(row["pid"]), places))]
    if own_sort:
        rows.sort(key=lambda row: _sort_value(row, own_sort.lstrip("+-")), reverse=own_sort.startswith("-"))
    if as_json:
        unprotected = {str(pid): notice for pid, notice in _unprotected_jobs(places).items()}
        print_json("processes", [row | {"unprotected": unprotected.get(row["pid"], "")} for row in rows])
    else:
        print(_table(rows, names, with_recovery=with_recovery), flush=True)
        _print_notices(places, with_ended=with_recovery)
    return listed.returncode


_USER_WIDTH = 64
_TRUE_USE = {"time": "TIME", "pcpu": "%CPU", "rss": "RSS", "pmem": "%MEM"}


def _own_sort(arguments: list[str]) -> tuple[str, list[str]]:
    """Split off the --sort options that only mps knows. Returns the last such key (or "") and the other arguments."""
    require_home()
    own = [word for word in arguments if word.startswith("--sort=") and word[7:].lstrip("+-") in SORT_KEYS]
    return own[-1][7:] if own else "", [word for word in arguments if word not in own]


def _place_value(places: Places, pid: int | None, key: str) -> Any:
    place = ProcessPlace() if pid is None else places.of(pid)
    values = {"nmigs": place.nmigs, "lock": place.lock, "cantmove": place.movability, "cant": place.movability}
    return values.get(key, place.where)


def _fields(line: str, names: tuple[str, ...], plain: list[str]) -> dict[str, Any]:
    """A line has the `plain` columns first.  The user and the name, which can have blanks, come last."""
    *words, rest = line.split(None, len(plain))
    found = dict(zip(plain, words, strict=False))
    user, _, name = rest.partition("  ")  # ps pads the user's name
    found |= {"user": user, "comm": name.strip()}
    return {name: found.get(name, "") for name in names}


def _row(row: dict[str, Any], places: Places) -> dict[str, Any]:
    place: ProcessPlace = places.of(int(row["pid"])) if row["pid"].isdecimal() else ProcessPlace()
    node = places.node(int(row["pid"])) if row["pid"].isdecimal() else 0
    if place.cpu_s is not None or place.rss_bytes is not None:
        use = use_of(place, int(row["pid"]))
        row |= {name: use[title] for name, title in _TRUE_USE.items() if name in row and title in use}
    return row | {
        "node": node,
        "nmigs": place.nmigs,
        "lock": int(place.lock),
        "waiting": place.is_waiting,
        "paused": place.is_paused,
        "repeat_s": place.repeat_s,
        "why_lost": place.why_lost,
        "why_lost_code": place.why_lost_code,
        "kept_in": place.kept_in,
        "cantmove": "unknown" if places.failure else place.movability,
    }


def _sort_value(row: dict[str, Any], key: str) -> Any:
    return row[{"where": "node", "cant": "cantmove"}.get(key, key)]


def _table(rows: list[dict[str, Any]], names: tuple[str, ...], *, with_recovery: bool) -> str:
    titles = {"start_time": "START", "comm": "COMMAND", "pcpu": "%CPU", "pmem": "%MEM", "repeat_s": "REPEAT"}
    columns = [*names, "node", "nmigs", "lock", "cantmove", *(("repeat_s", "why_lost") if with_recovery else ())]
    shown = [[titles.get(name, name.upper()) for name in columns]]
    for row in rows:
        cells = [printable(str(row[name])) for name in columns]
        cells[columns.index("node")] = "HOME" if row["node"] == 0 else str(row["node"])
        if with_recovery:
            repeat = "-" if row["repeat_s"] is None else f"{row['repeat_s']:.0f}s"
            cells[-2:] = repeat, printable(row["why_lost"])
        shown.append(cells)
    left = {"user", "comm", "stat", "cantmove", "why_lost"}
    return "\n".join(aligned(shown, {at for at, name in enumerate(columns) if name in left}, " "))


def _ps(arguments: list[str]) -> subprocess.CompletedProcess[str]:
    environment = dict(os.environ)
    if sys.stdout.isatty() and "COLUMNS" not in environment:
        environment["COLUMNS"] = str(max(20, os.get_terminal_size().columns - COLUMN_WIDTH - 1))
    try:
        listed = subprocess.run(
            ["ps", *arguments], stdout=subprocess.PIPE, text=True, errors="replace", env=environment, check=False
        )
    except FileNotFoundError:
        raise MosixError("no-ps", "the program ps is not installed (package procps)", EXIT_NO_PS) from None
    except ValueError as error:
        raise MosixError("usage", str(error), EXIT_USAGE) from None
    return listed


if __name__ == "__main__":
    sys.exit(main())
