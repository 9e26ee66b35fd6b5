"""The file server's side of the undo logs: attributes each request to a job, and carries out the shim's orders.

The orders have a thread of their own, since the server's loop is blocked in a reconnect when a host is lost.

/mfs in a jail is the host's mount, so changes below it do not pass through here.  But the host's kernel may not cache
the name of its mount point, and so every path into it shows as a lookup, before it can have an effect.
"""

import contextlib
import errno
import fcntl
import logging
import os
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Container, Iterable
from functools import partial
from typing import Final

import msgspec

from migrated.core.reasons.undoing import CannotUndo, NotUndone
from migrated.mfs.modes import ServerMode
from migrated.mfs.protocol.file_origin import FileOrigin
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import Header
from migrated.mfs.protocol.inode import Key
from migrated.mfs.server.open_file import ServedFile
from migrated.mfs.server.session import ServerSession
from migrated.mfs.server.undo.control import PACKET_BYTES, UndoAction, UndoAnswer, UndoControl, UndoOrder
from migrated.mfs.server.undo.fence import FENCED, SOLE_JOB, UNKNOWN_JOB, FileFence, job_of
from migrated.mfs.server.undo.held_writes import HeldWrites
from migrated.mfs.server.undo.inputs import Inputs
from migrated.mfs.server.undo.kept_files import KeptFiles
from migrated.mfs.server.undo.log import Afterwards, UndoLog
from migrated.mfs.server.undo.requests import MAY_FAIL_HALFWAY, announce, changed_node, last_opened
from migrated.mfs.server.undo.rollback import Rollback

_log = logging.getLogger(__name__)
_NOTICED: Final = FENCED | {Opcode.LOOKUP, Opcode.RELEASE}
"""The requests that change nothing, and matter nevertheless.  A RELEASE only must not run during an order."""
_OPENS: Final = frozenset({Opcode.OPEN, Opcode.CREATE})
_CHECK_S, _CHECK_SHARE, _STANDING_SHARE = 1.0, 0.005, 0.0005
"""Logs are checked once a second, or less often if that would take more than this part of a processor.  A build has
a standing server for each host."""
_VERIFIED_FROM_S: Final = 5.0
"""A younger log is verified only for a rollback, so that short jobs cost nothing."""
_ALL_CACHED_S: Final = 15.0
"""The leases report a change of a cached input.  For those whose lease has ended, a flush compares all this often."""
_NAMED_MAX, _NAMED_BYTES = 50, 16 << 10
"""How many differences an answer names."""
_Perform = Callable[[Header, memoryview], bool]


class UndoRecorder:
    """Create it once the server has entered its export.  It starts the thread, which ends with the process."""

    def __init__(self, control: UndoControl, session: ServerSession, fence: FileFence) -> None:
        self._session, self._table, self._channel = session, control.table, control.servers_end
        self._kept = KeptFiles()
        self._held = HeldWrites(control.holds, session, fence)
        self._logs: dict[int, UndoLog] = {}
        self._prepared: dict[int, Rollback] = {}
        self._cached = Inputs()
        """What the host's kernel can read without a request counts as an input of all jobs."""
        self._suspects: set[Key | None] = set()
        """Those of them that may have changed; None stands for all.  Only the server's loop uses this."""
        self._all_cached_at_s = 0.0
        self._outdated: deque[Key] = deque()
        """The files that have been taken from there.  The kernel must read them again, or it would do so unnoticed."""
        self._may_run: set[int] = set()
        """The jobs at the first `poll` after the last flush.  Any other starts only after the next."""
        self._has_flushed = False
        self._fence = fence
        self._undone: set[int] = set()
        """The jobs that have been rolled back."""
        self._open_at_point: dict[int, set[Key]] = {} if session.options.is_standing else {SOLE_JOB: set()}
        """By job.  One whose point is its exec has no entry."""
        self._lock = threading.RLock()
        self._ends, self._check_at_s = 0, 0.0
        self._mount_points: set[tuple[Key, bytes]] = set()
        for path in map(os.fsencode, control.mount_points):
            with contextlib.suppress(OSError):  # a jail then has no such mount either
                session.uncached_names.add(_key_of(path))
                self._mount_points.add((_key_of(os.path.dirname(path)), os.path.basename(path) + b"\0"))
        self._is_in_cluster_files = False
        session.notes_origins = True
        if session.standing_leases is not None:
            session.standing_leases.on_change = self._suspects.add
        if control.is_in_cluster_files:
            self._enters_cluster_files(SOLE_JOB)
        threading.Thread(target=self._serve_orders, name="undo orders", daemon=True).start()

    @property
    def descriptors(self) -> int:
        """How many the logs hold."""
        return self._kept.descriptors

    def carry_out(self, header: Header, body: memoryview, perform: _Perform, *, changes: bool) -> bool:
        """Call `perform`, which returns whether the request has succeeded.  False if it is to be refused instead."""
        opcode, session = header.opcode, self._session
        if self._held.note_request(header) and not changes:
            self._release_before(job_of(session, header, body), header, body, changes=False)
        if not changes and (opcode not in _NOTICED or (opcode == Opcode.LOOKUP and not self._is_entry(header, body))):
            perform(header, body)
            return True
        job = job_of(session, header, body)
        with self._lock:
            if opcode != Opcode.RELEASE and not self._fence.admits(
                job, changes=changes
            ):  # a rollback may have just ended
                return False
            if session.is_arriving:
                is_done = self._arrive(header, body, perform)
            elif changes:
                is_done = self._change(job, header, body, perform)
            else:
                self._notice(job, header)
                is_done = perform(header, body)
            if is_done and opcode in _OPENS and _is_read(file := last_opened(session)):
                self._read(job, file.node.origin)
            elif is_done and opcode == Opcode.OPENDIR and not session.is_arriving:
                self._attempt(job, partial(self._read_from_now, job, next(reversed(session.directories.values())).fd))
        return True

    def _release_before(self, job: int, header: Header, body: memoryview, *, changes: bool) -> None:
        for one in self._held.overtaken_by(job, header, body, changes=changes):
            with self._lock:
                self._abort(one)
                self._held.release(one)
        self._held.settle()

    def has_changed(self, key: Key) -> bool:
        """Whether the log of any job has this file."""
        return key in self._kept

    def opened_under_lease(self, job: int, node_id: int) -> None:
        """The job has opened a file for reading, without an OPEN that has reached the server."""
        if (node := self._session.nodes.known(node_id)) is not None:
            with self._lock:
                self._kept.note_use(node.key, job)
                self._read(job, node.origin)

    def poll(self, *, is_before_flush: bool = False) -> None:
        """Drop the logs of ended jobs, and now and then look for reasons to void the others.  Call it often."""
        if self._has_flushed:
            self._may_run = set(self._table.jobs())
        self._has_flushed = is_before_flush
        if is_before_flush and (now := time.monotonic()) >= self._all_cached_at_s:
            self._all_cached_at_s = now + _ALL_CACHED_S
            self._suspects.add(None)
        if self._suspects:
            with self._lock:
                self._check_suspects(not_started=set(self._table.jobs()) - self._may_run if is_before_flush else ())
        if self._ends != self._table.ends or (self._logs and time.monotonic() >= self._check_at_s):
            with self._lock:
                self._check()
        while self._outdated:
            node, leases = self._session.nodes.with_key(self._outdated.popleft()), self._session.standing_leases
            if node is not None and leases is not None:
                leases.distrust_pages(node.id)

    def _check(self) -> None:
        self._ends = self._table.ends
        for job in [job for job in self._logs if not self._table.has(job)]:
            self._drop(job)
        self._held.forget_ended(self._table.has)
        self._void_used()
        if (began_s := time.monotonic()) >= self._check_at_s:
            began_cpu_s = time.thread_time()
            old = {job for job, log in self._logs.items() if began_s > log.began_s + _VERIFIED_FROM_S}
            if verified := set(filter(self._table.has_changes, old)):
                self._check_cached()
            for job, log in list(self._logs.items()):
                self._attempt(job, log.check_room)
                if job in self._logs and job in verified:
                    self._attempt(job, log.verify)
                self._table.set_exact(job, is_exact=log.is_exact)
                if job in self._logs:
                    self._held.logs.learn(log.files.values())
            share = _STANDING_SHARE if self._session.options.is_standing else _CHECK_SHARE
            self._check_at_s = began_s + max(_CHECK_S, (time.thread_time() - began_cpu_s) / share)

    def _check_suspects(self, not_started: Container[int]) -> None:
        self._take_cached(not_started)
        for key in [None] if None in self._suspects else self._suspects:
            self._spoil_readers(self._cached.take_changed(key), not_started)
        self._suspects.clear()

    def _check_cached(self) -> None:
        self._take_cached()
        self._spoil_readers(self._cached.take_changed(), ())

    def _spoil_readers(self, changed: Iterable[FileOrigin], not_started: Container[int]) -> None:
        for origin in changed:
            self._outdated.append(origin.key)
            for job in self._table.jobs():
                if job not in not_started and (log := self._log_of(job)) is not None and origin.key not in log.files:
                    log.inputs.add_changed()

    def _is_entry(self, header: Header, name: memoryview) -> bool:
        """Whether a lookup leads into /mfs."""
        directory = self._session.nodes.known(header.nodeid)
        return directory is not None and (directory.key, bytes(name)) in self._mount_points

    def _notice(self, job: int, header: Header) -> None:
        if header.opcode == Opcode.OPEN:
            self._used_by(job, header.nodeid)
        elif header.opcode == Opcode.LOOKUP:
            self._enters_cluster_files(job)
        elif header.opcode in (Opcode.SETLK, Opcode.SETLKW) and not self._is_private(job, header.nodeid):
            self._void(job, NotUndone.UNDO_LOCK)

    def _is_private(self, job: int, node_id: int) -> bool:
        """Whether a rollback removes or replaces this file.  If so, any use of it by others makes that inexact.

        So no other process can notice a lock on it while the log is exact.
        """
        log, node = self._logs.get(job), self._session.nodes.known(node_id)
        if not self._session.options.is_standing or log is None or node is None:
            return False
        if (
            (file := log.files.get(node.key)) is None
            or file.is_seen
            or file.stays
            or not (file.is_new or file.old_contents)
        ):
            return False
        file.alter()
        return True

    def _enters_cluster_files(self, job: int) -> None:
        self._void(job, NotUndone.UNDO_CLUSTER_FILES)
        if not self._session.options.is_standing:  # its directory or an open file may stay there
            self._is_in_cluster_files = True
            self._session.uncached_names.clear()

    def _used_by(self, job: int, node_id: int, *, is_writer: bool = False) -> None:
        """To fanotify, all jobs of this server are one process."""
        if (node := self._session.nodes.known(node_id)) is not None:
            self._kept.note_use(node.key, job, is_writer=is_writer)
            self._void_spoiled()

    def _arrive(self, header: Header, body: memoryview, perform: _Perform) -> bool:
        """A restore opens the job's files.  It also makes its deleted files anew, and removes them."""
        is_done = perform(header, body)
        if is_done and header.opcode in _OPENS:
            self._open_at_point.setdefault(SOLE_JOB, set()).add(last_opened(self._session).node.key)
        elif header.opcode == Opcode.UNLINK and (log := self._logs.get(SOLE_JOB)) is not None:
            log.inputs.take_changed()
        return is_done

    def _read(self, job: int, origin: FileOrigin | None) -> None:
        if origin is not None:
            for one in self._table.jobs() if job == UNKNOWN_JOB else (job,):
                if (log := self._log_of(one)) is not None:
                    log.read(origin)

    def _take_cached(self, not_started: Container[int] = ()) -> None:
        while self._session.cached_inputs:
            origin = self._session.cached_inputs.popleft()
            if origin.key not in self._kept:  # otherwise a job has made it
                self._spoil_readers(self._cached.take_changed(origin.key), not_started)
                self._cached.add(origin)

    def _change(self, job: int, header: Header, body: memoryview, perform: _Perform) -> bool:
        afterwards: Afterwards | None = None
        why = None
        if self._ends != self._table.ends:
            self._check()
        self._abort(job)
        self._take_cached()
        held = self._to_hold(job, header, body)
        if held is None and self._session.promised:
            self._release_before(job, header, body, changes=True)
        is_first = held is not None and held.node.key not in self._logs[job].files
        try:
            self._used_by(job, changed_node(header, body), is_writer=True)
            if job == UNKNOWN_JOB:
                raise CannotUndo(NotUndone.UNDO_UNATTRIBUTED)
            if (log := self._log_of(job)) is not None:
                self._table.set_changed(job)
                afterwards = announce(log, self._session, header, body)
        except Exception as error:
            why = _why(error)
        if held is not None and why is None and job in self._logs:
            with self._held.holding(job, held, self._logs[job].files.get(held.node.key), is_first=is_first):
                is_done = perform(header, body)
        else:
            self._held.release(job)
            self._held.settle()
            is_done = perform(header, body)
        if is_done or header.opcode in MAY_FAIL_HALFWAY:
            if why is not None:
                self._void(job, why)
            elif afterwards is not None:
                self._attempt(job, afterwards)
        if is_done and header.opcode == Opcode.CREATE:  # the file may have existed
            self._used_by(job, last_opened(self._session).node.id)
        return is_done

    def _to_hold(self, job: int, header: Header, body: memoryview) -> ServedFile | None:
        """The file of a write that is to be held.  A compiler may repeat its lines, and its jail reports no opens."""
        if header.opcode != Opcode.WRITE or job == UNKNOWN_JOB or self._session.options.mode is ServerMode.COMPILER:
            return None
        if (log := self._log_of(job)) is None or self._table.diagnostics(job) is not None:
            return None
        try:
            return self._held.wants(job, body, log.files)
        except OSError, ValueError:  # a bad request, which fails when it is carried out
            return None

    def _log_of(self, job: int) -> UndoLog | None:
        """None if the job is not logged."""
        if job not in self._logs and self._table.has(job) and self._table.why_void(job) is None:
            open_at_point, diagnostics = self._open_at_point.get(job), self._table.diagnostics(job)
            self._logs[job] = UndoLog(job, self._kept, open_at_point, self._is_open, diagnostics)
        return self._logs.get(job)

    def _is_open(self, key: Key) -> bool:
        return (node := self._session.nodes.with_key(key)) is not None and node.handles > 0

    def _attempt(self, job: int, step: Callable[[], None]) -> None:
        try:
            step()
        except Exception as error:
            self._void(job, _why(error))

    def _void(self, job: int, why: NotUndone) -> None:
        for one in self._table.jobs() if job == UNKNOWN_JOB else [job]:
            if one not in self._undone:
                self._table.set_void(one, why)
            self._drop(one)

    def _drop(self, job: int) -> None:
        self._abort(job)
        self._held.release(job)
        if (log := self._logs.pop(job, None)) is not None:
            self._held.logs.learn(log.files.values())
            log.close()

    def _void_used(self) -> None:
        self._kept.poll()
        self._void_spoiled()

    def _void_spoiled(self) -> None:
        for job in self._kept.take_spoiled():
            self._void(job, NotUndone.UNDO_USED_BY_OTHERS)

    # The shim's orders.

    def _serve_orders(self) -> None:
        with contextlib.suppress(ConnectionError):  # the shim has ended, and so will this process
            while True:
                packet, fds, _, _ = socket.recv_fds(self._channel, PACKET_BYTES, 1)
                if not packet:
                    return
                order = msgspec.msgpack.decode(packet, type=UndoOrder)
                answer = UndoAnswer(order.serial, os.getpid(), os.geteuid())
                with self._lock:
                    self._obey(order, fds, answer)
                for fd in fds:
                    os.close(fd)
                self._channel.send(msgspec.msgpack.encode(answer))

    def _obey(self, order: UndoOrder, fds: list[int], answer: UndoAnswer) -> None:
        job = order.job
        match order.action:
            case UndoAction.MARK:
                self._mark(job, set(order.used))
            case UndoAction.CHECK:
                for key in order.used:
                    self._kept.note_use(key, is_writer=True)
                for key in order.seen:
                    self._kept.note_use(key)
                if (log := self._verified(job)) is not None:
                    answer.changed = [key for key, file in log.files.items() if not file.stays]
                    answer.replaced = [key for key, file in log.files.items() if file.old_contents is not None]
                    self._attempt(job, partial(_name_differences, log, answer))
            case UndoAction.PREPARE:
                if (log := self._verified(job)) is not None:
                    self._attempt(job, lambda: self._prepare(job, log, *fds))
            case UndoAction.COMMIT:
                self._commit(job, answer, may_be_inexact=order.may_be_inexact)
            case UndoAction.ABORT:
                self._abort(job)

    def _mark(self, job: int, in_use: set[Key]) -> None:
        self._check_cached()
        self._kept.poll()
        is_written = self._held.release(job)
        self._drop(job)
        self._void_used()  # so that no old event counts against the new log
        files = list(self._session.files.values())
        if self._session.options.is_standing:
            files = [file for file in files if file.job == job or file.node.key in in_use]
        self._open_at_point = {one: keys for one, keys in self._open_at_point.items() if self._table.has(one)}
        self._open_at_point[job] = {file.node.key for file in files}
        self._table.set_empty(job)
        if self._is_in_cluster_files:
            self._void(job, NotUndone.UNDO_CLUSTER_FILES)
        if not is_written:
            self._void(job, NotUndone.UNDO_DISK_FULL)
        for file in files:
            if file.node.origin is not None and _is_read(file):
                self._attempt(job, partial(self._read_from_now, job, file.fd))

    def _read_from_now(self, job: int, fd: int) -> None:
        self._read(job, FileOrigin.of(fd))

    def _verified(self, job: int) -> UndoLog | None:
        """The job's log, if it has changes that could be undone now."""
        self._check_cached()
        self._void_used()
        if self._table.has_changes(job) and not self._cached.is_complete:
            self._void(job, NotUndone.UNDO_TOO_LARGE)
        if self._table.has_changes(job) and (log := self._logs.get(job)) is not None:
            self._attempt(job, log.verify)
            self._table.set_exact(job, is_exact=log.is_exact)
            return self._logs.get(job)
        return None

    def _prepare(self, job: int, log: UndoLog, directory_fd: int) -> None:
        self._abort(job)
        self._prepared[job] = rollback = Rollback(log)
        rollback.prepare(directory_fd)

    def _abort(self, job: int) -> None:
        if (rollback := self._prepared.pop(job, None)) is not None:
            rollback.close()

    def _commit(self, job: int, answer: UndoAnswer, *, may_be_inexact: bool) -> None:
        if (log := self._verified(job)) is not None:
            if job not in self._prepared:  # a change by the job has dropped it
                answer.is_outdated = True
                return
            self._attempt(job, lambda: self._begin_commit(self._prepared[job], log, answer))
            if answer.differences and not may_be_inexact:
                self._table.set_exact(job, is_exact=False)
                self._abort(job)
                return
        if not self._table.has(job):
            answer.error = "its changes were not logged"
        elif self._table.why_void(job) is None:
            self._fence.cut(job)
            self._held.drop(job)
            self._undone.add(job)
            try:
                if (rollback := self._prepared.get(job)) is not None:
                    rollback.finish()
            except OSError as failure:
                answer.error = failure.strerror or str(failure)
        self._drop(job)

    def _begin_commit(self, rollback: Rollback, log: UndoLog, answer: UndoAnswer) -> None:
        """The last steps after which the job can still go on."""
        rollback.link()
        open_files = set(self._session.files.values())
        self._kept.poll()
        rollback.check(open_files)
        _name_differences(log, answer)


def _name_differences(log: UndoLog, answer: UndoAnswer) -> None:
    room_bytes = _NAMED_BYTES
    for kind, path in log.differences():
        if len(answer.differences) < _NAMED_MAX and (room_bytes := room_bytes - len(path)) >= 0:
            answer.differences.append((kind.name, path))
        else:
            answer.more_differences += 1


def _is_read(file: ServedFile) -> bool:
    return fcntl.fcntl(file.fd, fcntl.F_GETFL) & os.O_ACCMODE != os.O_WRONLY


def _key_of(path: bytes) -> Key:
    status = os.stat(path)
    return status.st_dev, status.st_ino


def _why(error: Exception) -> NotUndone:
    """Whatever goes wrong in a log costs the job its point, and never its server."""
    if isinstance(error, CannotUndo):
        return error.why
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
        return NotUndone.UNDO_DISK_FULL
    if not isinstance(error, OSError | ValueError | OverflowError):  # the last two: a malformed request
        _log.error("undo.failed", exc_info=error)
    return NotUndone.UNDO_UNREADABLE
