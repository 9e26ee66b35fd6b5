"""Finds the rows: compiles the programs and asks each for its list.

Options of a row, separated by blanks: "root" (as root, else as the user om), "terminal" (on a terminal of its own),
"shell" (its parent is a shell, which leads the session), "forks" (the process to be moved is named by a later line),
"ends=N" (exit status, negative: signal), "before=COMMAND" (last; a shell command that root executes at home first).
"""

import subprocess
import sys
from collections.abc import Container, Sequence
from pathlib import Path

import msgspec

PROGRAMS = Path(__file__).parent / "programs"
PYTHON = "/usr/bin/python3"
GROUPS = {
    "registers": "general, vector and floating-point registers",
    "signals": "signal handlers, masks and pending signals",
    "senders": "signals sent to processes at home",
    "clocks": "clocks, timers and sleeps",
    "vdso": "the vdso, also between different kernels",
    "usage": "CPU time",
    "threads": "threads and their synchronisation",
    "memory": "memory contents, layout and mappings",
    "ipc": "System V IPC",
    "semaphores": "POSIX semaphores shared with a parent at home",
    "files": "open files",
    "locks": "file locks",
    "filesystem": "names, permissions and limits of the file system",
    "watches": "inotify",
    "paths": "deleted files and unusual paths",
    "namesakes": "open files that are replaced or rotated at home",
    "devices": "devices and /proc",
    "pipes": "pipes to processes at home",
    "lying": "unread data in pipes during a move",
    "order": "order between file changes and messages",
    "queues": "internal pipes and event descriptors",
    "transfers": "long blocking reads and writes",
    "terminals": "terminals and pseudo-terminals",
    "screens": "interactive programs and job control",
    "sockets": "socket pairs, listeners and descriptor passing",
    "unix": "unix sockets connected to processes at home",
    "network": "basic TCP and UDP",
    "internet": "TCP clients and servers, and IPv6",
    "streams": "TCP data in transit, and half-closed connections",
    "servers": "forking servers and the choice of ports",
    "datagrams": "UDP and multicast",
    "options": "socket options",
    "inherited": "sockets shared with a parent at home",
    "plumbing": "pipes shared with a parent at home",
    "rivals": "files used at home and away at the same time",
    "trees": "process trees, fork and exec",
    "kinship": "process groups, subreapers and parent-death signals",
    "stopped": "stopped processes",
    "rejoined": "a parent that moves while its child is away",
    "identity": "ids, names and scheduling attributes",
    "rights": "credentials and capabilities",
    "limits": "processes close to their resource limits",
    "exits": "exit statuses, tracing and vfork",
}
"""The subject of each group of rows.  A group is one program in PROGRAMS."""
ORDER = tuple(GROUPS)


class Row(msgspec.Struct, frozen=True):
    """One property and the program that checks it."""

    group: str
    name: str
    options: tuple[str, ...]
    holds: str
    before: str = ""

    @property
    def title(self) -> str:
        """GROUP/NAME, as given to --row."""
        return f"{self.group}/{self.name}"

    @property
    def user(self) -> str | None:
        """The user that runs the row; None for root."""
        return None if "root" in self.options else "om"

    @property
    def ends(self) -> int:
        """The exit status it must end with."""
        return next((int(word[5:]) for word in self.options if word.startswith("ends=")), 0)


def build(directory: Path, options: Sequence[str] = (), groups: Container[str] = ORDER) -> None:
    """Compile and copy the programs of `groups` into `directory`, which is made; `options` are for gcc.  Blocks."""
    directory.mkdir(parents=True, exist_ok=True)
    for source in sorted(PROGRAMS.iterdir()):
        if source.suffix == ".py":
            (directory / source.name).write_bytes(source.read_bytes())
        elif source.suffix == ".c" and source.stem in groups:
            target = directory / source.stem
            command = ["gcc", "-O1", "-Wall", "-Wextra", "-pthread", *options, "-o", str(target), str(source), "-lm"]
            newest = max(source.stat().st_mtime, (PROGRAMS / "conformance.h").stat().st_mtime)
            if not target.exists() or target.stat().st_mtime < newest:
                subprocess.run(command, check=True, timeout=120)


def command_of(group: str, name: str, directory: str) -> list[str]:
    """The command line that runs a row of a program in `directory`."""
    compiled = (PROGRAMS / f"{group}.c").exists()
    return [f"{directory}/{group}", name] if compiled else [PYTHON, f"{directory}/{group}.py", name]


def all_rows(directory: Path, groups: Container[str] = ORDER) -> list[Row]:
    """Every row of the `groups` built in `directory`, in the order of the table.  Blocks."""
    rows: list[Row] = []
    for group in ORDER:
        if group not in groups or not list(PROGRAMS.glob(f"{group}.*")):
            continue
        listed = subprocess.run(
            command_of(group, "--list", str(directory)), check=True, capture_output=True, text=True, timeout=60
        )
        for line in listed.stdout.splitlines():
            name, options, holds = line.split("\t")
            words, _, before = options.partition("before=")
            rows.append(Row(group, name, tuple(words.split()), holds, before))
    return rows


def chosen(rows: list[Row], patterns: list[str]) -> list[Row]:
    """The rows named by GROUP or GROUP/NAME; all without any.  Exits with a message when a name is unknown."""
    for pattern in patterns:
        if not any(pattern in (row.group, row.title) for row in rows):
            sys.exit(f"no row {pattern}")
    return [row for row in rows if not patterns or row.group in patterns or row.title in patterns]
