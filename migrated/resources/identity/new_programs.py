"""Installs the hooks of call_hooks.py in a program that a guest has just started.

Every C library calls set_tid_address(2) at the start of a program: after it has been loaded, and before the program has
a second thread or a signal handler.  That call is intercepted, and the process is traced until it has the hooks.
A program that would gain privileges at home, or not be loaded there, is sent there instead (privileged_programs.py).
"""

import asyncio
import logging
from collections.abc import Callable, Collection
from functools import partial

from migrated.core.devices import Identities
from migrated.core.errors import ProcessGone
from migrated.jail.process_files import cover_new_program
from migrated.linux.procfs import status_field
from migrated.linux.seccomp_notify import FILTERS_OF_A_JAIL, InterceptedCall, answer, still_waits
from migrated.probe.maps import read_layout
from migrated.probe.status import foreign_tracer
from migrated.ptrace.seize import release_all
from migrated.ptrace.tracee import SYSCALL_INSTRUCTION, PatientTracee, Tracee
from migrated.relay.pending_syscalls import PendingSyscalls
from migrated.resources.identity.call_hooks import install_hooks, update_table
from migrated.resources.identity.privileged_programs import forbidden_code, start_again_at_home, why_at_home

_log = logging.getLogger(__name__)
Adjust = Callable[[Tracee], None]


class NewPrograms(PendingSyscalls):
    """Answers set_tid_address(2) for one guest."""

    def take(
        self, listener: int, call: InterceptedCall, identities: Identities, ordered: Collection[str], adjust: Adjust
    ) -> None:
        """Start a task that lets the call run and hooks its caller."""
        hook = partial(hook_new_program, call=call, identities=identities, ordered=ordered, adjust=adjust)
        self._begin(listener, lambda copy: asyncio.to_thread(hook, copy), "new program")


def hook_new_program(
    listener: int, call: InterceptedCall, identities: Identities, ordered: Collection[str], adjust: Adjust | None = None
) -> None:
    """Let a call of set_tid_address(2) run, and hook its caller.  `adjust` then gets a new program too.  Blocks.

    `ordered`: the links in /proc of the descriptors that a program which bypasses the hooks must not have.
    """
    traced: list[Tracee] = []
    try:
        try:
            if _may_be_hooked(call.tid) and still_waits(listener, call):
                traced.append(PatientTracee(call.tid))
                traced[0].interrupt()  # it stops when the call returns
        finally:
            answer(listener, call, None)
        for tracee in traced:
            tracee.wait_stopped()
            mappings = read_layout(call.tid)
            if not update_table(tracee, identities, mappings):  # musl makes the call after a fork, too
                forbidden = forbidden_code(mappings, identities.no_exec)
                if why := why_at_home(call.tid, mappings, forbidden, ordered):
                    start_again_at_home(tracee, mappings, forbidden, why)
                    return
                install_hooks(tracee, identities, mappings, tracee.registers().rip - len(SYSCALL_INSTRUCTION))
                if adjust is not None:
                    adjust(tracee)
            cover_new_program(call.tid)
    except (OSError, ProcessGone) as error:
        _log.debug("identity.not_hooked", extra={"host_pid": call.tid, "why": str(error)})
    finally:
        release_all(traced)


def _may_be_hooked(tid: int) -> bool:
    """Whether the process has one thread, no tracer, and no seccomp filter that could kill it for an injected call."""
    threads, tracer, filters = (status_field(tid, name) for name in ("Threads", "TracerPid", "Seccomp_filters"))
    return threads == "1" and not foreign_tracer(tid, int(tracer)) and int(filters) <= FILTERS_OF_A_JAIL
