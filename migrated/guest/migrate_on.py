"""Migrate on, on the old host: freeze the guest, dump it inside its jail, and send its pages to the next host.

The body stays frozen until home sends Finish (it runs on the next host) or Resume (it continues here; see `undo`).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import shutil
import socket
from pathlib import Path
from typing import Any

from migrated.core.reasons.staying import Why
from migrated.core.refusals import listed
from migrated.criu.syscall_overrides import restricted_ids
from migrated.guest.state import GuestState
from migrated.guest.syscall_dispatch import GuestCalls
from migrated.images.image import read_images
from migrated.jail.events import failure_of
from migrated.jail.jail import Jail
from migrated.linux.fork_child import fork_child
from migrated.linux.procfs import file_position
from migrated.memory.check import flag_reasons
from migrated.memory.last_pass import LastPass
from migrated.memory.rounds import Precopy
from migrated.probe.fds import external_name
from migrated.probe.relatives import waits_in_vfork
from migrated.probe.same_files import list_files
from migrated.probe.sched_attributes import read_attributes
from migrated.probe.status import children_or_empty, descendants, personality_of, read_comm
from migrated.probe.thread_activity import until_asleep
from migrated.probe.timed_waits import Wait, read_waits, write_time_left
from migrated.ptrace.short_transfers import finish_transfers, prepare_resume, thaw_and_resume
from migrated.registry.refresh_images import refresh_images
from migrated.resources.interface.errors import Stays
from migrated.resources.interface.guest_side import Departure
from migrated.survey.retry import SETTLING_S, until_settled
from migrated.survey.transient_states import (
    COMPARING_TRIES,
    acquired_reason,
    may_compare_files,
    transient_reason,
    zombie_status_reason,
)
from migrated.wire.fault_points import fault_point
from migrated.wire.image_transfer import send_images
from migrated.wire.messages import Dumped, Hello, SendOn
from migrated.wire.tls_streams import dial, join
from omprotocol.certificates import Identity
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

FREEZE_TIMEOUT_S = scaled(10.0)
DUMP_TIMEOUT_S = scaled(120.0)
PAGES_TIMEOUT_S = scaled(60.0)
_TRIES, _PAUSE_S, _POLL_S = 100, 0.01, 0.001


class OnwardMove:
    """One attempt to move the guest to another node."""

    def __init__(
        self, guest: GuestState, calls: GuestCalls, directory: Path, events: asyncio.Queue[dict[str, Any]]
    ) -> None:
        self._guest = guest
        self._jail = guest.jail
        self._spec = guest.spec
        self._calls = calls
        # A new directory, so that late results of an earlier attempt are not mistaken for this one's.
        self._images = directory / "jail" / f"onward-{secrets.token_hex(4)}"
        self._events = events
        self._waits: list[Wait] | None = None
        self._sending: asyncio.Task[None] | None = None

    async def send(self, order: SendOn, identity: Identity, precopy: Precopy) -> Dumped:
        """Freeze, dump and send; returns the final answer, while the page stream may still be sending.

        Raises MosixError, OSError, TimeoutError, ValueError.
        """
        guest, jail, body = self._guest, self._jail, self._guest.body
        if why := acquired_reason(jail.pids(), None if order.node == self._spec.home else os.getsid(body)):
            raise Stays(why)
        waits = self._waits = await self._freeze(body)
        if why := listed(flag_reasons(jail.pids())):
            raise Stays(why)
        for kind in guest.kinds:
            if reason := kind.reason_to_stay():
                raise Stays(reason)
        answer = Dumped(keys={}, unread={}, offsets={})
        departure = Departure(guest.pids(), answer)
        await guest.detach(departure)
        departure.host_pids = jail.host_pids()
        answer.keys = guest.relays.keys(departure.host_pids)
        with contextlib.ExitStack() as held:
            for kind in guest.kinds:
                held.enter_context(kind.dumping(departure))
            until_asleep(jail.pids())
            # Just after the dump a stop is not visible.
            answer.attributes = read_attributes(jail.pids(), guest.affinities)
            if order.streamed:
                answer.memory_bytes = await self._dump_leaving_memory(order, precopy, answer.keys)
            else:
                await self._dump_with_memory(order, identity, answer.keys)
        refresh_images(self._images, jail.pids(), waits)
        pids = set(jail.pids())
        served_jail = jail.init_pid if self._spec.root == "mfs" else None
        files = list_files(
            {inner: pid for inner, pid in departure.host_pids.items() if pid in pids}, served_jail, jail.spec.dfsa
        )
        await send_images(guest.link, read_images(self._images) | files)
        answer.offsets, answer.personality = offsets_of(body), personality_of(body)
        for kind in guest.kinds:
            await kind.save(departure)
        return answer

    async def _dump_leaving_memory(self, order: SendOn, precopy: Precopy, keys: dict[int, str]) -> int:
        """Have the jail dump the tree, and start the last pass to the next host.  Returns the size of that."""
        last_pass = LastPass(self._guest.pids_by_name(), precopy)

        async def send() -> None:
            async with last_pass.sending(order.address, order.port, order.token):
                await asyncio.Event().wait()

        ours, theirs = socket.socketpair()
        theirs.close()  # CRIU then serves no page requests
        await self._dump(ours, keys, unscanned=last_pass.unscanned())
        last_pass.plan(self._images)
        self._sending = asyncio.create_task(send(), name="last pass")
        return last_pass.planned_bytes

    async def _dump_with_memory(self, order: SendOn, identity: Identity, keys: dict[int, str]) -> None:
        """Have the jail dump the tree, while a child of this shim sends its pages to the next host."""
        local, remote_end = socket.socketpair()
        hello = Hello(migration_id=order.migration_id, token=order.token, protocol=self._spec.protocol)

        def carry() -> int:
            remote = dial(order.address, order.port, identity, order.node, hello)
            join(remote_end, remote)
            remote.close()
            return 0

        child = fork_child("pages", {remote_end.fileno()}, carry)
        remote_end.close()
        try:
            await self._dump(local, keys)
            if await child.wait(PAGES_TIMEOUT_S) != 0:
                raise MosixError("pages-lost", "its memory did not reach the other node")
        finally:
            child.kill()

    async def _dump(self, pages: socket.socket, keys: dict[int, str], **options: object) -> None:
        """Have the jail dump the tree, with `pages` as CRIU's page server socket.  Closes that."""
        with pages:
            external = [name for key in keys.values() if (name := external_name(key))]
            self._calls.accept()  # CRIU maps its parasite with a system call that is intercepted
            self._jail.send("dump", [pages.fileno()], name=self._images.name, external=external, **options)
        await fault_point(self._spec.run_dir, "guest-dumping")
        async with asyncio.timeout(DUMP_TIMEOUT_S):
            while (event := await self._events.get()).get("name", self._images.name) != self._images.name:
                pass
        if event["ev"] != "dumped":
            raise failure_of(event, "dump-failed")

    async def _freeze(self, body: int) -> list[Wait]:
        """Like `freeze_settled`, but also avoid transient states and the obstacles that the resource kinds report.

        One obstacle is an unaccepted connection within the tree, which home cannot recreate.  Connections in progress
        would be lost too, so they get up to SETTLING_S to complete.
        """
        loop = asyncio.get_running_loop()
        soon_s = loop.time() + SETTLING_S
        for _ in range(_TRIES):
            waits = await freeze_settled(self._jail, body, self._calls)
            tree_pids = self._jail.pids()
            obstacles = [why for kind in self._guest.kinds if (why := await kind.obstacle(tree_pids))]
            with_zombies = [*tree_pids, *(child for pid in tree_pids for child in children_or_empty(pid))]
            transient = transient_reason(with_zombies)
            if not transient and restricted_ids(tree_pids):
                transient = zombie_status_reason(with_zombies)
            obstacles = [transient] if transient else obstacles
            if not (obstacles or (loop.time() < soon_s and self._guest.is_unsettled(tree_pids))):
                return waits
            thaw_and_resume(tree_pids, self._jail, waits)
            await until_settled(self._guest.is_unsettled, tree_pids)
        raise Stays(obstacles[0] if obstacles else Why.CONNECTIONS_UNSETTLED())

    def undo(self) -> None:
        """Prepare the body to resume on this host when it is thawed."""
        if self._sending is not None:
            self._sending.cancel()
        self._guest.reattach()
        if self._waits is not None:
            prepare_resume(self._jail.pids(), self._jail, self._waits)
        shutil.rmtree(self._images, ignore_errors=True)


async def freeze_settled(jail: Jail, body: int, calls: GuestCalls) -> list[Wait]:
    """Freeze the tree of `body` at a moment when it can move, and return the timed waits that this interrupted.

    It cannot move during a vfork, whose parent cannot be stopped, or while it has an orphan, which would be left
    behind.  Intercepted system calls are answered first.  Raises Stays, MosixError, TimeoutError.
    """
    for attempt in range(_TRIES):
        # Check before freezing too, since the obstacle may last long.
        if not (why := _why_not_now(jail.pids(), body)):
            waits = read_waits(jail.pids())
            await freeze_jail(jail, calls)
            waits = write_time_left(waits)
            why = _why_not_now(jail.pids(), body)
            may_wait = attempt < COMPARING_TRIES and not calls.recalls.should_stay_frozen
            if not why and not (may_wait and may_compare_files(jail.pids())):
                if finish_transfers([body, *(pid for pid in jail.pids() if pid != body)], jail):
                    await freeze_jail(jail, calls)
                return waits
            thaw_and_resume(jail.pids(), jail, waits)
        await (calls.serve_for(_PAUSE_S) if why else asyncio.sleep(_POLL_S))
    raise Stays(why)


def _why_not_now(tree_pids: list[int], body: int) -> str:
    """Why these processes cannot move at this moment; empty if they can."""
    if any(map(waits_in_vfork, tree_pids)):
        return Why.CHILD_IN_VFORK()
    left = set(tree_pids) - {body, *descendants(body)}
    names = set()
    for pid in left:
        with contextlib.suppress(OSError):  # it has ended
            names.add(read_comm(pid).decode(errors="replace").strip())
    return Why.ORPHANS(names=", ".join(sorted(names))) if names else ""


async def freeze_jail(jail: Jail, calls: GuestCalls) -> None:
    """Freeze the tree, whatever it is doing.  Raises TimeoutError, and it is then thawed."""
    jail.hold()
    try:
        async with asyncio.timeout(FREEZE_TIMEOUT_S):
            while not jail.is_frozen:
                calls.recalls.restart(for_a_move=True)
                await asyncio.sleep(_POLL_S)
    except BaseException:
        jail.thaw()
        raise


def offsets_of(pid: int) -> dict[str, int]:
    """The position of every open descriptor, by number."""
    offsets: dict[str, int] = {}
    for entry in Path(f"/proc/{pid}/fdinfo").iterdir():
        with contextlib.suppress(OSError, ValueError, IndexError):
            offsets[entry.name] = file_position(pid, entry.name)
    return offsets
