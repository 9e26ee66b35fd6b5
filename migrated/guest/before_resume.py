"""Restores the state that no CRIU image holds, by injecting system calls into the tree before it runs."""

from collections.abc import Mapping

from migrated.core.x86 import Call
from migrated.deputy.stops import stop_restored
from migrated.guest.state import GuestState
from migrated.images.syscall_restart import NEVER_INTERRUPTED, repeated_calls
from migrated.memory.deferred_writes import DeferredWrites
from migrated.probe.sched_attributes import needs_other_personality
from migrated.probe.status import parent_of
from migrated.probe.timed_waits import innermost_tid
from migrated.ptrace.restart_registers import make_interrupted
from migrated.ptrace.seize import release_all, seize_tree
from migrated.ptrace.tracee import Tracee
from migrated.resources.interface.guest_side import Arrival


def adjust(guest: GuestState, arrival: Arrival, deferred: DeferredWrites) -> None:
    """Complete the memory, inject the system calls that restore what the images lack, then let the frozen tree run.

    Raises MosixError, OSError, TimeoutError.
    """
    jail, attributes = guest.jail, arrival.prepare.attributes
    held = seize_tree(guest.pids(), jail)
    threads = [tracee for tracees in held.values() for tracee in tracees]
    guest.link.pause_sync_points(is_paused=True)
    try:
        deferred.complete()
        # First: any injected call would deliver the stop signal that CRIU has queued, and the parent would hear of it.
        for pid, one in attributes.items():
            if one.is_stopped and not arrival.is_confined and arrival.host_pids.get(pid) in held:
                _stop_again(held, arrival.host_pids[pid], pid, is_told=one.is_stop_told)
        if needs_other_personality(jail.spec.personality, attributes):
            for tracee in threads:
                tracee.prepare()
                wanted = attributes.get(innermost_tid(f"/proc/{tracee.tid}"))
                tracee.call(Call.PERSONALITY, wanted.personality if wanted is not None else 0)
                tracee.put_back()
        for kind in guest.kinds:
            kind.adjust(arrival, held)
        _interrupt_calls(threads, repeated_calls(guest.images))
    finally:
        guest.link.pause_sync_points(is_paused=False)
        release_all(threads)


def _interrupt_calls(threads: list[Tracee], repeated: Mapping[int, tuple[int, int]]) -> None:
    """A rewound thread would run the handler of a signal that has come since the dump, and then begin to wait anew."""
    for tracee in threads:
        registers = tracee.registers()
        call = registers.rax
        if (
            repeated.get(innermost_tid(f"/proc/{tracee.tid}")) == (call, registers.rip)
            and call not in NEVER_INTERRUPTED
        ):
            make_interrupted(registers, call)
            tracee.set_registers(registers)


def _stop_again(held: Mapping[int, list[Tracee]], host_pid: int, pid: int, *, is_told: bool) -> None:
    if (parent := parent_of(host_pid)) not in held:
        return  # the root: its stop is reported to home like any other
    both = [held[parent][0], *held[host_pid]]
    for tracee in both:
        tracee.prepare()
    stop_restored(held[host_pid], pid, both[0], is_told=is_told)
    for tracee in both:
        tracee.put_back()
