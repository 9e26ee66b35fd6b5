"""What a restored family is given before it runs: network, terminal, stops, semaphores, personalities, CPU time."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Mapping
from typing import Any

from migrated.core.x86 import Call
from migrated.deputy.stops import stop_copy
from migrated.guest.controlling_tty import take_terminal
from migrated.images.seccomp import NAME as GUESTS_FILTERS
from migrated.jail.jail import Jail
from migrated.probe.sched_attributes import differ_from
from migrated.probe.status import parent_of
from migrated.probe.timed_waits import own_number
from migrated.ptrace.seize import release_all, seize_family
from migrated.ptrace.tracee import Tracee
from migrated.resources.cputime.guest import GuestCpuTime
from migrated.resources.inet.guest import GuestNetwork
from migrated.resources.sysv.sem_undo import give_undo
from migrated.wire.messages import Prepare


def facts_of(prepare: Prepare) -> dict[str, Any]:
    """What the jail is to be like, as home says, and whether the family is to stand still for `furnish_frozen`."""
    has_stopped = any(one.is_stopped for one in prepare.attributes.values())
    lacks_state = bool(prepare.undo or prepare.used or has_stopped) or differ_from(
        prepare.jail.get("personality", 0), prepare.attributes
    )
    # Who walks through directories would find others in this machine's own.
    return prepare.jail | {"lacks_state": lacks_state} | ({} if prepare.devices is None else {"identical": {}})


async def furnish_network(network: GuestNetwork, jail: Jail, prepare: Prepare, built: Awaitable[None]) -> None:
    """Give the jail home's addresses as soon as it is `built`.  Raises what that does, OSError."""
    await built
    if prepare.addresses is not None:
        await network.furnish(jail.init_pid, prepare.addresses)


def furnish_frozen(jail: Jail, body: int, slave: int, prepare: Prepare, cpu_time: GuestCpuTime) -> None:
    """Give it that, and let the family, which is frozen, go.

    `body`: its PID on this machine; `slave`: our descriptor for its terminal.  Raises MosixError, OSError,
    TimeoutError.
    """
    held = seize_family([body, *(pid for pid in jail.family() if pid != body)], jail)
    everyone = [tracee for tracees in held.values() for tracee in tracees]
    try:
        if jail.spec.leads_terminal:
            take_terminal(held[body][0], slave, jail.spec.foreground_pgid)
        # A filter of its own may end a process for the calls that hooking and stopping take.
        is_restricted = os.path.exists(os.path.join(jail.spec.images_dir, GUESTS_FILTERS))
        stopped = {} if is_restricted else {pid: one for pid, one in prepare.attributes.items() if one.is_stopped}
        present = jail.host_pids() if prepare.undo or stopped else {}
        for pid, one in stopped.items():
            if present.get(pid) in held:
                _stop_again(held, present[pid], pid, is_told=one.is_stop_told)
        for pid, changes in prepare.undo.items():
            if present.get(pid) in held:
                give_undo(held[present[pid]][0], changes)
        if differ_from(jail.spec.personality, prepare.attributes):
            for tracee in everyone:
                tracee.prepare()
                attributes = prepare.attributes.get(own_number(f"/proc/{tracee.tid}"))
                tracee.call(Call.PERSONALITY, attributes.personality if attributes is not None else 0)
                tracee.put_back()
        cpu_time.arrives(body, prepare.used, held, may_hook=not is_restricted)
    finally:
        release_all(everyone)


def _stop_again(held: Mapping[int, list[Tracee]], host_pid: int, pid: int, *, is_told: bool) -> None:
    if (parent := parent_of(host_pid)) not in held:
        return  # the head: its stop is reported to home like any other
    both = [held[parent][0], *held[host_pid]]
    for tracee in both:
        tracee.prepare()
    stop_copy(held[host_pid], pid, both[0], is_told=is_told)
    for tracee in both:
        tracee.put_back()
