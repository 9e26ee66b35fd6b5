"""Dispatches the guest's intercepted system calls to the resource kinds and to the recall logic.

Every accepted call must be answered before the tree is stopped for a move; `settle` waits for that.  A waiting thread
cannot be stopped, and a repeated call could send a signal twice.  Calls held for a recall are the exception: they are
restarted when the jail freezes.
"""

import asyncio
import contextlib
import os
import select
from collections.abc import Callable
from functools import partial
from pathlib import Path

from migrated.core.errors import ProcessGone
from migrated.core.memory_uses import direct_addresses, first_within
from migrated.core.recall import Cause
from migrated.core.syscall_rules import decide, is_intercepted
from migrated.core.syscall_table import STATS_OPTION
from migrated.guest.covers.cluster_mount import ClusterMount
from migrated.guest.covers.examined_lookups import HomeNeed, StatNeed, examine, is_examined, is_question
from migrated.guest.covers.kernel_mounts import KernelMounts
from migrated.guest.covers.process_stat import StatCover
from migrated.guest.covers.recall_mount import RecallMount
from migrated.guest.criu_rights import made_for_criu
from migrated.guest.state import GuestState
from migrated.jail.interface import TreeJail
from migrated.jail.served_paths import covers_of, with_ancestor
from migrated.linux.clock import now
from migrated.linux.procfs import stat_path
from migrated.linux.seccomp_notify import InterceptedCall, answer, next_call
from migrated.processors.on_host import PTRACE
from omprotocol.paths import Paths
from omprotocol.timeouts import scaled

_SETTLE_S = scaled(5.0)
_POLL_S = 0.001


class GuestCalls:
    """The system call dispatcher of one guest.  Needs a running loop from `listen` on."""

    def __init__(self, guest: GuestState) -> None:
        self._guest = guest
        self._listener = -1
        self.recalls = guest.recalls
        self._hpc = RecallMount(partial(self.recalls.enter_mount, cause=Cause.HPC_TREE))
        self._mfs = ClusterMount(lambda cause: partial(self.recalls.enter_mount, cause=cause))
        self._kernel = KernelMounts(self._enter_kernel_mount)
        self._stats: dict[tuple[int, int], StatCover] = {}
        """By PID in the jail and start time."""
        self._has_begun = False
        """Until then, the callers are CRIU's."""
        self._covering = asyncio.Lock()
        self._lookups: set[asyncio.Task[None]] = set()

    def listen(self, listener: int, _: TreeJail) -> None:
        """Take ownership of the seccomp listener, and start answering the intercepted calls."""
        self._listener = listener
        self.accept()

    async def cover_home_mounts(self) -> None:
        """Have the guest recalled when it enters the hpc tree, or a path that the jail lacks.  Raises OSError."""
        jail, run_dir = self._guest.jail, Path(self._guest.spec.run_dir)
        await self._kernel.cover(jail.init_pid, has_proc=True)
        await self._hpc.cover(jail.init_pid, Paths(run_dir=run_dir).hpc_dir)
        is_served = jail.spec.mfs is not None
        await self._mfs.cover(self._guest.spec, jail.init_pid, jail.spec.mfs_at_home, is_served=is_served)

    async def cover_proc(self) -> None:
        """The same for /proc, once the body is made: CRIU writes to /proc/sys.  Raises OSError."""
        jail = self._guest.jail
        await self._kernel.cover_proc(jail.init_pid, covers_of(jail.spec))

    def begin_recalls(self) -> None:
        """Enable recalls.  Call this just before the guest runs."""
        self._has_begun = True
        if self._listener >= 0:
            self.recalls.begin(self._listener, self._guest.jail.pids)

    def accept(self) -> None:
        """Start or resume accepting intercepted calls.  Idempotent."""
        if self._listener >= 0:
            asyncio.get_running_loop().add_reader(self._listener, self._on_notification)

    async def settle(self) -> None:
        """Accept no more calls, and wait until the accepted ones are answered.

        Raises TimeoutError, OSError.  If the guest is to keep running, `accept` must follow.
        """
        if self._listener >= 0:
            asyncio.get_running_loop().remove_reader(self._listener)
        began = now()
        while self._is_busy():
            if now() > began + _SETTLE_S:
                raise TimeoutError("one of its system calls is still being answered")
            self.recalls.unblock_mounts(now() - began)
            await asyncio.sleep(_POLL_S)

    def _is_busy(self) -> bool:
        emulators = (one for kind in self._guest.kinds for one in kind.emulators)
        return self.recalls.is_busy or bool(self._lookups) or any(one.is_busy for one in emulators)

    async def serve_for(self, seconds: float) -> None:
        """After `settle`: answer calls for a moment more.  A parent in vfork(2) waits for its child's execve(2)."""
        self.accept()
        await asyncio.sleep(seconds)
        await self.settle()

    def close(self) -> None:
        """Close the seccomp listener and the recall mounts.  Idempotent."""
        if self._listener >= 0:
            asyncio.get_running_loop().remove_reader(self._listener)
            os.close(self._listener)
            self._listener = -1
        self.recalls.end()
        self._hpc.close()
        self._mfs.close()
        self._kernel.close()
        for one in self._stats.values():
            one.close()

    def _enter_kernel_mount(self, tid: int, end: Callable[[int], None], path: str) -> None:
        self.recalls.enter_mount(tid, end, with_ancestor(path, self._guest.jail.spec), Cause.SYSTEM_CALL)

    def _on_notification(self) -> None:
        call = next_call(self._listener)
        if call is not None and is_examined(call) and not self._names_watched_memory(call):
            self._lookups.add(task := asyncio.create_task(self._examine_lookup(call), name="lookup"))
            task.add_done_callback(self._lookups.discard)
        elif call is not None:
            if not self._guest.relays.holds_unhooked(self._listener, call, partial(self._dispatch, call)):
                self._dispatch(call)
        elif any(event & select.POLLHUP for _, event in _poll(self._listener)):
            self.close()

    def _names_watched_memory(self, call: InterceptedCall) -> bool:
        return first_within(direct_addresses(call.number, call.words), self._guest.watched_memory) is not None

    async def _examine_lookup(self, call: InterceptedCall) -> None:
        spec = self._guest.jail.spec
        need = await asyncio.to_thread(examine, call, spec.pid, spec.start_ticks) if self._has_begun else None
        if isinstance(need, StatNeed):
            need = await self._cover_stat(need.own_pid, call.tid)
        if self._listener < 0:
            return  # the jail has ended
        rule = self._guest.call_table(call.number)[1]
        if need is not None:
            with contextlib.suppress(ProcessGone):
                self.recalls.hold(self._listener, call, Cause.SYSTEM_CALL, need.action, need.missing)
        elif not is_question(call) and is_intercepted(decide(rule, call.words, (), [STATS_OPTION])):
            self._dispatch(call)
        else:
            answer(self._listener, call, None)

    async def _cover_stat(self, own_pid: int, caller: int) -> HomeNeed | None:
        start_ticks = self._guest.jail.spec.start_ticks
        async with self._covering:
            for ended in self._stats.keys() - start_ticks.items():
                self._stats.pop(ended).close()
            if own_pid not in start_ticks or self._listener < 0:
                return None
            if (process := (own_pid, start_ticks[own_pid])) not in self._stats:
                pid = self._host_pid(own_pid)
                self._stats[process] = cover = StatCover(self._enter_kernel_mount, pid, process[1], self._correct_stat)
                try:
                    await cover.cover_for(own_pid, caller)
                except OSError as error:
                    self._stats.pop(process).close()
                    if not isinstance(error, FileNotFoundError):  # otherwise it has been reaped
                        return HomeNeed(f"use {stat_path(own_pid)}")
        return None

    def _host_pid(self, own_pid: int) -> int:
        """0 if the process has been reaped.  Only a child that has just been forked needs a search."""
        guest = self._guest
        known = guest.body if own_pid == guest.spec.pid else guest.descendants.host_pids.get(own_pid)
        return known or guest.jail.host_pids().get(own_pid, 0)

    def _correct_stat(self, pid: int, fields: list[str]) -> None:
        for kind in self._guest.kinds:
            kind.correct_stat(pid, fields)

    def _dispatch(self, call: InterceptedCall) -> None:
        if self._listener < 0:
            return  # the jail has ended
        tracing = self._guest.tracing
        try:
            kinds = (kind for kind in self._guest.kinds if call.number in kind.syscalls)
            if made_for_criu(self._listener, call) or any(kind.intercept(self._listener, call) for kind in kinds):
                return
            if not (call.number == PTRACE and tracing is not None and tracing.make_way(self._listener, call)):
                self.recalls.take(self._listener, call)
        except ProcessGone, ProcessLookupError:
            answer(self._listener, call, None)


def _poll(fd: int) -> list[tuple[int, int]]:
    poll = select.poll()
    poll.register(fd, 0)
    return poll.poll(0)
