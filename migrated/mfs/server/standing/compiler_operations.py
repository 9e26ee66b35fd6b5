"""The operations of a compiler jail's connection (see mfs/protocol/no_opens.py).

Most are the usual ones.  Their requests first get the handle that an OPEN would have given, and the timeouts in their
replies are shortened as `CompilerCaching` decides.
"""

import contextlib
import errno
import os
import stat
from collections.abc import Mapping
from functools import partial
from typing import Final

from migrated.mfs.protocol.fuse_constants import GETATTR_FH, Opcode, OpenReply
from migrated.mfs.protocol.fuse_structs import (
    ATTR_HEAD,
    CREATE_IN,
    ENTRY_HEAD,
    GETATTR_IN,
    LINK_IN,
    OPEN_OUT,
    RELEASE_IN,
    Header,
    WireError,
)
from migrated.mfs.protocol.fuse_wire import (
    ENTRY_BYTES,
    MAKES_OR_REMOVES_NAMES,
    changed_slots,
    changes_something,
    forgets,
    name_at,
    pack_entry,
)
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.protocol.no_opens import HANDLE, NEEDS_HOME, writing_handle
from migrated.mfs.protocol.open_leases import is_open_report
from migrated.mfs.server import ops_directories, ops_files, ops_names
from migrated.mfs.server.open_file import ServedFile
from migrated.mfs.server.session import FuseOperation, ServerSession
from migrated.mfs.server.standing.compiler_caching import CompilerCaching
from migrated.mfs.server.standing.compiler_handles import CompilerHandles
from migrated.mfs.server.standing.pushes import Pushes
from migrated.mfs.server.undo.recorder import UndoRecorder

_NEVER_AGAIN: Final = (Opcode.OPENDIR, Opcode.FLUSH, Opcode.COPY_FILE_RANGE)
_WITH_ENTRY: Final = (Opcode.LOOKUP, Opcode.CREATE, Opcode.TMPFILE, Opcode.MKNOD, Opcode.LINK, Opcode.MKDIR)
_WITH_ATTRIBUTES: Final = (Opcode.GETATTR, Opcode.STATX, Opcode.SETATTR)
_ON_DIRECTORY: Final = (Opcode.READDIR, Opcode.FSYNCDIR)
_WRITING: Final = frozenset({Opcode.WRITE, Opcode.FALLOCATE})
_READING: Final = frozenset({Opcode.READ, Opcode.LSEEK, Opcode.FSYNC, Opcode.GETLK, Opcode.SETLK, Opcode.SETLKW})


class CompilerOperations:
    """Puts the standing `session` into that mode.  `operations` replaces `usual`."""

    def __init__(self, session: ServerSession, undo: UndoRecorder | None, usual: Mapping[int, FuseOperation]) -> None:
        assert session.standing_leases is not None
        assert session.watch is not None
        session.watch.data_files = None  # a compiler reads no file that others write meanwhile
        session.standing_leases.serve_compilers()
        session.has_no_opens, session.tags_devices, session.standing_opens = True, False, None
        self._session = session
        self._handles = self.handles = CompilerHandles(session)
        self._caching = CompilerCaching(session, session.standing_leases, self._handles, undo)
        self.operations: dict[int, FuseOperation] = {
            **{opcode: operation for opcode, operation in usual.items() if opcode not in _NEVER_AGAIN},
            **{opcode: partial(self._with_entry, usual[opcode]) for opcode in _WITH_ENTRY},
            **{opcode: partial(self._with_attributes, usual[opcode]) for opcode in _WITH_ATTRIBUTES},
            **{opcode: partial(self._on_directory, usual[opcode]) for opcode in _ON_DIRECTORY},
            Opcode.OPEN: self._open_inherited,
            Opcode.WRITE: self._write,
            Opcode.BATCH_FORGET: self._batch_forget,
        }
        look_up, describe = self.operations[Opcode.LOOKUP], self.operations[Opcode.GETATTR]
        self.pushes = Pushes(session, session.standing_leases, self._caching, look_up, describe)
        self.operations[Opcode.LOOKUP] = partial(self._lookup, look_up)
        self.operations[Opcode.GETATTR] = partial(self._getattr, describe)

    def prepare(self, header: Header, body: memoryview) -> Header:
        """Call this before an undo log sees the request, whose body it may change.  Returns the header to go on with.

        The spawner opens an inherited file by CREATE, the only reply that can still ask for direct I/O.
        """
        self.close_ended()
        with contextlib.suppress(OSError, WireError):  # the operation will fail too
            if header.opcode in _WRITING or header.opcode in _READING:
                self._give_handle(header, body)
            elif header.opcode == Opcode.CREATE and (node := self._unopened(header.nodeid, body[CREATE_IN.size :])):
                return header._replace(opcode=Opcode.OPEN, nodeid=node.id)
            if changes_something(header.opcode, body):
                self._before_change(header, body)
        return header

    def close_ended(self) -> None:
        """Close the files of the jobs that have ended."""
        while self._session.ended_jobs:
            self._handles.close_job(self._session.ended_jobs.popleft())

    def after_late_write(self, body: memoryview) -> None:
        """No close will report an error that the file system keeps for it."""
        file = self._session.file(HANDLE.unpack_from(body)[0])
        try:
            self._flush(file)
        except OSError as error:
            self._session.write_failed(file.job, error.errno or errno.EIO)

    def _write(self, session: ServerSession, header: Header, body: memoryview) -> bytes:
        answer = ops_files.write(session, header, body)
        self._flush(session.file(HANDLE.unpack_from(body)[0]))
        return answer

    def _flush(self, file: ServedFile) -> None:
        """A network file system reports a full disk only at a close, and any write can be the last before that."""
        if self._session.close_reports_errors:
            os.close(os.dup(file.fd))

    def forgotten(self, node_id: int, body: memoryview) -> None:
        """Call this after a FORGET, which can also be the proxy's report that it has answered a READ."""
        if (node := self._session.nodes.known(node_id)) is None:
            self._caching.forget(node_id)
        elif is_open_report(body):
            self._caching.read_contents_sent(node)

    def _batch_forget(self, session: ServerSession, header: Header, body: memoryview) -> bytes:
        ops_names.batch_forget(session, header, body)
        for one in forgets(body):
            if session.nodes.known(one.nodeid) is None:
                self._caching.forget(one.nodeid)
        return b""

    def _lookup(self, operation: FuseOperation, session: ServerSession, header: Header, body: memoryview) -> bytes:
        entry = operation(session, header, body)
        self.pushes.looked_up(header.nodeid, name_at(body)[0], entry)
        return entry

    def _getattr(self, operation: FuseOperation, session: ServerSession, header: Header, body: memoryview) -> bytes:
        if (node := session.nodes.known(header.nodeid)) is not None and node.kind == stat.S_IFDIR:
            self.pushes.described(node.id)
        return operation(session, header, body)

    def _before_change(self, header: Header, body: memoryview) -> None:
        if header.opcode in MAKES_OR_REMOVES_NAMES:
            self.pushes.changes(header.nodeid)
        changed = LINK_IN.unpack(body).value if header.opcode == Opcode.LINK else header.nodeid
        named = (self._node_at(*slot) for slot in changed_slots(header.opcode, header.nodeid, body))
        for node in filter(None, (self._session.nodes.known(changed), *named)):
            self._caching.changes(node)

    def _give_handle(self, header: Header, body: memoryview) -> None:
        files, handles, job = self._session.files, self._handles, header.pid
        if len(body) < HANDLE.size:
            return
        (handle,) = HANDLE.unpack_from(body)
        node = self._session.nodes.known(header.nodeid)
        if handle not in files and header.opcode in _WRITING:
            if (handle := handle or writing_handle(header.nodeid, job)) not in files:
                handles.open_writer(handle, header.nodeid, job)
        elif handle not in files and node is not None:
            job = job if header.opcode == Opcode.READ else 0  # the others do not say whose they are
            handle = handles.find_reader(node, job) or handles.open_reader(node, job)
        HANDLE.pack_into(body, 0, handle)
        if header.opcode == Opcode.READ and node is not None and not node.is_inherited:
            self._caching.read(header, node, files[handle].fd)

    def _node_at(self, directory: int, name: bytes) -> Inode | None:
        nodes = self._session.nodes
        try:
            status = os.stat(name, dir_fd=nodes.get(directory).fd, follow_symlinks=False)
        except OSError, ValueError:  # the name is new, or the operation will fail
            return None
        return nodes.with_key((status.st_dev, status.st_ino))

    def _unopened(self, directory: int, name: memoryview) -> Inode | None:
        inherited = self._session.inherited
        is_there = inherited is not None and directory == inherited.directory.id
        return inherited.unopened(name_at(name)[0]) if inherited is not None and is_there else None

    def _open_inherited(self, session: ServerSession, header: Header, body: memoryview) -> bytes:
        """Answers a CREATE that `prepare` has changed.  The kernel's own first OPEN is for a program."""
        if not (node := session.nodes.get(header.nodeid)).is_inherited:
            raise OSError(errno.ENOSYS, "the kernel is to open files by itself")
        return session.entry(*session.nodes.again(node)) + ops_files.open_(session, header, body)

    def _with_entry(self, operation: FuseOperation, session: ServerSession, header: Header, body: memoryview) -> bytes:
        is_lookup = header.opcode == Opcode.LOOKUP
        if is_lookup and self._unopened(header.nodeid, body):
            raise OSError(errno.ENOENT, "it is opened by CREATE")
        answer = operation(session, header, body)
        head = ENTRY_HEAD.unpack(answer)
        if (node := session.nodes.known(head.nodeid)) is None or node.is_inherited:
            return answer
        try:
            if node.kind == stat.S_IFREG:
                status, may_cache_name, most_s = self._caching.named(header, node, is_lookup=is_lookup)
            else:
                status, may_cache_name = session.nodes.status(node.id), True
                most_s = self._caching.described(header, node, status, may_be_open=False)
        except OSError:  # it has just been renamed or removed
            status, may_cache_name, most_s = None, False, 0
        if not may_cache_name:
            head = head._replace(entry_valid=0, entry_valid_nsec=0)
        if status is None or (header.opcode != Opcode.CREATE and self._caching.needs_home(node, status)):
            most_s = 0
        if most_s <= head.attr_valid:
            head = head._replace(attr_valid=most_s, attr_valid_nsec=0)
        if status is None:
            return ENTRY_HEAD.pack(*head) + answer[ENTRY_HEAD.size :]
        return pack_entry(*head, *session.attributes(status)) + _uncached(answer[ENTRY_BYTES:])

    def _with_attributes(
        self, operation: FuseOperation, session: ServerSession, header: Header, body: memoryview
    ) -> bytes:
        """A GETATTR with a handle comes from a read, and any other can come from an open."""
        answer = operation(session, header, body)
        if (node := session.nodes.known(header.nodeid)) is None or node.is_inherited:
            return answer
        status = session.nodes.status(node.id)
        may_be_open = header.opcode != Opcode.SETATTR and not GETATTR_IN.unpack(body).flags & GETATTR_FH
        needs_home = self._caching.needs_home(node, status)
        if needs_home and may_be_open and not self._handles.writes(node, header.pid):
            raise OSError(NEEDS_HOME, "only home can open it")
        most_s = self._caching.described(header, node, status, may_be_open=may_be_open)
        if needs_home or most_s <= ATTR_HEAD.unpack(answer).attr_valid:
            return ATTR_HEAD.pack(0 if needs_home else most_s, 0) + answer[ATTR_HEAD.size :]
        return answer

    def _on_directory(
        self, operation: FuseOperation, session: ServerSession, header: Header, body: memoryview
    ) -> bytes:
        """Open the directory for this one request.  Its offsets are those of the file system."""
        if len(body) < HANDLE.size:
            raise WireError("a request without its handle")
        self._caching.listed(session.nodes.get(header.nodeid))
        handle = OPEN_OUT.unpack(ops_directories.opendir(session, header, body)).fh
        HANDLE.pack_into(body, 0, handle)
        try:
            return operation(session, header, body)
        finally:
            ops_directories.releasedir(session, header, memoryview(RELEASE_IN.pack(handle, 0, 0, 0)))


def _uncached(opened: bytes) -> bytes:
    """The part of a CREATE reply after the entry, with direct I/O.  Empty for another reply.

    An assembler reads and writes its output in turns.  Through the page cache, each turn takes two further requests.
    """
    return opened and OPEN_OUT.pack(OPEN_OUT.unpack(opened).fh, OpenReply.DIRECT_IO, 0)
