"""The directories `pid/PID/`, `decay/` and `remote/PID/` of the hpc tree: per-process files.

Names, modes and formats are openMosix's. User space cannot add files to /proc, so /proc/PID/where is pid/PID/where
here. A write that requests a move returns at once: a process may request its own move, and must not be blocked in the
daemon when it is frozen.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Iterable

from omdiscd.admin import process_facts
from omdiscd.admin.interfaces import GuestHere, MoveTarget
from omdiscd.admin.service import AdminService
from omdiscd.control.pid_namespace import is_nested, other_pid_namespace
from omdiscd.core.admin import improper
from omdiscd.core.admin_process import DECAY_TYPES
from omdiscd.hpc.guest_texts import identity_text, statm_text, stats_text
from omdiscd.hpc.order import must_be_one, numbers, one, words
from omdiscd.hpc.tree import File, Fixed, Numbered, TreeEntry, Visitor
from omprotocol.errors import MosixError
from omprotocol.node_names import is_host, parse_number
from omprotocol.printable_text import printable
from omprotocol.static_map import MAX_NODE

_PLAIN_SETTINGS = ("sigmig", "disclosure", "selected", "migfilter", "migpolicy", "miggroup")


class _ByPid(Numbered):
    """A directory of processes, which keeps a visitor in another PID namespace from acting on the wrong one.

    One outside the daemon's namespace may read, as it may read this node's /proc.  `self` is right for everyone.
    """

    def names(self, visitor: Visitor) -> Iterable[str]:
        return () if is_nested(visitor.pid) else super().names(visitor)

    def entry(self, name: str, visitor: Visitor) -> TreeEntry | None:
        if name.isdecimal() and is_nested(visitor.pid):
            raise other_pid_namespace()
        found = super().entry(name, visitor)
        return found.read_only() if visitor.pid == 0 and isinstance(found, Fixed) else found


def pid_directory(service: AdminService) -> Numbered:
    """`pid/`: one directory per local process, and `self` for the calling process."""
    return _ByPid(
        process_facts.all_pids,
        process_facts.exists,
        lambda pid: _process(service, pid),
        self_name="self",
    )


def _process(service: AdminService, pid: int) -> Fixed:
    processes, migration = service.processes, service.migration
    try:
        owner = process_facts.owner(pid)
    except MosixError:
        owner = 0

    def setting(name: str) -> File:
        def write(visitor: Visitor, text: str) -> None:
            line = _numbered(service, name, text) if name == "selected" else text
            _set(service, visitor, pid, name, one(name, line))

        return File(
            0o644,
            read=lambda _v: f"{int(getattr(processes.rules(pid), name))}\n",
            write=write,
            uid=owner,
        )

    def set_mignodes(visitor: Visitor, text: str) -> None:
        _set(service, visitor, pid, "mignodes", numbers("mignodes", _numbered(service, "mignodes", text)))

    async def cantmove(_visitor: Visitor) -> str:
        reasons = await _uninterrupted(processes.reasons(pid))
        return printable(", ".join(reasons)) + "\n" if reasons else ""

    files = {
        "where": File(0o444, read=lambda _v: f"{processes.where(pid)}\n", uid=owner),
        "nmigs": File(0o444, read=lambda _v: f"{migration.nmigs(pid)}\n", uid=owner),
        "lock": setting("lock"),
        "cantmove": File(0o444, read=cantmove, uid=owner),
        "goto": File(0o222, write=lambda v, text: _go(service, v, pid, "goto", text), uid=owner),
        "migrate": File(0o200, write=lambda v, text: _go(service, v, pid, "migrate", text), uid=owner),
        "mignodes": File(
            0o644,
            read=lambda _v: " ".join(map(str, sorted(processes.rules(pid).mignodes))) + "\n",
            write=set_mignodes,
            uid=owner,
        ),
    }
    return Fixed(files | {name: setting(name) for name in _PLAIN_SETTINGS})


def decay_directory(service: AdminService) -> Fixed:
    """`decay/`: the decay settings of the calling process."""
    processes = service.processes

    def kind(name: str) -> File:
        return File(
            0o666,
            read=lambda v: f"{int(processes.rules(process_facts.process_of(v.pid)).decay == name)}\n",
            write=lambda v, text: _set(service, v, v.pid, name, one(name, text)),
        )

    def flag(name: str) -> File:
        return File(
            0o666,
            read=lambda v: f"{int(getattr(processes.rules(process_facts.process_of(v.pid)), name))}\n",
            write=lambda v, text: _set(service, v, v.pid, name, one(name, text)),
        )

    def read_own(visitor: Visitor) -> str:
        rules = processes.rules(process_facts.process_of(visitor.pid))
        return f"{rules.own_rate} {rules.own_interval_s}\n" if rules.decay == "own" else "0\n"

    def clear(visitor: Visitor, text: str) -> None:
        must_be_one("clear", text)
        processes.check_owner(process_facts.process_of(visitor.pid), visitor.uid, visitor.is_admin)
        service.clear_statistics(process_facts.process_of(visitor.pid))

    files = {name: kind(name) for name in DECAY_TYPES if name != "own"}
    files |= {name: flag(name) for name in ("inherit", "exec", "execonce")}
    files["own"] = File(
        0o666,
        read=read_own,
        write=lambda v, text: _set(service, v, v.pid, "own", numbers("own", text, 2)),
    )
    files["clear"] = File(0o222, write=clear)
    return Fixed(files)


def remote_directory(service: AdminService) -> Numbered:
    """`remote/`: the guests present here."""
    migration = service.migration

    def guest_of(pid: int) -> GuestHere | None:
        return next((guest for guest in migration.guests() if guest.pid == pid), None)

    def make(pid: int) -> Fixed:
        guest = guest_of(pid)
        return Fixed({}) if guest is None else _guest(service, guest)

    return _ByPid(lambda: [guest.pid for guest in migration.guests()], lambda pid: guest_of(pid) is not None, make)


def _guest(service: AdminService, guest: GuestHere) -> Fixed:
    def go(visitor: Visitor, text: str) -> None:
        to = _destination(service, "goto", text)
        if not visitor.is_admin and visitor.uid != process_facts.owner(guest.pid):
            raise MosixError("permission", f"Permission denied: guest {guest.pid} belongs to another user.", 3)
        service.start_move_of_guest(guest.pid, to)

    return Fixed(
        {
            "from": File(0o444, read=lambda _v: f"{guest.home}\n"),
            "identity": File(0o444, read=lambda _v: identity_text(guest)),
            "stats": File(0o444, read=lambda _v: stats_text(guest.pid)),
            "statm": File(0o444, read=lambda _v: statm_text(guest.pid)),
            "goto": File(0o222, write=go),
        }
    )


def _set(service: AdminService, visitor: Visitor, pid: int, name: str, value: object) -> None:
    service.processes.set(process_facts.process_of(pid), name, value, visitor.uid, visitor.is_admin)


async def _go(service: AdminService, visitor: Visitor, pid: int, name: str, text: str) -> None:
    to = _destination(service, name, text)
    service.processes.check_owner(pid, visitor.uid, visitor.is_admin)
    await _uninterrupted(service.check_move(pid, to))
    service.start_move(pid, to)


async def _uninterrupted[Result](work: Awaitable[Result]) -> Result:
    """Only a fatal signal ends a survey, because programs do not expect EINTR from these files."""
    survey = asyncio.ensure_future(work)
    while not survey.done():
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.wait([survey])
    return survey.result()


def _numbered(service: AdminService, name: str, text: str) -> str:
    """Replace host names, addresses and non-decimal numbers in the line by decimal node numbers."""

    def number(word: str) -> str:
        if not is_host(word):
            return word if (value := parse_number(word)) is None else str(value)
        try:
            return str(service.find_node(word))
        except MosixError as error:
            raise improper(name, error.message) from None

    return " ".join(map(number, words(text)))


def _destination(service: AdminService, name: str, text: str) -> MoveTarget:
    node = one(name, _numbered(service, name, text))
    if node == 0:
        return "home"
    if node == -1:
        return "balance"
    if not 1 <= node <= MAX_NODE:
        raise improper(name, "a node number, 0 (home) or -1 (balance) is expected")
    return node
