"""Terminals in the guest shim.

The relay terminal is made by the jail if it can have the same number as at home, and by the shim otherwise.
"""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Mapping, Sequence

from migrated.jail.messages import (
    SetForeground,
)
from migrated.linux.credentials import give_to
from migrated.linux.procfs import read_proc
from migrated.probe.maps import own_id, read_status
from migrated.ptrace.tracee import Tracee
from migrated.relay.guest_end import GuestRelay
from migrated.relay.messages import Broken, EndOfInput
from migrated.relay.termios import open_relay, packet_mode, peer_of, write_size
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.resources.tty.controlling import take_terminal
from migrated.resources.tty.internal_ptys import (
    MASTERS,
    emptied_terminals,
    read_internal_terminals,
    refill_terminals,
    terminals_of_leaders,
)
from migrated.resources.tty.messages import (
    CONTENTS_KIND,
    InternalTerminals,
    RelayedTerminal,
    TerminalContents,
    TerminalFlags,
    TerminalSet,
)
from migrated.resources.tty.relay_terminal import RelayTerminal
from migrated.resources.tty.status_flags import reopen_terminal, unusual_flags
from migrated.wire.messages import Message
from omprotocol.errors import MosixError
from omprotocol.job_mark import CHECKPOINTED_VARIABLE
from omprotocol.timeouts import scaled

_STOPPING_S = scaled(5.0)
"""The time that the stop for a checkpoint has to reach this host, before writes to the terminal fail."""


class GuestTerminal(GuestSide):
    handles = (TerminalSet, EndOfInput, Broken)
    relayed = ("tty", CONTENTS_KIND)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._relays = guest.relays
        self._terminal: RelayTerminal | None = None
        specs = [spec for spec in arrival.prepare.relays if spec.kind == "tty"]
        arrival.needs.terminal_keys = [spec.key for spec in specs]
        if specs and arrival.prepare.jail.get("tty_index") is None:
            self._adopt(arrival, *open_relay())
            arrival.needs.terminal_fd = self._relays.slave

    async def before_body(self, arrival: Arrival) -> None:
        jail = self.guest.jail
        if jail.spec.tty_index is not None:
            master, jail.tty_master_fd = jail.tty_master_fd, None
            if master is None:
                raise MosixError("no-terminal", "its terminal could not be made")
            packet_mode(master)
            self._adopt(arrival, master, peer_of(master))
        jail.terminal_fd = self._relays.master

    def at_barrier(self, arrival: Arrival) -> None:
        refill_terminals(arrival.host_pids, arrival.prepare.section(TerminalContents))
        state = arrival.prepare.section(RelayedTerminal).terminal
        if state is not None and self._terminal is not None:
            self._terminal.set_modes(state)

    def adjust(self, arrival: Arrival, held: Mapping[int, Sequence[Tracee]]) -> None:
        spec = self.guest.jail.spec
        if spec.leads_terminal:
            take_terminal(held[self.guest.body][0], self._relays.slave, spec.foreground_pgid)
        if not arrival.is_confined and (unusual := arrival.prepare.section(TerminalFlags).terminal_flags):
            give_to(self._relays.slave, spec.uid)
            for pid, flags in unusual.items():
                reopen_terminal(held[arrival.host_pids[pid]][0], flags)

    def handle(self, message: Message) -> None:
        terminal, master = self._terminal, self._relays.master
        match message:
            case TerminalSet(size=size, modes=modes, foreground=foreground):
                if modes is not None and terminal is not None and master >= 0:
                    terminal.set_modes(modes)
                if size is not None and master >= 0:
                    write_size(master, size)
                if foreground is False and terminal is not None:
                    terminal.sink.discard()
                if foreground is not None:
                    self.guest.jail.request(SetForeground(foreground))
            case EndOfInput() | Broken() if terminal is not None and message.relay == terminal.sink.relay:
                if self._is_checkpointed():
                    asyncio.get_running_loop().call_later(_STOPPING_S, self._hang_up, terminal)
                else:
                    self._hang_up(terminal)

    def _is_checkpointed(self) -> bool:
        with contextlib.suppress(OSError):  # it has ended, or has not begun
            return f"{CHECKPOINTED_VARIABLE}=1".encode() in read_proc(self.guest.body, "environ").split(b"\0")
        return False

    def _hang_up(self, terminal: RelayTerminal) -> None:
        terminal.hang_up()
        self._relays.master = self.guest.jail.terminal_fd = -1

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        with contextlib.ExitStack() as during_dump:
            if departure.states is not None:
                self._save_for_return(departure)
            else:
                for relay in self._relays:
                    if relay.spec.kind == "tty":
                        departure.answer.add(TerminalFlags(unusual_flags(departure.tree, relay.identity)))
                departure.answer.add(during_dump.enter_context(emptied_terminals(departure.tree)))
            yield

    def _save_for_return(self, departure: Departure) -> None:
        groups = {os.getpgid(pid): own_id(read_status(pid), "NSpgid") for pid in departure.pids}
        holders = [pid for pid, files in departure.files.items() if any(file.link in MASTERS for file in files)]
        terminals = read_internal_terminals(holders, groups)
        master = self._relays.master
        foreground = groups.get(os.tcgetpgrp(master), 0) if master >= 0 else 0
        departure.answer.add(InternalTerminals(terminals, foreground, terminals_of_leaders(departure.pids)))

    def _adopt(self, arrival: Arrival, master: int, slave: int) -> None:
        """Use this pseudo terminal, which is in packet mode, as the relay terminal.  Owns both descriptors."""
        spec = next((spec for spec in arrival.prepare.relays if spec.kind == "tty"), None)
        if spec is None:
            os.close(master)
            os.close(slave)
            return
        self._relays.master, self._relays.slave = master, slave
        status = os.fstat(slave)
        relay = GuestRelay(spec, slave, f"tty[{status.st_rdev:x}:{status.st_dev:x}]")
        self._terminal = terminal = RelayTerminal(spec.relay, master, slave, self.guest.post_output)
        relay.source, relay.sink = terminal.source, terminal.sink
        self._relays.by_number[spec.relay] = relay
        if (state := arrival.prepare.section(RelayedTerminal).terminal) is not None:
            with contextlib.suppress(OSError):
                write_size(master, state.size)
            terminal.set_modes(state)
