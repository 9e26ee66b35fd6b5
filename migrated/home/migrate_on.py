"""From guest to guest without passing through home, and home behind the deputy.

The body is frozen and dumped on its host, its memory goes straight to the next one; home decides, journals and
carries only the small images.  Until AWAY is journaled for the new host the old one holds the body and goes on
when told; afterwards the old one kills it.  The deputy, the terminal and the pipes at home notice nothing but the
change of the relay's other end.
A process that cannot be refilled into its deputy comes home the same way, with this node's own root.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import Any

from migrated.core.commit_states import State
from migrated.core.devices import KnownDevices
from migrated.deputy.file_locks import read_file_locks
from migrated.home.dispatch import Conversation
from migrated.home.migrate_out import GATE_TIMEOUT_S, ProcessLost, until_running
from migrated.home.outcome_query import ask_fate
from migrated.home.reconnect import survive_outages
from migrated.home.remote_session import close_residence, names_in_use, open_residence, while_served
from migrated.home.reservation import book
from migrated.home.send_memory import PAGES_TIMEOUT_S
from migrated.home.state import Destination, HomeState, MoveReport, Residence
from migrated.images.file_locks import has_file_locks, with_file_locks
from migrated.images.ghost_files import ghost_directories
from migrated.images.open_files import opened_files
from migrated.linux.clock import now
from migrated.probe.mounts import devices_of_mounts, kinds_of_mounts
from migrated.resources.files.renamed import check_names
from migrated.resources.locks.home import HoldsLock, Phase
from migrated.resources.locks.taken_remotely import TakenLock, close_taken_locks
from migrated.wire.image_transfer import send_images
from migrated.wire.link import LinkLost
from migrated.wire.messages import AtGate, Dumped, Finish, Go, Images, Prepare, SendOn
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

FAREWELL_S = scaled(10.0)
Progress = Callable[[dict[str, Any]], Awaitable[None]]
Converse = Callable[[Residence], Conversation]


class StaysThere(MosixError):
    """The body could not go on and runs where it was."""

    def __init__(self, pid: int, node: int, why: str) -> None:
        super().__init__("stays", f"Process {pid} goes on at node {node}: {why}.", 255)


async def move_on(
    shim: HomeState,
    destination: Destination,
    old: Conversation,
    converse: Converse,
    progress: Progress,
    *,
    root: str = "mfs",
) -> MoveReport:
    """Move the body from where it is to `destination`; `root` "local" is this node itself, behind the deputy.

    On success the state is AWAY and `shim.residence` the new one.  Raises MosixError with the body running where
    it was, ProcessLost when it is gone.
    """
    origin = shim.residence
    assert origin is not None
    assert shim.survey is not None
    began = time.monotonic()
    report = MoveReport(pid=shim.pid, origin=origin.destination.node, target=destination.node, in_place=False)
    await progress({"phase": "offer"})
    booking = await book(shim.spec, shim.survey.facts, shim.hints, destination, root=root, pages_from=report.origin)
    residence = await open_residence(shim, booking)
    shim.step(State.ONWARD)
    shim.relays.pause_input()
    shim.network.pause_input()
    try:
        conversation = converse(residence)
        try:
            dumped, sent_bytes = await _transfer(shim, origin, old, residence, conversation, progress)
        except (MosixError, OSError):
            conversation.blame()
            raise
    except BaseException as failure:
        close_residence(residence)
        await _go_on_there(shim, old)
        if isinstance(failure, TimeoutError):
            raise StaysThere(shim.pid, report.origin, "the move took too long") from None
        raise
    await _commit(shim, origin, old, residence, conversation, dumped)
    report.frozen_ms = (time.monotonic() - began) * 1e3
    shim.record.moves += 1
    shim.journal.write(shim.record)
    report.total_ms = (time.monotonic() - began) * 1e3
    report.bytes = sent_bytes + shim.rss_bytes
    return report


async def _transfer(
    shim: HomeState,
    origin: Residence,
    old: Conversation,
    residence: Residence,
    conversation: Conversation,
    progress: Progress,
) -> tuple[Dumped, int]:
    """Everything up to the gate; nothing is decided yet.  Also returns how many bytes the images have."""
    await progress({"phase": "copy"})
    target = residence.destination
    await shim.network.settled()
    names = names_in_use(shim)
    origin.link.post(
        SendOn(
            address=target.address,
            port=residence.pages_port,
            node=target.node,
            migration_id=residence.migration_id,
            token=residence.token,
        )
    )
    dumped, images = await receive_dumped(old, PAGES_TIMEOUT_S)
    shim.network.hold()
    if origin.file_server is not None:
        shim.files.take_anew(origin.file_server.pid, shim.user)
    images = shim.fifos.reveal(_with_locks(shim, origin, residence, shim.files.goes_on(images)))
    residence.ghosts = ghost_directories(images)
    prepare, by_names = _prepare(shim, dumped), images
    if residence.file_server is None:  # it has home's own files
        images, handed = shim.files.hand_in(shim.fifos.conceal(images))
        prepare.relays.extend(handed)
    await progress({"phase": "restore"})
    await residence.link.send(prepare)
    await send_images(residence.link, images)
    await while_served(residence, conversation.answer(AtGate, GATE_TIMEOUT_S))
    check_names(shim.pid, names_in_use(shim) - names, by_names)
    await shim.at("home-onward-ready")
    return dumped, sum(map(len, images.values()))


def _with_locks(shim: HomeState, origin: Residence, residence: Residence, images: dict[str, bytes]) -> dict[str, bytes]:
    """The images and in them all locks of the process: those that the originals hold, and those taken while away, which
    the next file server gets.  Raises HoldsLock when that cannot be, as beside the original in its own files.
    """
    locks = [lock for pid in shim.hollows for lock in read_file_locks(pid)]
    taken: list[TakenLock] | None = []
    if origin.locks is None:
        taken = None if has_file_locks(images) else []
    elif origin.file_server is not None:
        taken = origin.locks.take_from(origin.file_server.pid, opened_files(images))
    if taken is None or (residence.locks is None and (locks or taken)):
        close_taken_locks(taken or [])
        raise HoldsLock(shim.pid, origin.destination.node)
    if residence.locks is not None:
        residence.locks.bring(taken)
    return with_file_locks(images, [*locks, *(one.lock for one in taken)])


def _prepare(shim: HomeState, dumped: Dumped) -> Prepare:
    assert shim.survey is not None
    shim.foreground = shim.is_in_foreground()
    shim.addresses.inside = dumped.inside
    return Prepare(
        jail=shim.jail_facts() | {"personality": dumped.personality},
        relays=shim.relays.specs(dumped.keys, dumped.unread),
        tracked={key: number for key, number in shim.files.tracked.items() if key in dumped.offsets},
        followed=shim.files.offsets.followed,
        has_tmpfiles=shim.files.has_tmpfiles,
        terminal=shim.note_terminal(),
        foreground=shim.foreground,
        members=shim.family.pids,
        addresses=shim.addresses,
        attributes=dumped.attributes,
        undo=dumped.undo,
        packet_pipes=dumped.packet_pipes,
        socket_states=dumped.socket_states,
        file_systems=kinds_of_mounts(shim.pid),
        devices=_known_devices(shim, dumped),
        used=dumped.used,
    )


def _known_devices(shim: HomeState, dumped: Dumped) -> KnownDevices | None:
    if dumped.devices is None or dumped.devices.home:
        return dumped.devices
    return KnownDevices(devices_of_mounts(shim.pid), dumped.devices.instead)


async def _commit(
    shim: HomeState,
    origin: Residence,
    old: Conversation,
    residence: Residence,
    conversation: Conversation,
    dumped: Dumped,
) -> None:
    """From here on the new copy is the body; only a node that says it never ran gives it back to the old one."""
    shim.claim.forget_effects()
    _settle(shim, residence)
    await shim.at("home-onward-committed")
    shim.relays.detach(dumped.unread)
    shim.network.deliver_again(dumped.datagrams)
    shim.attach_ends(residence)
    if residence.locks is not None:
        residence.locks.enter(Phase.RUNNING)
    survive_outages(shim, residence)
    try:
        await residence.link.send(Go(shim.record.epoch, shim.spec.lease_s, shim.spec.grace_s))
        await until_running(shim, conversation)
    except (MosixError, TimeoutError):
        close_residence(residence)
        if shim.claim.had_effect:
            close_residence(origin)  # whoever looks after the process sees that no body is left
            raise ProcessLost(shim.pid, residence.destination.node) from None
        await ask_fate(shim, residence)
        _settle(shim, origin)
        shim.relays.detach({})
        shim.network.deliver_again([])
        shim.attach_ends(origin)
        await _go_on_there(shim, old)
        raise StaysThere(shim.pid, origin.destination.node, "the other node did not start it") from None
    shim.residence = residence
    if origin.file_server is not None:
        origin.file_server.kill()  # it has open, and perhaps locked, what the next one has now
    if origin.locks is not None:
        origin.locks.enter(Phase.OVER)
    shim.relays.left_behind(dumped.keys)
    shim.resume_ends()
    origin.link.post(Finish())  # a host that does not get it asks, and hears that its copy is not wanted
    await origin.link.finish(FAREWELL_S)
    close_residence(origin)


def _settle(shim: HomeState, residence: Residence) -> None:
    """Journal where the body lives now."""
    shim.lease.answered(now())
    shim.record.epoch += 1
    shim.record.node = residence.destination.node
    shim.record.address = residence.destination.address
    shim.record.migration_id = residence.migration_id
    if shim.state is State.ONWARD:
        shim.step(State.AWAY)
    else:
        shim.journal.write(shim.record)


async def _go_on_there(shim: HomeState, old: Conversation) -> None:
    if shim.state is State.ONWARD:
        shim.settle(State.AWAY)
    try:
        await old.let_go_on()
    except LinkLost:
        return  # whoever looks after the process sees that the guest is lost
    shim.resume_ends()


async def receive_dumped(conversation: Conversation, timeout_s: float) -> tuple[Dumped, dict[str, bytes]]:
    """The guest's answer to SendOn and the images that come before it.  Raises as `Conversation.next_answer`;
    `timeout_s` is for each message.
    """
    images: dict[str, list[bytes]] = {}
    while not isinstance(answer := await conversation.next_answer(timeout_s), Dumped):
        if isinstance(answer, Images):
            for name, data in answer.images.items():
                images.setdefault(name, []).append(data)
    return answer, {name: b"".join(parts) for name, parts in images.items()}
