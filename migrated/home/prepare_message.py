"""What the other node is told of a family that leaves home, to build its jail while that is dumped."""

from __future__ import annotations

from migrated.home.state import HomeState
from migrated.probe.fds import kernel_device
from migrated.probe.mounts import kinds_of_mounts, known_devices
from migrated.probe.sched_attributes import read_attributes
from migrated.relay.packet_pipes import PacketPipe
from migrated.resources.inet.socket_states import socket_states
from migrated.resources.sysv.sem_undo import Undo
from migrated.wire.messages import Prepare


def preparation(shim: HomeState, packet_pipes: list[PacketPipe], undo: dict[int, Undo]) -> Prepare:
    """The message for a frozen family; `shim` learns how that stands to its terminal.  Raises OSError."""
    assert shim.survey is not None
    facts = shim.survey.facts
    if shim.relays.terminal is not None:
        shim.foreground = facts.foreground_pgid == facts.pgid
    shim.controls_terminal = _is_controlling(shim)
    return Prepare(
        jail=shim.jail_facts(),
        relays=shim.relays.specs(),
        tracked=shim.files.tracked,
        followed=shim.files.offsets.followed,
        has_tmpfiles=shim.files.has_tmpfiles,
        terminal=shim.note_terminal(),
        foreground=shim.foreground,
        members=shim.family.pids,
        addresses=shim.addresses,
        attributes=read_attributes(one.facts.pid for one in shim.survey.everyone),
        undo=undo,
        packet_pipes=packet_pipes,
        socket_states=socket_states({pid: pid for pid in (shim.pid, *shim.family.pids)}),
        file_systems=kinds_of_mounts(shim.pid),
        devices=known_devices(shim.survey),
        used=shim.cpu_time.departs(),
    )


def _is_controlling(shim: HomeState) -> bool:
    assert shim.survey is not None
    relay = shim.relays.terminal
    device = shim.survey.facts.tty_device
    return relay is not None and device == kernel_device(relay.descriptor.special_device)
