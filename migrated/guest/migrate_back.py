"""The body and its descendants, stopped and readable, while their originals are refilled at home.

They are held by ptrace from `take` until `release` (they go on here) or `kill` (they live at home now).
"""

from __future__ import annotations

import contextlib
import os

from migrated.core.errors import ProcessGone
from migrated.core.recall import RUNS_32_BIT
from migrated.guest.migrate_on import Stays, freeze_settled, offsets_of
from migrated.guest.relays import GuestRelays
from migrated.guest.syscall_dispatch import GuestCalls
from migrated.inplace.sessions import read_kin
from migrated.inplace.snapshot import BodySnapshot, encode_state
from migrated.jail.jail import Jail
from migrated.linux import kernel_features
from migrated.linux.kernel_features import Feature
from migrated.linux.socket_options import Option, read_options
from migrated.probe.fds import socket_links
from migrated.probe.forked_memory import read_forked_memory
from migrated.probe.maps import own_id, read_stat, read_status
from migrated.probe.pending_connects import has_callers
from migrated.probe.reserved_memory import PAGEMAP_LIMIT_BYTES, reserved_reason
from migrated.probe.sched_attributes import read_attributes
from migrated.probe.socket_state import OpenSocket, copy_socket, quiet_sockets
from migrated.probe.status import EXIT_CODE, companions, is_32_bit
from migrated.probe.sysv_ipc import would_lose_objects
from migrated.probe.timed_waits import Wait
from migrated.ptrace.fd_state import find_shared
from migrated.ptrace.restart_registers import with_time_left
from migrated.ptrace.short_transfers import go_on
from migrated.resources.files.memfd import read_memories
from migrated.resources.inet.guest import GuestNetwork
from migrated.resources.pipes.internal import filled_pipes
from migrated.resources.tasks.signals_guest import until_passed
from migrated.resources.tty.internal_ptys import MASTERS, fill_own_terminals, take_own_terminals
from migrated.resources.unix.internal import bytes_in, read_pipes, read_sockets
from migrated.survey.retry import until_asleep, until_settled
from migrated.wire.link import Link
from migrated.wire.messages import Captured, Failed, OwnTerminal, Pages, PagesEnd
from omprotocol.errors import MosixError

_OWN_BYTES_MAX = 8 << 20
"""Of what they have for themselves: it must go into one message.  With more they come home behind their deputies."""
_CALL_TRIES = 5
"""To find a moment at which nobody waits for them to accept a call, which home could not make again."""


class GuestCapture:
    """A stopped family, the body first."""

    def __init__(self, snapshots: dict[int, BodySnapshot], zombies: dict[int, int], *, is_called: bool) -> None:
        """`snapshots`: by PID on this machine; `zombies`: PID in the jail -> wait status; `is_called`: whether somebody
        waits for them to accept a call at a unix socket.
        """
        self._is_called = is_called
        self._snapshots = snapshots
        self._zombies = zombies
        self._terminals: dict[str, OwnTerminal] = {}

    @classmethod
    async def take(cls, jail: Jail, body: int, network: GuestNetwork, calls: GuestCalls) -> GuestCapture:
        """Stop everybody at one moment; `body` is its PID on this machine.

        Raises MosixError, OSError, TimeoutError with all of them running on.
        """
        if not kernel_features.has(Feature.PAGEMAP_SCAN) and (
            why := reserved_reason(jail.family(), PAGEMAP_LIMIT_BYTES)
        ):
            raise Stays(why)
        await until_passed(jail)  # or a signal would end with the body, also one that lets it go on
        waits = await freeze_settled(jail, body, calls)
        for _ in range(_CALL_TRIES):
            if not network.is_unsettled(jail.family()):
                break
            go_on(jail.family(), jail, waits)
            await until_settled(network.is_unsettled, jail.family())
            waits = await freeze_settled(jail, body, calls)
        is_called = has_callers(jail.family(), network.asking)
        everyone = [body, *(pid for pid in jail.family() if pid != body)]
        living = [pid for pid in everyone if read_stat(pid)[0] not in "ZX"]
        if any(map(is_32_bit, living)):  # reading its state takes 64-bit system calls, which would kill it
            go_on(jail.family(), jail, waits)
            raise Stays(RUNS_32_BIT)
        zombies = _zombies(living)
        until_asleep(living)
        kin = read_kin({*living, *(child for pid in living for child in companions(pid))})
        forked = read_forked_memory(living)
        snapshots = BodySnapshot.of_family(living, jail)
        snapshots[body].state.forked = forked
        snapshots[body].state.kin = kin
        _go_on_waiting(snapshots, waits)
        return cls(snapshots, zombies, is_called=is_called)

    async def message(self, relays: GuestRelays, network: GuestNetwork) -> Captured:
        """What home needs first; posts what the family has written, and takes what it has not read."""
        await network.said()
        datagrams = network.take_datagrams(self._snapshots)
        relays.drain_output()
        groups = {os.getpgid(pid): _own_number(pid, "NSpgid") for pid in self._snapshots}
        unread = relays.take_unread(self._snapshots)
        holders = [pid for pid, one in self._snapshots.items() if any(f.link in MASTERS for f in one.state.files)]
        self._terminals = take_own_terminals(holders, groups)
        states = {pid: snapshot.state for pid, snapshot in self._snapshots.items()}
        find_shared(states)
        first, *members = map(encode_state, states.values())
        sockets: dict[str, OpenSocket] = {}
        options: dict[str, list[Option]] = {}
        filled: set[str] = set()
        files = {pid: state.files for pid, state in states.items()}
        links = relays.links(file for entries in files.values() for file in entries)
        for pid, entries in files.items():
            filled |= filled_pipes(pid, entries)
            numbers = {file.link: file.fd for file in entries if file.kind == "socket"}
            sockets |= quiet_sockets(pid, numbers)
            for link, number in socket_links(pid).items():
                with copy_socket(pid, number) as sock:
                    options[link] = read_options(sock)
        pipes, socks = read_pipes(files, links.values()), read_sockets(files, links.values(), relays.known_sockets())
        if (said_bytes := bytes_in([*pipes, *socks])) > _OWN_BYTES_MAX:
            pipes, socks, said_bytes = [], [], 0
        return Captured(
            state=first,
            unread=unread,
            offsets=offsets_of(next(iter(self._snapshots))),
            links=links,
            members=members,
            zombies=self._zombies,
            attributes=read_attributes(self._snapshots),
            processors=os.cpu_count() or 1,
            terminals=self._terminals,
            foreground=groups.get(os.tcgetpgrp(relays.master), 0) if relays.master >= 0 else 0,
            filled_pipes=sorted(filled),
            sockets=sockets,
            system_v=would_lose_objects(list(self._snapshots)),
            datagrams=datagrams,
            calls=network.waiting_calls() + self._is_called,
            options=options,
            own_pipes=pipes,
            own_sockets=socks,
            own_memory=read_memories(states, _OWN_BYTES_MAX - said_bytes),
        )

    async def send_pages(self, link: Link) -> None:
        """Send all of the memory, or say why not: they go on here then.  Raises LinkLost."""
        told: set[tuple[int, int]] = set()
        try:
            for snapshot in self._snapshots.values():
                for address, data in snapshot.pages(told):
                    await link.send(Pages(address=address, data=bytes(data), pid=snapshot.state.pid))
        except OSError as error:
            await link.send(Failed(f"its memory could not be read ({error})"))
        else:
            await link.send(PagesEnd())

    def release(self) -> None:
        """Let them go on."""
        for pid in self._snapshots if self._terminals else ():
            with contextlib.suppress(MosixError, OSError):  # its modes are lost, not its life
                fill_own_terminals(pid, self._terminals)
        self._end(kill=False)

    def kill(self) -> None:
        """End them."""
        self._end(kill=True)

    def _end(self, *, kill: bool) -> None:
        for snapshot in self._snapshots.values():
            snapshot.release(kill=kill)
        self._snapshots = {}


def _go_on_waiting(snapshots: dict[int, BodySnapshot], waits: list[Wait]) -> None:
    """Give calls that are begun again, at home or here, the time they have left."""
    by_thread = {(wait.pid, wait.own_tid): wait for wait in waits}
    for pid, snapshot in snapshots.items():
        snapshot.waits = waits
        for thread in snapshot.state.threads:
            if (wait := by_thread.get((pid, thread.tid))) is not None:
                thread.registers = with_time_left(thread.registers, wait)


def _zombies(living: list[int]) -> dict[int, int]:
    """PID in the jail -> wait status of the children of `living` that nobody has waited for."""
    found = {}
    for child in (child for pid in living for child in companions(pid)):
        with contextlib.suppress(ProcessGone):
            fields = read_stat(child)
            if fields[0] == "Z":
                found[_own_number(child, "NSpid")] = int(fields[EXIT_CODE])
    return found


def _own_number(pid: int, what: str) -> int:
    """A number of a process as it sees it itself."""
    return own_id(read_status(pid), what)
