"""The file server's side of the undo logs: attributes each request to a job, and carries out the shim's orders.

The orders have a thread of their own, since the server's loop is blocked in a reconnect when a host is lost.  On a
standing connection the proxy has replaced the PID in a request by the job's number (`mfs.client.job_numbers`).

/mfs in a jail is the host's mount, so changes below it do not pass through here.  But the host's kernel may not cache
the name of its mount point, and so every path into it shows as a lookup, before it can have an effect.
"""

from __future__ import annotations

import contextlib
import logging
import os
import threading
import time
from collections.abc import Callable
from typing import Final

import msgspec

from migrated.core.reasons.undoing import CannotUndo, NotUndone
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import Header
from migrated.mfs.protocol.inode import Key
from migrated.mfs.server.session import ServerSession
from migrated.mfs.server.undo.control import PACKET_BYTES, SOLE_JOB, UndoAction, UndoAnswer, UndoControl, UndoOrder
from migrated.mfs.server.undo.kept_files import KeptFiles
from migrated.mfs.server.undo.log import Afterwards, UndoLog
from migrated.mfs.server.undo.requests import MAY_FAIL_HALFWAY, announce, changed_node, last_opened
from migrated.mfs.server.undo.saved_blocks import BlockStore

_log = logging.getLogger(__name__)
UNKNOWN_JOB: Final = 0
_NOTICED: Final = frozenset({Opcode.LOOKUP, Opcode.OPEN, Opcode.SETLK, Opcode.SETLKW, Opcode.RELEASE})
"""The requests that change nothing, and matter nevertheless.  A RELEASE only must not run during an order."""
_CHECK_S: Final = 1.0
_Perform = Callable[[Header, memoryview], bool]


class UndoRecorder:
    """Create it once the server has entered its export.  It starts the thread, which ends with the process."""

    def __init__(self, control: UndoControl, session: ServerSession) -> None:
        self._session, self._table, self._channel = session, control.table, control.servers_end
        self._kept = KeptFiles(BlockStore(control.store_fd))
        self._logs: dict[int, UndoLog] = {}
        self._fenced: set[int] = set()
        self._open_at_point: set[Key] = set()
        self._lock = threading.Lock()
        self._ends, self._check_at_s = 0, 0.0
        self._mount_points: set[tuple[Key, bytes]] = set()
        for path in map(os.fsencode, control.mount_points):
            with contextlib.suppress(OSError):  # a jail then has no such mount either
                session.uncached_names.add(_key_of(path))
                self._mount_points.add((_key_of(os.path.dirname(path)), os.path.basename(path) + b"\0"))
        self._is_in_cluster_files = False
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
        if not changes and (opcode not in _NOTICED or (opcode == Opcode.LOOKUP and not self._is_entry(header, body))):
            perform(header, body)
            return True
        job = header.pid if session.options.standing else SOLE_JOB
        with self._lock:
            if self._fenced and opcode != Opcode.RELEASE and self._is_fenced(job, changes=changes):
                return False
            if session.is_arriving:
                if perform(header, body) and opcode in (Opcode.OPEN, Opcode.CREATE):
                    self._open_at_point.add(last_opened(session).node.key)
            elif changes:
                self._change(job, header, body, perform)
            else:
                self._notice(job, header)
                perform(header, body)
        return True

    def poll(self) -> None:
        """Drop the logs of ended jobs, and now and then look for reasons to void the others.  Call it often."""
        if self._logs and (self._ends != self._table.ends or time.monotonic() >= self._check_at_s):
            with self._lock:
                self._check()

    def _check(self) -> None:
        self._ends = self._table.ends
        for job in [job for job in self._logs if not self._table.has(job)]:
            self._logs.pop(job).close()
        self._void_used()
        if time.monotonic() >= self._check_at_s:
            self._check_at_s = time.monotonic() + _CHECK_S
            for job, log in list(self._logs.items()):
                self._attempt(job, log.check_room)

    def _is_entry(self, header: Header, name: memoryview) -> bool:
        """Whether a lookup leads into /mfs."""
        directory = self._session.nodes.known(header.nodeid)
        return directory is not None and (directory.key, bytes(name)) in self._mount_points

    def _is_fenced(self, job: int, *, changes: bool) -> bool:
        return job in self._fenced or (changes and job == UNKNOWN_JOB)

    def _notice(self, job: int, header: Header) -> None:
        if header.opcode == Opcode.OPEN:
            self._used_by(job, header.nodeid)
        elif header.opcode == Opcode.LOOKUP:
            self._enters_cluster_files(job)
        elif header.opcode != Opcode.RELEASE:
            self._void(job, NotUndone.UNDO_LOCK)

    def _enters_cluster_files(self, job: int) -> None:
        self._void(job, NotUndone.UNDO_CLUSTER_FILES)
        if not self._session.options.standing:  # its directory or an open file may stay there
            self._is_in_cluster_files = True
            self._session.uncached_names.clear()

    def _used_by(self, job: int, node_id: int) -> None:
        """To fanotify, all jobs of this server are one process."""
        node = self._session.nodes.known(node_id)
        if node is not None and (other := self._kept.job_of.get(node.key, job)) != job:
            self._void(other, NotUndone.UNDO_USED_BY_OTHERS)

    def _change(self, job: int, header: Header, body: memoryview, perform: _Perform) -> None:
        afterwards: Afterwards | None = None
        why = None
        if self._ends != self._table.ends:
            self._check()
        try:
            self._used_by(job, changed_node(header, body))
            if (log := self._log_of(job)) is not None:
                afterwards = announce(log, self._session, header, body)
        except Exception as error:
            why = _why(error)
        is_done = perform(header, body)
        if is_done and header.opcode == Opcode.CREATE:  # the file may have existed
            self._used_by(job, last_opened(self._session).node.id)
        if is_done or header.opcode in MAY_FAIL_HALFWAY:
            if why is not None:
                self._void(job, why)
            elif afterwards is not None:
                self._attempt(job, afterwards)

    def _log_of(self, job: int) -> UndoLog | None:
        """None if the job's changes are not logged."""
        if job == UNKNOWN_JOB:
            raise CannotUndo(NotUndone.UNDO_UNATTRIBUTED)
        if job not in self._logs and self._table.has(job) and self._table.why_void(job) is None:
            self._table.set_changed(job)
            self._logs[job] = UndoLog(job, self._kept, self._open_at_point, self._is_open)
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
            if one not in self._fenced:
                self._table.set_void(one, why)
            if (log := self._logs.pop(one, None)) is not None:
                log.close()

    def _void_used(self) -> None:
        self._kept.poll()
        for job in self._kept.take_used():
            self._void(job or UNKNOWN_JOB, NotUndone.UNDO_USED_BY_OTHERS)

    def _serve_orders(self) -> None:
        with contextlib.suppress(ConnectionError):  # the shim has ended, and so will this process
            while packet := self._channel.recv(PACKET_BYTES):
                order, error = msgspec.json.decode(packet, type=UndoOrder), ""
                with self._lock:
                    try:
                        (self._mark if order.action is UndoAction.MARK else self._roll_back)(order.job)
                    except OSError as failure:
                        error = failure.strerror or str(failure)
                self._channel.send(msgspec.json.encode(UndoAnswer(order.serial, error)))

    def _mark(self, job: int) -> None:
        if (log := self._logs.pop(job, None)) is not None:
            log.close()
        self._void_used()  # so that no old event counts against the new log
        self._open_at_point = {file.node.key for file in list(self._session.files.values())}
        self._table.set_empty(job)
        if self._is_in_cluster_files:
            self._void(job, NotUndone.UNDO_CLUSTER_FILES)

    def _roll_back(self, job: int) -> None:
        if (log := self._logs.get(job)) is not None:
            open_files = set(self._session.files.values())
            self._attempt(job, lambda: log.verify(open_files))
        self._void_used()
        if not self._table.has(job):
            raise OSError("its changes were not logged")
        if self._table.why_void(job) is None:
            self._fenced.add(job)
            if (verified := self._logs.pop(job, None)) is not None:
                with contextlib.closing(verified):
                    verified.roll_back()


def _key_of(path: bytes) -> Key:
    status = os.stat(path)
    return status.st_dev, status.st_ino


def _why(error: Exception) -> NotUndone:
    """Whatever goes wrong in a log costs the job its point, and never its server."""
    if isinstance(error, CannotUndo):
        return error.why
    if not isinstance(error, OSError | ValueError | OverflowError):  # the last two: a malformed request
        _log.error("undo.failed", exc_info=error)
    return NotUndone.UNDO_UNREADABLE
