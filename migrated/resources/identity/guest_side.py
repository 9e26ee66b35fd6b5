"""The identity of files in the guest shim: hooks each process, and emulates the stat calls that bypass the hooks."""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from functools import partial

from migrated.core.devices import Identities
from migrated.core.errors import ProcessGone
from migrated.core.x86 import Call
from migrated.jail.jail import Jail
from migrated.jail.process_files import cover_new_program
from migrated.linux.seccomp_notify import STATS, InterceptedCall, answer
from migrated.probe.maps import read_layout
from migrated.ptrace.tracee import Tracee
from migrated.resources.identity.call_hooks import install_hooks, update_table
from migrated.resources.identity.identities import pair_with_home, with_logs
from migrated.resources.identity.messages import HomeNumbers, UnhookedCode
from migrated.resources.identity.new_programs import NewPrograms
from migrated.resources.identity.own_calls import holds_own_call
from migrated.resources.identity.signal_handlers import take_sigaction
from migrated.resources.identity.stat_emulation import StatEmulator, translate_by_table
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide

_log = logging.getLogger(__name__)


class GuestIdentity(GuestSide):
    syscalls = (*STATS, Call.SET_TID_ADDRESS, Call.RT_SIGACTION, Call.SOCKET)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._identities = Identities()
        self._emulator: StatEmulator | None = None
        """None while the callers are CRIU's."""
        self._programs = NewPrograms()
        self.emulators.append(self._programs)
        arrival.needs.intercepts_stats = True
        self._watches_unhooked = arrival.prepare.section(UnhookedCode).has_unhooked_code
        arrival.needs.has_unhooked_code = self._watches_unhooked
        arrival.in_background(partial(asyncio.to_thread, self._pair, arrival.prepare.section(HomeNumbers)))

    def _pair(self, home: HomeNumbers) -> None:
        jail = self.guest.jail
        assert isinstance(jail, Jail)
        self._identities = pair_with_home(home, jail)

    async def before_body(self, arrival: Arrival) -> None:
        if arrival.is_confined:
            raise ValueError("it has a seccomp filter of its own, so its system calls cannot be intercepted")

    def adjust(self, arrival: Arrival, held: Mapping[int, Sequence[Tracee]]) -> None:
        self._identities = with_logs(self._identities, arrival.needs.log_inodes)
        self._emulator = StatEmulator(self._root, partial(translate_by_table, self._identities))
        self.emulators.append(self._emulator)
        for pid, (main, *_) in held.items():
            try:
                mappings = read_layout(pid)
                if not update_table(main, self._identities, mappings) and main.is_64_bit:
                    install_hooks(main, self._identities, mappings)
                cover_new_program(pid)
            except (OSError, ProcessGone) as error:
                _log.info("identity.not_hooked", extra={"host_pid": pid, "why": str(error)})

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if self._emulator is not None and not self._watches_unhooked and holds_own_call(self.guest, listener, call):
            return True
        if call.number == Call.SOCKET:
            return False
        if self._emulator is not None and call.number in STATS:
            self._emulator.take(listener, call)
        elif call.number == Call.SET_TID_ADDRESS and self._emulator is not None:
            ordered = () if self._watches_unhooked else self.guest.relays.ordered_links()
            self._programs.take(listener, call, self._identities, ordered, self.guest.adjust_program)
        elif call.number == Call.RT_SIGACTION and self._emulator is not None:
            take_sigaction(self.guest, listener, call)
        else:
            answer(listener, call, None)
        return True

    @property
    def _root(self) -> str:
        return f"/proc/{self.guest.jail.init_pid}/root"
