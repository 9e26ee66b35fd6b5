"""Restore one process in place: write the body's memory and state into its deputy, which becomes the process again.

The steps are `plan` (read-only), `begin` (threads and memory layout), `write_pages`, `put` and `finish`. Until the last
part of `finish`, `abort` turns the process back into the deputy that it was. So a step that changes what a deputy, a
relay or the next plan depends on adds to `_undo`, and what cannot be undone comes last. If the shim dies in between,
the kernel kills the half-restored process. `begin` and all later calls must come from the same thread.
"""

import asyncio
import contextlib
import fcntl
import os
import signal
import struct
from collections.abc import Container, Iterator, Sequence
from collections.abc import Mapping as Table
from pathlib import Path
from typing import ClassVar

from msgspec.structs import replace

from migrated.core.deleted_suffix import DELETED
from migrated.core.errors import InPlaceRestoreFailed
from migrated.core.file_locks import FLOCK, POSIX
from migrated.core.page_runs import Run, union
from migrated.core.reasons.returning import WhyNotBack
from migrated.core.x86 import PAGE_BYTES, TASK_TOP, WORD, Call
from migrated.deputy.blob import CODE
from migrated.deputy.cmdline import Names, read_names, show_names, show_own_arguments
from migrated.deputy.create import Deputy, become_deputy, check_is_deputy
from migrated.deputy.file_locks import read_file_locks
from migrated.deputy.inject_fd import inject_descriptor, inject_descriptor_at
from migrated.deputy.lock_competitors import competitors_stopped
from migrated.deputy.taken_locks import TakenLock, take_back, take_over
from migrated.inplace.address_space_diff import Grow, Map, Protect, Step, Unmap, layout_reasons, layout_steps
from migrated.inplace.deputy_exec import exec_in_deputy
from migrated.inplace.descriptor_backup import DescriptorBackup
from migrated.inplace.descriptor_room import DescriptorRoom
from migrated.inplace.displaced_watches import add_displaced, find_displaced
from migrated.inplace.fd_diff import DescriptorPlan, duplicated_from, follow_renames, loses_lock, plan_descriptors
from migrated.inplace.own_pages import move_deputy, out_of_the_way, place_vdso
from migrated.inplace.replace_exe import (
    become_program,
    is_other_program,
    kept_mappings,
    opened_program,
    program_reasons,
    with_names_at_home,
)
from migrated.inplace.restore_event_fds import create_like, join_sets, leave_sets, set_like
from migrated.inplace.restore_signals import RestoredSignals
from migrated.inplace.restore_state import (
    enter_directory,
    open_path,
    put_back_limits,
    read_death_signal,
    restore_credentials,
    restore_descriptors,
    restore_process_state,
    restore_thread_state,
    set_cloexec,
    set_death_signal,
    start_timers,
    stop_timers,
)
from migrated.inplace.restore_threads import match_threads
from migrated.inplace.status_flags import set_status_flags
from migrated.inplace.undo_steps import UndoSteps, leaves_call
from migrated.inplace.vdso_layout import HomeLayout, home_layout
from migrated.linux.seccomp_notify import FILTERS_OF_A_JAIL
from migrated.linux.syscalls import copy_descriptor
from migrated.mfs.server.open_fd_access import Use, open_served, served_files
from migrated.probe.fds import SET
from migrated.probe.maps import Mapping, read_layout, read_mappings, read_threads, without
from migrated.probe.paths import read_path
from migrated.ptrace.capabilities import ThreadCredentials, credentials_of
from migrated.ptrace.fd_state import ALL_NUMBERS, CREATION_FLAGS, is_same_open_file, read_limits, read_open_files
from migrated.ptrace.guard_regions import set_guards
from migrated.ptrace.madvise import restore_mlocks
from migrated.ptrace.process_state import BodyState, OpenFile
from migrated.ptrace.restart_registers import resumable
from migrated.ptrace.scratch import call_with_path
from migrated.ptrace.seize import release_all, seize_all
from migrated.ptrace.tracee import CALL_TIMEOUT_S, Tracee
from migrated.ptrace.tty_ioctls import set_foreground
from migrated.ptrace.vdso import read_vdso
from migrated.ptrace.write_memory import write_memory
from omprotocol.errors import MosixError
from omprotocol.reason import Reason

_MAP_FIXED, _MAP_ANONYMOUS, _MAP_SHARED, _MAP_PRIVATE = 0x10, 0x20, 1, 2
_PROT_WRITE = 2
_O_CLOEXEC = 0o2000000
_SIG_IGN = 1
_LEASE_S = 0.2
"""How long a return waits for the holder of a lease.  The shim is blocked meanwhile, and can try again later."""
_ABORT_AGAIN_S = 0.5


class InPlaceRestore:
    """One restore in place of the body's `state` into the deputy `pid`."""

    _held_by_kernel: ClassVar[set[int]] = set()
    """The deputies whose abort waits for the end of an injected call."""

    def __init__(
        self,
        pid: int,
        deputy: Deputy,
        state: BodyState,
        relays: Table[str, int] | None = None,
        gifts: Table[int, int] | None = None,
        file_server: int | None = None,
        locks: Sequence[TakenLock] = (),
        mapped: Table[str, int] | None = None,
        inherited: Table[int, tuple[int, int]] | None = None,
    ) -> None:
        """Collect the inputs; the deputy is not touched yet.

        `relays`: link of each relay end in /proc/BODY/fd -> descriptor at home; if None, relays are matched by number
        and kind. `gifts`: descriptor number in the body -> descriptor of the shim to inject there. `file_server`: the
        MFS file server that has the body's files open at home. `locks`: the locks that the body took while away.
        `mapped`: path -> descriptor of the shim, for mapped files and a working directory that the process cannot open.
        `inherited`: descriptor number -> (PID, fd) of the same open file in a process that is restored earlier.
        """
        self.pid = pid
        self._deputy = self._as_found = self._moved = deputy
        self._state = state
        self._relays = relays
        twins = {entry.fd: entry.twin for entry in state.files}
        locked = {twins[one.lock.fd]: one.fd for one in locks if one.lock.kind == FLOCK}
        self._locked = {entry.fd: locked[entry.twin] for entry in state.files if entry.twin in locked}
        self._injected = {**(gifts or {}), **self._locked}
        self._inherited = inherited or {}
        self._epoll_sets: list[OpenFile] = []
        self._record_locks = [one for one in locks if one.lock.kind != FLOCK]
        self._locked_at_home: dict[str, int] = {}
        """The files on which the deputy holds record locks: path -> a descriptor of it."""
        self._at_home: list[OpenFile] = []
        self._backup: DescriptorBackup | None = None
        self._names: Names | None = None
        self._has_lost_rights = False
        self._undo = UndoSteps(pid)
        self._file_server = file_server
        self._patience_s = CALL_TIMEOUT_S if file_server is None else _LEASE_S
        """A recovery or a restart has no file server, and no second attempt."""
        self._served: dict[tuple[int, int], list[Use]] = {}
        self._mapped = mapped or {}
        self._tracees: list[Tracee] = []
        self._descriptors: DescriptorPlan | None = None
        self._room: DescriptorRoom | None = None
        self._layout = HomeLayout(state.mappings)
        self.is_other_program = False
        """Whether the body has started another program with execve(2). Set by `plan`."""
        self.replaced: list[Run] = []
        """The ranges that `begin` has unmapped or mapped anew."""

    def plan(self) -> list[Reason]:
        """Return the reasons, for the user, why the restore is impossible; empty if it is possible.

        Does not change the process. Raises ProcessGone.
        """
        state, deputy = self._state, self._deputy
        if self.pid in self._held_by_kernel:
            return [WhyNotBack.RESTORE_FAILED(error="a file system has not answered its deputy yet")]
        present = read_open_files(self.pid, without_details=self._injected)
        self._at_home = home = [entry for entry in present if entry.fd not in deputy.own_fds]
        follow_renames(home, state.files, self._inode_at)
        self.is_other_program = is_other_program(deputy, state.program)
        self._epoll_sets = [entry for entry in home if entry.link == SET]
        find_displaced({self.pid: home}, {})
        reasons = self._plan_descriptors(home)
        reasons += self._plan_vdso()
        self._moved = out_of_the_way(deputy, self._layout.mappings)
        wanted = {one.fd for one in state.files} | {watch.fd for one in state.files for watch in one.displaced}
        self._room = DescriptorRoom(self.pid, self._moved, {one.fd for one in home}, wanted)
        reasons += [WhyNotBack.DEPUTY_DESCRIPTOR(fd=fd) for fd in self._room.in_the_way]
        is_lost = state.cwd.endswith(DELETED) and state.cwd not in self._mapped
        if is_lost and not read_path(f"/proc/{self.pid}/cwd").endswith(DELETED):
            reasons.append(WhyNotBack.REMOVED_DIRECTORY())
        if self.is_other_program:
            state.program = with_names_at_home(state.program, state.mappings)
            reasons += program_reasons(self.pid, state.program)
        reasons += layout_reasons(*self.layouts())
        with Path(f"/proc/{self.pid}/mem").open("rb", buffering=0) as memory:
            memory.seek(deputy.code)
            if memory.read(len(CODE)) != CODE:
                reasons.append(WhyNotBack.NO_DEPUTY())
        here = set(read_threads(self.pid))
        reasons += [
            WhyNotBack.THREAD_ID_TAKEN(tid=thread.tid)
            for thread in state.threads
            if thread.tid not in here and os.path.exists(f"/proc/{thread.tid}")
        ]
        if state.filters > FILTERS_OF_A_JAIL:
            reasons.append(WhyNotBack.RESTRICTED_CALLS())
        reasons += [WhyNotBack.CONFINED(how=how) for how in state.confined]
        if state.threads[0].tid != self.pid:
            reasons.append(WhyNotBack.OTHER_PID())
        return reasons

    def _plan_descriptors(self, home: list[OpenFile]) -> list[Reason]:
        """Keep the deputy's locks.  A record lock ends when any descriptor of its file is closed, even a temporary."""
        locks = list(read_file_locks(self.pid))
        numbers = {lock.fd for lock in locks if lock.kind == POSIX}
        paths = {entry.link for entry in home if entry.fd in numbers}
        body = duplicated_from((entry for entry in home if entry.link in paths), self._state.files)
        self._descriptors = plan = plan_descriptors(home, body, self._relays, {*self._injected, *self._inherited})
        if loses_lock(home, body, locks):
            return [*plan.reasons, WhyNotBack.CLOSED_LOCKED_FILE()]
        by_access = sorted(home, key=lambda entry: entry.flags & os.O_ACCMODE == os.O_RDWR)
        self._locked_at_home = {
            one.link: one.fd for one in by_access if one.link in paths and one.fd not in plan.replaced
        }
        plan.locked = paths
        is_replaced = any(one.link in paths and one.fd in plan.replaced for one in home)
        is_injected = any(one.link in paths and one.fd in self._locked for one in body)
        return plan.reasons + ([WhyNotBack.REOPENED_LOCKED_FILE()] if is_replaced or is_injected else [])

    def _plan_vdso(self) -> list[Reason]:
        state, own = self._state, read_layout(os.getpid())  # the deputy's vdso may be incomplete
        try:
            self._layout = home_layout(state.mappings, state.vdso, own, read_vdso(os.getpid(), own))
        except OSError as error:
            return [WhyNotBack.RESTORE_FAILED(error=str(error.strerror))]
        return []

    def new_event_fds(self) -> list[tuple[int, int | str]]:
        """Return, for each event descriptor that must be newly created, a key that is equal if it may be shared."""
        opens = self._descriptors.opens if self._descriptors is not None else []
        return [entry.shared or (entry.fd, entry.link) for entry in opens if entry.kind == "anonymous"]

    def layouts(self) -> tuple[list[Mapping], list[Mapping]]:
        """The mappings that the deputy keeps, without its own pages, and those of the body."""
        present, wanted = self._present_mappings(), self._layout.mappings
        kept = kept_mappings(present, wanted)
        if not self.is_other_program:
            kept += without([one for one in present if not one.is_special], *((one.start, one.end) for one in kept))
        return sorted(kept, key=lambda one: one.start), wanted

    def begin(self, precopied: Sequence[Run] = (), inherited: Sequence[Run] = ()) -> None:
        """Seize the deputy and give it the body's threads and memory layout.

        `precopied`: ranges that already hold pages of the body, which are kept where the layout allows.  `inherited`:
        see `layout_steps`.  Raises InPlaceRestoreFailed or ProcessGone, after which the caller must call `abort`.
        """
        if self._room is None or self._descriptors is None:
            raise InPlaceRestoreFailed(self.pid, "it was not planned")
        with self._as_restore_failure():
            with contextlib.ExitStack() as untouched:
                untouched.callback(release_all, tracees := seize_all(self.pid))
                check_is_deputy(self._deputy)
                untouched.pop_all()
            self._tracees = tracees
            for tracee in self._tracees:
                tracee.die_with_us()
                self._prepare(tracee)
            main, self._names = self._tracees[0], read_names(self.pid)
            self._move_own_pages(self._tracees, self._moved)
            self._undo.add(self._room.undo, main)
            self._deputy = self._room.make(main)
            self._backup = DescriptorBackup(self._deputy, self._at_home, self._descriptors.locked)
            self._undo.add(self._backup.put_back, main)
            self._undo.add(self._end_new_threads, {tracee.tid for tracee in self._tracees})
            show_own_arguments(main, self._deputy)
            if self.is_other_program:
                self._set_exe(main)
            match_threads(self.pid, self._tracees, {thread.tid for thread in self._state.threads}, self._prepare)
            if self.is_other_program:
                state = replace(self._state, mappings=self._layout.mappings)
                old = without(self._present_mappings(), *((start, start + length) for start, length in precopied))
                become_program(main, self._deputy, old, state)
            else:
                place_vdso(main, self._layout.mappings)
            if main.call(Call.BRK, self._state.brk) != self._state.brk:
                raise InPlaceRestoreFailed(self.pid, "its heap does not fit")
            inherited = () if self.is_other_program else inherited
            steps = layout_steps(self._present_mappings(), self._layout.mappings, inherited)
            self._undo.add(self._unmap_files, steps)
            for step in steps:
                self._apply_step(main, step)
                if isinstance(step, Unmap | Map):
                    self.replaced.append((step.start, step.end - step.start))
            main.write(self._layout.proxy_address, self._layout.proxy)
            if self._state.guards:
                self._undo.add(set_guards, main, [])
            set_guards(main, self._state.guards)

    def _end_new_threads(self, former: set[int]) -> None:
        match_threads(self.pid, self._tracees, former & {tracee.tid for tracee in self._tracees}, self._prepare)

    def _unmap_files(self, steps: Sequence[Step]) -> None:
        """Or the deputy would use these files, and hold their locks, after the body has unmapped them."""
        for run in union((one.start, one.end - one.start) for one in steps if isinstance(one, Map) and one.path):
            self.held.call(Call.MUNMAP, *run)

    def _set_exe(self, main: Tracee) -> None:
        path = self._state.program.path
        with opened_program(main, self._deputy, path, self._mapped.get(path)) as program:
            if program is not None:
                match_threads(self.pid, self._tracees, {self.pid}, self._prepare)
                self.replaced.append((0, TASK_TOP))
                exec_in_deputy(main, self._deputy, program)
                self._prepare(main)

    def _move_own_pages(self, tracees: Sequence[Tracee], target: Deputy) -> None:
        if target.code != self._deputy.code:
            move_deputy(tracees[0], self._deputy, target)
            self._deputy = target
            for tracee in tracees:
                self._prepare(tracee)

    @property
    def deputy(self) -> Deputy:
        """The deputy's record.  From `begin` on, its descriptors and pages are out of the body's way."""
        return self._deputy

    @property
    def held(self) -> Tracee:
        """The traced main thread; available after `begin`."""
        return self._tracees[0]

    @property
    def threads(self) -> Sequence[Tracee]:
        """All traced threads, the main thread first."""
        return self._tracees

    def write_pages(self, address: int, data: bytes) -> None:
        """Write pages of the body. Raises InPlaceRestoreFailed if the addresses are not the process's."""
        end = address + len(data)
        if any(address < high and low < end for low, high in self._deputy.own_ranges):
            raise InPlaceRestoreFailed(self.pid, f"pages at {address:#x} are not its own")
        with self._as_restore_failure():
            write_memory(self._tracees[0], address, data)

    def put(self, fd: int, numbers: list[int]) -> None:
        """Inject the shim's descriptor `fd` at each of `numbers` in the process. Raises InPlaceRestoreFailed."""
        flags = {entry.fd: entry.flags & _O_CLOEXEC for entry in read_open_files(self.pid, without_details=ALL_NUMBERS)}
        leave_sets(self._tracees[0], self._epoll_sets, numbers)
        self._put(fd, {number: flags.get(number, 0) for number in numbers})

    def _put(self, fd: int, numbers: Table[int, int]) -> None:
        """Inject `fd` at each of `numbers`, which maps a descriptor number to O_CLOEXEC or 0."""
        assert self._backup is not None
        with self._as_restore_failure():
            self._backup.keep(numbers)
            inject_descriptor_at(self._tracees[0], self.pid, self._deputy, fd, numbers)

    def take_foreground(self, number: int, group: int) -> None:
        """Make `group` the foreground group of the terminal at descriptor `number`; the process leads the session."""
        with self._as_restore_failure():
            set_foreground(self._tracees[0], number, group)

    def finish(self) -> None:
        """Restore the remaining state, remove the deputy's code and descriptors, and let the process run.

        Raises InPlaceRestoreFailed or ProcessGone. The caller must then call `abort`, which works as long as the
        deputy's own descriptors are open.
        """
        self.restore()
        self.add_displaced_watches({self.pid}, {})
        self.complete()
        self.take_locks()
        self.restore_rights()
        self.end_deputy()
        self.detach()

    def restore(self) -> None:
        """Step 1 of `finish`: restore all but limits, credentials, signals, timers, locks and general registers."""
        assert self._descriptors is not None
        assert self._backup is not None
        main, plan, scratch = self._tracees[0], self._descriptors, self._deputy.stack
        threads = {thread.tid: thread for thread in self._state.threads}
        with self._as_restore_failure():
            self._backup.keep(plan.replaced)
            for entry in plan.seeks:
                self._backup.keep_offset(entry)
            leave_sets(main, self._epoll_sets, {*plan.replaced, *self._injected})
            for tracee in self._tracees:
                self._undo.add(os.setpriority, os.PRIO_PROCESS, tracee.tid, os.getpriority(os.PRIO_PROCESS, tracee.tid))
                restore_thread_state(tracee, threads[tracee.tid], scratch)
            restore_descriptors(main, self._state, plan, scratch, self._reopen, self._patience_s)
            restore_process_state(main, self._state, scratch)
            self._enter_directory()
            self._inject_descriptors()
            self._set_status_flags(plan, self._backup)
            if self._state.locked:  # the next restore could not discard locked pages
                self._undo.add(restore_mlocks, main, [])
            restore_mlocks(main, self._state.locked)

    def _set_status_flags(self, plan: DescriptorPlan, backup: DescriptorBackup) -> None:
        new = {entry.twin for entry in plan.opens}
        set_status_flags(self.held, (one for one in self._state.files if one.twin in new), lambda _: None)
        set_status_flags(self.held, (one for one in self._state.files if one.twin not in new), backup.keep_flags)

    def add_displaced_watches(self, tree: Container[int], in_flight: Table[int, int]) -> None:
        """The end of step 1, once the whole tree has its descriptors.  For the arguments, see `add_displaced`."""
        with self._as_restore_failure():
            add_displaced(self._tracees[0], self._deputy, self._own_files(), tree, in_flight)

    def _own_files(self) -> list[OpenFile]:
        return [entry for entry in self._state.files if entry.fd not in self._inherited]

    def complete(self) -> None:
        """Step 2 of `finish`: restore event descriptors, timers and pending signals."""
        main = self._tracees[0]
        with self._as_restore_failure():
            assert self._descriptors is not None
            for entry in self._descriptors.events:
                set_like(self.pid, entry)
            join_sets(main, self.pid, self._own_files(), self._deputy.stack)
            signals = RestoredSignals(self._tracees, self._deputy)
            self._undo.add(signals.withdraw)
            self._undo.add(stop_timers, main, self._deputy.stack)
            start_timers(main, self._state, self._deputy.stack)
            signals.queue(self._state)

    def _enter_directory(self) -> None:
        """If the directory was renamed or deleted at home, the original process is still in it."""
        assert self._backup is not None
        path, ours = self._state.cwd, self._mapped.get(self._state.cwd)
        is_elsewhere = read_path(f"/proc/{self.pid}/cwd") != path
        if ours is not None or (is_elsewhere and os.path.isdir(f"/proc/{self.pid}/root{path}")):
            self._undo.add(self._go_back_to, self._backup.keep_directory())
            if ours is None:
                call_with_path(self.held, self._deputy.stack, Call.CHDIR, path)
            else:
                self._enter(ours)

    def _go_back_to(self, directory: int) -> None:
        if not self._has_lost_rights:
            self._enter(directory)

    def _enter(self, directory: int) -> None:
        """Make the shim's descriptor `directory` the working directory."""
        fd = inject_descriptor(self.held, self.pid, self._deputy, directory)
        try:
            enter_directory(self.held, fd)
        finally:
            self.held.call(Call.CLOSE, fd)

    def _inject_descriptors(self) -> None:
        files = {entry.fd: entry for entry in self._state.files}
        for number, holder in self._inherited.items():
            if is_same_open_file(holder, (self.pid, number)):
                set_cloexec(self._tracees[0], number, files[number].flags)
            else:
                self._hand_over(copy_descriptor(*holder), files[number])
        wanting: dict[int, list[OpenFile]] = {}
        for number, fd in self._injected.items():
            wanting.setdefault(fd, []).append(files[number])
        for fd, wanted in wanting.items():
            if wanted[0].fd in self._locked:
                os.lseek(fd, wanted[0].offset, os.SEEK_SET)
                fcntl.fcntl(fd, fcntl.F_SETFL, wanted[0].flags)
            self._put(fd, {entry.fd: entry.flags & _O_CLOEXEC for entry in wanted})

    def take_locks(self) -> None:
        """Step 3 of `finish`: take over the record locks that the body took while away."""
        begun: list[TakenLock] = []
        with self._as_restore_failure(), self._competitors_stopped():
            try:
                for record in self._record_locks:
                    begun.append(record)
                    take_over(self.held, self._deputy.stack, record)
            except BaseException:
                for record in begun:
                    take_back(self.held, self._deputy.stack, record)
                raise
        self._undo.add(self._give_locks_back)

    def _give_locks_back(self) -> None:
        with self._competitors_stopped():
            for record in self._record_locks:
                take_back(self.held, self._deputy.stack, record)

    def _competitors_stopped(self) -> contextlib.AbstractContextManager[None]:
        return competitors_stopped([one for one in self._record_locks if not one.fits_process])

    def restore_rights(self) -> None:
        """Step 4 of `finish`: restore limits and credentials.

        A right that the body has given up cannot be regained, so the deputy keeps these credentials after an abort.
        """
        assert self._room is not None
        main, scratch = self._tracees[0], self._deputy.stack
        with self._as_restore_failure():
            self._undo.add(set_death_signal, main, read_death_signal(main, scratch))
            self._undo.add(put_back_limits, main, read_limits(self.pid), scratch)
            self._undo.add(self._withhold_unless, credentials_of(self.pid, 0))
            self._room.restore_limit(main)
            restore_credentials(self._tracees, self._state, scratch)
            main.move_site()

    def _withhold_unless(self, former: ThreadCredentials) -> None:
        """Under other credentials, the deputy must not get back what the body has left before it took those."""
        assert self._backup is not None
        if credentials_of(self.pid, 0) != former:
            self._has_lost_rights = True
            self._backup.withhold({entry.link for entry in self._state.files})

    def end_deputy(self) -> None:
        """Step 5 of `finish`: remove the deputy's descriptors and pages, and set registers and signal masks."""
        assert self._backup is not None
        self._backup.close()
        main, threads = self._tracees[0], {thread.tid: thread for thread in self._state.threads}
        with self._as_restore_failure():
            for fd in sorted(self._deputy.own_fds):
                main.call(Call.CLOSE, fd)
            for start, end in self._deputy.own_ranges:
                main.call(Call.MUNMAP, start, end - start)
            for tracee in self._tracees:
                tracee.set_registers(resumable(threads[tracee.tid]))
                tracee.set_mask(threads[tracee.tid].mask)

    def detach(self) -> None:
        """Step 6 of `finish`: detach, so that the process runs. Never raises."""
        tracees, self._tracees = self._tracees, []
        release_all(tracees)

    def forget_ended_children(self) -> None:
        """Discard the SIGCHLD from child deputies that exited during the restore; the body already got its own."""
        main, scratch = self._tracees[0], self._deputy.stack
        with self._as_restore_failure():
            for action in (struct.pack("4Q", _SIG_IGN, 0, 0, 0), self._state.actions.get(signal.SIGCHLD, bytes(32))):
                main.write(scratch, action)
                main.call(Call.RT_SIGACTION, signal.SIGCHLD, scratch, 0, 8)

    def abort(self) -> None:
        """Turn the process back into a deputy, unless `finish` has succeeded. Never raises; harmless before `begin`.

        If an injected call has timed out and cannot be interrupted, the running event loop does this when it has ended.
        """
        if not all(map(leaves_call, self._tracees)):
            self._held_by_kernel.add(self.pid)
            asyncio.get_running_loop().call_later(_ABORT_AGAIN_S, self.abort)
        elif self._tracees:
            self._held_by_kernel.discard(self.pid)
            try:
                with contextlib.suppress(OSError, MosixError):  # it has been killed
                    self._turn_back()
            finally:
                self.detach()
                if self._backup is not None:
                    self._backup.close()

    def _turn_back(self) -> None:
        for tracee in self._tracees:
            with contextlib.suppress(OSError):
                tracee.unregister_rseq(tracee.rseq())
            self._prepare(tracee)
        self._undo.run()
        self._move_own_pages(self._tracees, self._as_found)
        self._deputy = self._as_found
        become_deputy(self.pid, self._tracees, self._deputy)
        self._tracees = []
        if self._names is not None:
            show_names(self._deputy, self._names)

    @contextlib.contextmanager
    def _as_restore_failure(self) -> Iterator[None]:
        try:
            yield
        except (OSError, TimeoutError) as error:
            raise InPlaceRestoreFailed(self.pid, str(error)) from error

    def _inode_at(self, path: str) -> int | None:
        with contextlib.suppress(OSError):
            return os.stat(f"/proc/{self.pid}/root{path}").st_ino
        return None

    def _present_mappings(self) -> list[Mapping]:
        return without(read_mappings(self.pid), *self._deputy.own_ranges)

    def _prepare(self, tracee: Tracee) -> None:
        tracee.prepare(self._deputy.site)
        assert tracee.saved is not None
        # sigaltstack refuses while the stack pointer lies in the old alternative stack.
        tracee.saved.rsp = self._deputy.stack + PAGE_BYTES

    def _apply_step(self, main: Tracee, step: Step) -> None:
        size = step.end - step.start
        match step:
            case Unmap():
                main.call(Call.MUNMAP, step.start, size)
            case Protect():
                main.call(Call.MPROTECT, step.start, size, step.protection)
            case Grow():
                main.write(step.start, b"\0")
            case Map(path=""):
                main.call(Call.MMAP, step.start, size, step.protection, self._map_flags(step) | _MAP_ANONYMOUS, WORD, 0)
            case Map() if (locked := self._locked_at_home.get(step.path)) is not None:
                main.call(Call.MMAP, step.start, size, step.protection, self._map_flags(step), locked, step.offset)
            case Map():
                writes = step.is_shared and (step.protection & _PROT_WRITE or self._state.wishes.may_write(step.start))
                if step.path in self._mapped:
                    fd = inject_descriptor(main, self.pid, self._deputy, self._mapped[step.path])
                else:
                    access = os.O_RDWR if writes else os.O_RDONLY
                    fd = open_path(main, self._deputy.stack, step.path, access, self._patience_s)
                main.call(Call.MMAP, step.start, size, step.protection, self._map_flags(step), fd, step.offset)
                main.call(Call.CLOSE, fd)

    def _map_flags(self, step: Map) -> int:
        sharing = _MAP_SHARED if step.is_shared else _MAP_PRIVATE
        return sharing | _MAP_FIXED | self._state.wishes.mapped_with(step.start)

    def _reopen(self, entry: OpenFile) -> bool:
        """Inject a descriptor that the process cannot open itself, and return whether that was possible.

        This covers event descriptors, and files that the body has open but the process has no permission to open.
        """
        if entry.kind == "anonymous":
            self._hand_over(create_like(entry), entry)
            return True
        if self._file_server is None:
            return False
        self._served = self._served or served_files(self._file_server)
        fd = open_served(self._file_server, self.pid, entry.link, entry.flags & ~CREATION_FLAGS, self._served)
        if fd is None:
            return False
        os.lseek(fd, entry.offset, os.SEEK_SET)
        self._hand_over(fd, entry)
        return True

    def _hand_over(self, fd: int, entry: OpenFile) -> None:
        """Inject the shim's descriptor `fd` at the number of `entry`, and close `fd`."""
        try:
            self._put(fd, {entry.fd: entry.flags & _O_CLOEXEC})
        finally:
            os.close(fd)
