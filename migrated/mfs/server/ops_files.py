"""Operations on the contents of regular files.

Appending is decided per write, not per descriptor: the kernel may write back a mapped page through a descriptor that
was opened for appending, and that page must land where it belongs.
"""

import errno
import fcntl
import io
import os
import time
from typing import Final

from migrated.core.syscall_rules import OFFSET_QUESTION
from migrated.linux import fs_syscalls
from migrated.mfs.protocol import open_leases
from migrated.mfs.protocol.closed_files import borrow, report_closed
from migrated.mfs.protocol.file_origin import FileOrigin
from migrated.mfs.protocol.fuse_constants import (
    FMODE_EXEC,
    FSYNC_FDATASYNC,
    OPEN_KILL_SUIDGID,
    WRITE_CACHE,
    WRITE_KILL_SUIDGID,
    Opcode,
    OpenReply,
)
from migrated.mfs.protocol.fuse_structs import (
    ATTR,
    COPY_FILE_RANGE_IN,
    CREATE_IN,
    ENTRY_HEAD,
    FALLOCATE_IN,
    FLUSH_IN,
    FSYNC_IN,
    LSEEK_IN,
    LSEEK_OUT,
    OFFSET_QUESTION_IN,
    OFFSET_QUESTION_OUT,
    OPEN_IN,
    OPEN_OUT,
    READ_IN,
    RELEASE_IN,
    WRITE_IN,
    WRITE_OUT,
    Header,
    WireError,
    WriteIn,
)
from migrated.mfs.protocol.fuse_wire import ENTRY_BYTES, invalidate_attributes, pack_entry, store_pages
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.protocol.no_opens import NEEDS_HOME
from migrated.mfs.protocol.programs_32_bit import Program32Bit, is_32_bit_program
from migrated.mfs.protocol.whole_writes import WHOLE_BYTES, may_be_divided
from migrated.mfs.protocol.write_behind import ANSWERED
from migrated.mfs.server.caching.data_files import DataFiles
from migrated.mfs.server.caching.refresh import note_creation, note_resize, note_write
from migrated.mfs.server.caching.write_credits import CREDIT_BYTES
from migrated.mfs.server.open_file import ServedFile
from migrated.mfs.server.ops_attributes import kill_suidgid
from migrated.mfs.server.session import REGULAR, AnsweredLater, FuseOperation, ServerSession, checked_name
from migrated.mfs.server.shared_descriptions import SharedOffset
from migrated.mfs.server.standing.inherited_files import ServedInheritance
from migrated.mfs.server.undo.fence import job_of
from omprotocol import linux_calls

_DROPPED: Final = (
    os.O_CREAT | os.O_EXCL | os.O_NOCTTY | os.O_NOFOLLOW | os.O_DIRECT | os.O_APPEND | os.O_NONBLOCK | FMODE_EXEC
)
"""Open flags that the host's kernel handles itself, or that come again with every write."""
PUSH_MAX_BYTES: Final = 64 << 10
COPY_MAX_BYTES: Final = 64 << 20
"""One COPY_FILE_RANGE request copies at most this much, so that it ends in a reasonable time."""


def _add_file(session: ServerSession, fd: int, node: Inode) -> tuple[int, ServedFile]:
    """Give an open file its handle. Takes ownership of `fd`."""
    try:
        handle = session.new_handle()
        if session.notes_origins:
            node.origin = FileOrigin.of(fd)
    except OSError:
        os.close(fd)
        raise
    session.files[handle] = file = ServedFile(fd, node)
    file.job = session.requester
    if session.locks is not None:
        session.locks.opened(file)
    return handle, file


def _check_program(fd: int) -> None:
    """Close `fd` and raise OSError, unless a host may execute its file."""
    try:
        if is_32_bit_program(fd, os.fstat(fd)):
            raise Program32Bit(os.readlink(b"%d" % fd))
    except OSError:
        os.close(fd)
        raise


def _opened(session: ServerSession, fd: int, node: Inode, flags: int, *, is_borrowed: bool = False) -> bytes:
    if flags & FMODE_EXEC and session.can_recall:
        _check_program(fd)
    handle, file = _add_file(session, fd, node)
    file.is_borrowed = is_borrowed
    if file.is_restored and (common := session.common.get(node.key)) and common.is_opened_with(flags):
        _share(file, common, flags)
    status, now, standing = os.fstat(fd), time.monotonic(), session.standing_opens
    session.watch_file(node, status)
    if flags & os.O_TRUNC:
        note_resize(node, 0)
    data_files = _note_reader(session, fd, node, status, flags)
    if standing is not None:
        keeps_pages = standing.keeps_pages(node, status, now)
    else:
        keeps_pages = data_files is None or data_files.keeps_pages(node, fd, status, now)
    if flags & os.O_ACCMODE == os.O_RDONLY and not node.handles and (keeps_pages or standing is None):
        keeps_pages |= _push_contents(session, fd, node, status, is_stale=not keeps_pages)
    if session.offers is not None:
        is_large = status.st_size > PUSH_MAX_BYTES
        session.ahead += session.offers.offer(fd, node, status) if is_large else session.offers.withdrawal(status)
        if flags & os.O_ACCMODE == os.O_RDONLY:
            session.ahead += session.offers.version(node, status)
    node.handles += 1
    node.used_fd = fd
    is_mapped = data_files is not None and data_files.is_mapped(node)
    file.is_direct = _bypasses_cache(session, file, flags, is_mapped=is_mapped)
    if flags & os.O_ACCMODE != os.O_RDONLY:
        _grant_credit(session, handle, file, flags)
    if session.watch is not None:  # the kernel gets pages of a new file from the proxy (see new_files)
        session.watch.opened(node, status, keeps_pages=keeps_pages or bool(flags & os.O_CREAT))
    if flags & (os.O_WRONLY | os.O_RDWR | FMODE_EXEC):
        session.track(node)  # the kernel is about to ask for its capabilities
    how = OpenReply.KEEP_CACHE if keeps_pages and session.options.cache_s else 0
    if flags & os.O_ACCMODE == os.O_RDONLY and not session.close_reports_errors and session.locks is None:
        how |= OpenReply.NOFLUSH  # otherwise any close of the file releases its owner's record locks
    may_lease = keeps_pages and not (session.locks is not None and session.locks.is_held_by_deputy(node.key))
    if file.is_direct:
        how |= OpenReply.DIRECT_IO
    elif may_lease and standing is not None and standing.grants_lease(fd, node, status, flags, len(session.files)):
        how |= OpenReply.NOFLUSH  # a placed job is recalled before a record lock that would need it
        lease, handle = open_leases.grant(node.id, handle, how)
        session.ahead += lease
    return OPEN_OUT.pack(handle, how, 0)


def _share(file: ServedFile, description: SharedOffset, flags: int) -> None:
    if description.next_offset is not None:
        file.log = description
    if description.is_contested and (file.log is not None or flags & os.O_APPEND):
        file.contested = description


def _note_reader(session: ServerSession, fd: int, node: Inode, status: os.stat_result, flags: int) -> DataFiles | None:
    """Returns the session's table of open data files, if this open belongs into it."""
    data_files = None if session.watch is None else session.watch.data_files
    is_read = flags & os.O_ACCMODE != os.O_WRONLY and not flags & FMODE_EXEC
    return data_files if data_files is not None and is_read and data_files.opened(node, fd, status) else None


def _bypasses_cache(session: ServerSession, file: ServedFile, flags: int, *, is_mapped: bool) -> bool:
    """Decide whether a file being opened bypasses the host's page cache.

    The cache would split an append at a page boundary, letting other writers' data in between. But a cached read
    returns zeros if another descriptor appends past the cache. So all of the guest's opens follow the choice made for
    the first. A file that `is_mapped` for writing at home can change at any time without an event.
    """
    node, access = file.node, flags & os.O_ACCMODE
    if node.handles == 1:
        node.is_uncached = node.is_read_cached = node.may_use_pages = False
    needs_home = (is_mapped or (access != os.O_RDONLY and bool(flags & os.O_APPEND))) and not node.is_read_cached
    may = access == os.O_WRONLY or session.maps_uncached
    bypasses = file.log is not None or (may and (needs_home or node.is_uncached))
    node.is_uncached |= bypasses
    node.is_read_cached |= not bypasses and access != os.O_WRONLY
    node.may_use_pages |= not bypasses or access != os.O_WRONLY
    return bypasses


def _push_contents(session: ServerSession, fd: int, node: Inode, status: os.stat_result, *, is_stale: bool) -> bool:
    """Push a small file's contents into the host's page cache before the OPEN reply, since a read usually follows.

    The guest must not have the file open already: the kernel could block on a pending read and deadlock.
    `is_stale` says that the pages may be out of date although size and mtime are the same. Returns whether it pushed.
    """
    version = status.st_mtime_ns, status.st_size
    is_small = 0 < status.st_size <= min(PUSH_MAX_BYTES, session.options.max_write)
    if not is_small or (version == node.sent and not is_stale):
        return False
    if session.watch is None and time.time() - status.st_ctime < 2 * session.options.cache_s:
        return False  # the kernel may still have another size cached
    data = os.pread(fd, status.st_size, 0)
    if is_whole := len(data) == status.st_size:
        session.ahead += store_pages(node.id, data)
        node.sent = version
    return is_whole


def _open_kernel_file(session: ServerSession, node: Inode, flags: int) -> bytes:
    """Open one of `session.kernel_files`. Each read must reach home: the size says nothing about the contents."""
    if flags & (os.O_ACCMODE | os.O_TRUNC):
        raise OSError(errno.EROFS, "kernel files are served for reading only")
    handle = session.new_handle()
    session.files[handle] = ServedFile(os.dup(node.fd), node)
    node.handles += 1
    return OPEN_OUT.pack(handle, OpenReply.DIRECT_IO | OpenReply.NOFLUSH, 0)


def _open_inherited(session: ServerSession, inherited: ServedInheritance, node: Inode, flags: int) -> bytes:
    """Open a file that a job has inherited (see inherited_files)."""
    handle, description = session.new_handle(), inherited.take(node)
    fd = session.open_retrying(str(node.fd), flags) if description is None else description.fd
    session.files[handle] = file = ServedFile(fd, node)
    file.is_inherited = description is not None
    file.job = session.requester if description is None else description.job
    file.is_direct = True
    if description is not None:
        _share(file, description, fcntl.fcntl(fd, fcntl.F_GETFL))
    node.handles += 1
    if flags & os.O_ACCMODE != os.O_RDONLY:
        _grant_credit(session, handle, file, fcntl.fcntl(fd, fcntl.F_GETFL))
    return OPEN_OUT.pack(handle, OpenReply.DIRECT_IO, 0)


def _grant_credit(session: ServerSession, handle: int, file: ServedFile, flags: int) -> None:
    """Allow write-behind for the next writes, unless the kernel has the file as a second inode that they make stale."""
    if file.node.is_inherited and (named := session.nodes.with_key(file.node.key)) is not None:
        session.ahead += invalidate_attributes(named.id)
    elif session.credits is not None:
        most = CREDIT_BYTES if not _meets_other_writers(file, flags) else WHOLE_BYTES if file.is_direct else 0
        session.ahead += session.credits.of(handle, file, most, time.monotonic())


def _meets_other_writers(file: ServedFile, flags: int) -> bool:
    """Whether the writes of other processes may land between two of its own."""
    return bool(flags & os.O_APPEND) or file.contested is not None


def open_(session: ServerSession, header: Header, body: memoryview) -> bytes:
    args = OPEN_IN.unpack(body)
    flags = args.flags & ~_DROPPED
    asked = flags | args.flags & (FMODE_EXEC | os.O_APPEND)
    if args.flags & FMODE_EXEC and os.statvfs(session.nodes.get(header.nodeid).fd).f_flag & os.ST_NOEXEC:
        raise OSError(errno.EACCES, "its file system is mounted noexec")
    node = session.nodes.known(header.nodeid)
    if node is not None and node in session.kernel_files:
        return _open_kernel_file(session, node, flags)
    if node is not None and node.is_inherited and session.inherited is not None:
        return _open_inherited(session, session.inherited, node, flags)
    if node is not None and session.watch is not None:
        session.watch.check_name(node)
    if node is not None and node.kind == REGULAR and not flags & (os.O_TRUNC | os.O_ACCMODE):
        quickly = session.nodes.open_file(header.nodeid, flags)
        if quickly is not None:
            return _opened(session, quickly, node, asked)
    node = session.nodes.get(header.nodeid)
    if node.kind != REGULAR:
        raise OSError(errno.ENXIO, "only regular files are opened at home")
    is_restored = session.is_arriving and flags & os.O_ACCMODE and not flags & os.O_TRUNC
    if is_restored and session.closed_files and (own := borrow(session.closed_files, node.key, asked)) is not None:
        return _opened(session, own, node, asked, is_borrowed=True)
    try:
        fd = session.open_at_home(node.fd, flags)
    except PermissionError as error:
        granted = session.nodes.grants.open_file(node.key, flags)
        if granted is not None:
            return _opened(session, granted, node, asked)
        if error.errno != errno.EPERM or not args.flags & os.O_APPEND:
            raise
        fd = session.open_at_home(node.fd, flags | os.O_APPEND)
    if args.open_flags & OPEN_KILL_SUIDGID and args.flags & os.O_TRUNC:
        kill_suidgid(session, fd)
    return _opened(session, fd, node, asked)


def create(session: ServerSession, header: Header, body: memoryview) -> bytes:
    args = CREATE_IN.unpack(body)
    name, _ = checked_name(body, CREATE_IN.size)
    parent = session.nodes.get(header.nodeid)
    session.create_as(header, args.umask)
    flags = args.flags & ~_DROPPED | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK
    fd = session.open_at_home(parent.fd, flags | args.flags & os.O_EXCL, args.mode & 0o7777, name)
    answer = _created(session, fd, parent, name, flags | args.flags & os.O_APPEND)
    is_restored = header.uid == 0 != session.uid and session.impersonator is None and args.flags & os.O_EXCL
    return _with_root_as_owner(answer) if is_restored else answer


def _with_root_as_owner(answer: bytes) -> bytes:
    """Rewrite a CREATE reply to show root as the owner, in attributes that expire at once.

    CRIU recreates deleted files as root, but they end up owned by the user. Under fs.protected_regular, which systemd
    sets, the host's kernel would deny root such a file in /tmp or /dev/shm, although root has just created it.
    """
    head = ENTRY_HEAD.unpack(answer)._replace(attr_valid=0, attr_valid_nsec=0)
    attributes = ATTR.unpack(answer, ENTRY_HEAD.size)._replace(uid=0)
    return pack_entry(*head, *attributes) + answer[ENTRY_BYTES:]


def tmpfile(session: ServerSession, header: Header, body: memoryview) -> bytes:
    args = CREATE_IN.unpack(body)
    parent = session.nodes.get(header.nodeid)
    if session.directory_notices is not None and parent is session.directory_notices.directory:
        return _tmpfile_again(session, parent)
    session.create_as(header, args.umask)
    flags = args.flags & ~_DROPPED | os.O_TMPFILE | args.flags & os.O_EXCL
    fd = session.open_at_home(parent.fd, flags, args.mode & 0o7777)
    return _created(session, fd, parent, b"", flags)


def _tmpfile_again(session: ServerSession, parent: Inode) -> bytes:
    """Answer TMPFILE with the next O_TMPFILE file that the guest had before the move.

    The kernel allows linking such a file only if it has seen it being created.
    """
    file = next((file for file in session.common.values() if file.is_tmpfile and not file.is_recreated), None)
    if file is None:
        raise OSError(errno.ENOENT, "it has come with no more")
    file.is_recreated = True
    return _created(session, os.dup(file.fd), parent, b"", os.O_RDWR)


def _created(session: ServerSession, fd: int, parent: Inode, name: bytes, flags: int) -> bytes:
    try:
        node, status = session.nodes.adopt_open(fd, parent, name)
        if node.kind != REGULAR:
            session.nodes.forget(node.id, 1)
            raise OSError(errno.ENXIO, "only regular files are opened at home")
    except OSError:
        os.close(fd)
        raise
    try:
        answer = session.entry(node, status) + _opened(session, fd, node, flags)
    except OSError:
        session.nodes.forget(node.id, 1)
        raise
    note_creation(node, status)
    return answer


def read_into(session: ServerSession, body: memoryview, room: memoryview) -> int:
    """Carry out a READ directly into `room`, and return the byte count. Raises WireError if it cannot fit."""
    args = READ_IN.unpack(body)
    if args.size > len(room):
        raise WireError("a read larger than agreed")
    file = session.file(args.fh)
    file.node.emptied_at, file.node.has_grown = (), False
    return os.preadv(file.fd, [room[: args.size]], args.offset)


def _data_of(args: WriteIn, body: memoryview) -> memoryview:
    data = body[WRITE_IN.size : WRITE_IN.size + args.size]
    if len(data) != args.size:
        raise WireError("a write shorter than announced")
    return data


def _write_all(file: ServedFile, data: memoryview, offset: int, how: int) -> None:
    """For data that the job takes for written. After a short write, the next one succeeds or raises the cause."""
    while len(data):
        if not (count := file.write(data, offset, how)):
            raise OSError(errno.EIO, "the file takes no more data")
        data, offset = data[count:], offset + count


def write_answered(session: ServerSession, header: Header, body: memoryview) -> bool:
    """Carry out a WRITE if the proxy has already acknowledged it, and return whether it had. Never raises."""
    try:
        args = WRITE_IN.unpack(body)
        if not args.write_flags & ANSWERED:
            return False
        data, file = _data_of(args, body), session.file(args.fh)
    except WireError, OSError:
        return False  # `write` will report the error
    session.write_behind_done += args.size
    try:
        if session.impersonator is not None:
            session.impersonator.become(header.uid, header.gid)
        if args.write_flags & WRITE_KILL_SUIDGID:
            kill_suidgid(session, file.fd)
        _write_all(file, data, args.offset, linux_calls.RWF_APPEND if args.flags & os.O_APPEND else 0)
    except OSError as error:
        file.late_error = error.errno or errno.EIO
    except OverflowError:
        file.late_error = errno.EFBIG
    note_write(file.node, args.offset, args.size)
    if file.late_error:
        session.write_failed(job_of(session, header, body), file.late_error)
    return True


def write_refused(session: ServerSession, body: memoryview) -> bool:
    """Drop a WRITE, and return whether the proxy has already acknowledged it. Raises WireError."""
    args = WRITE_IN.unpack(body)
    if is_answered := bool(args.write_flags & ANSWERED):
        session.write_behind_done += args.size
    return is_answered


def write(session: ServerSession, header: Header, body: memoryview) -> bytes:
    args = WRITE_IN.unpack(body)
    data, file = _data_of(args, body), session.file(args.fh)
    file.raise_late_error()
    if args.write_flags & WRITE_CACHE:
        try:
            _write_all(file, data, args.offset, 0)
        except OSError as error:  # at home, the store to the mapping would have raised SIGBUS
            session.write_failed(job_of(session, header, body), error.errno or errno.EIO)
            raise
        written = len(data)
    else:
        is_divided = may_be_divided(args.offset, args.size, is_direct=file.is_direct)
        if is_divided and session.can_recall and _meets_other_writers(file, args.flags):
            raise OSError(NEEDS_HOME, "only at home is it one write")
        how = linux_calls.RWF_APPEND if args.flags & os.O_APPEND else 0
        if args.flags & os.O_SYNC == os.O_SYNC:
            how |= linux_calls.RWF_SYNC
        elif args.flags & os.O_DSYNC:
            how |= linux_calls.RWF_DSYNC
        written = file.write(data, args.offset, how)
    if args.write_flags & WRITE_KILL_SUIDGID:
        kill_suidgid(session, file.fd)
    note_write(file.node, args.offset, written)
    _grant_credit(session, args.fh, file, args.flags)
    return WRITE_OUT.pack(written)


def flush(session: ServerSession, header: Header, body: memoryview) -> bytes:
    """Handle the close of a guest's descriptor: report delayed write errors and release the owner's record locks."""
    if not session.flush:
        raise OSError(errno.ENOSYS, "closing needs no word from home")
    args = FLUSH_IN.unpack(body)
    file = session.file(args.fh)
    file.raise_late_error()
    if session.close_reports_errors:
        os.close(os.dup(file.fd))
    with session.closing:
        if session.locks is not None and session.locks.closes(header.unique, file, args.lock_owner):
            raise AnsweredLater
    return b""


def release(session: ServerSession, header: Header, body: memoryview) -> bytes:
    with session.closing:
        file = session.files.pop(handle := RELEASE_IN.unpack(body).fh, None)
    if file is not None:
        if session.credits is not None:
            session.credits.closed(handle, file)
        if session.locks is not None:
            session.locks.released(file)
        if session.closed_files is not None and _is_last_restored_writer(session, file):
            report_closed(session.closed_files, file.node.key)
        os.close(file.fd)
        file.node.handles -= 1
        is_last_close = not file.node.handles and session.locks is not None and not session.locks.is_arriving
        # A shared log stays open: a rollback sets its offset back, and a body that dies with its shim closes it.
        if is_last_close and (common := session.common.pop(file.node.key, None)) and common.next_offset is None:
            os.close(common.fd)
        if file.node.used_fd == file.fd:
            others = session.files.values() if file.node.handles else ()
            file.node.used_fd = next((other.fd for other in others if other.node is file.node), -1)
    return b""


def _is_last_restored_writer(session: ServerSession, file: ServedFile) -> bool:
    """Whether the deputies can close the file too.  They keep one that they may share with other processes."""

    def is_restored_writer(one: ServedFile) -> bool:
        return one.is_restored and fcntl.fcntl(one.fd, fcntl.F_GETFL) & os.O_ACCMODE != os.O_RDONLY

    if not is_restored_writer(file) or session.is_arriving or file.node.key in session.common:
        return False
    return not any(other.node is file.node and is_restored_writer(other) for other in session.files.values())


def fsync(session: ServerSession, header: Header, body: memoryview) -> bytes:
    args = FSYNC_IN.unpack(body)
    file = session.file(args.fh)
    file.raise_late_error()
    fd = file.fd
    if args.fsync_flags & FSYNC_FDATASYNC:
        os.fdatasync(fd)
    else:
        os.fsync(fd)
    return b""


def fallocate(session: ServerSession, header: Header, body: memoryview) -> bytes:
    args = FALLOCATE_IN.unpack(body)
    file = session.file(args.fh)
    fs_syscalls.fallocate(file.fd, args.mode, args.offset, args.length)
    end = -1 if args.mode & fs_syscalls.KEEP_SIZE else args.offset + args.length
    note_resize(file.node, max(file.node.size_bytes, end))
    return b""


def lseek(session: ServerSession, header: Header, body: memoryview) -> bytes:
    args = LSEEK_IN.unpack(body)
    file = session.file(args.fh)
    with io.FileIO(session.open_retrying(str(file.fd), os.O_RDONLY) if file.is_borrowed else os.dup(file.fd)) as own:
        return LSEEK_OUT.pack(own.seek(args.offset, args.whence))


def ioctl(session: ServerSession, header: Header, body: memoryview) -> bytes:
    args = OFFSET_QUESTION_IN.unpack(body)
    if args.command != OFFSET_QUESTION:
        raise OSError(errno.ENOTTY, "not a command of MFS")
    fd = session.file(args.fh).keeper_of_offset(args.offset)
    return OFFSET_QUESTION_OUT.pack(args.offset if fd is None else os.lseek(fd, 0, os.SEEK_CUR))


def copy_file_range(session: ServerSession, header: Header, body: memoryview) -> bytes:
    args = COPY_FILE_RANGE_IN.unpack(body)
    source, target = session.file(args.fh_in), session.file(args.fh_out)
    size = min(args.length, COPY_MAX_BYTES)
    if target.log is not None:
        raise OSError(errno.EOPNOTSUPP, "the guest's kernel is to read and write instead")
    if copied := linux_calls.copy_file_range(source.fd, target.fd, size, args.off_in, args.off_out):
        note_resize(target.node, max(target.node.size_bytes, args.off_out + copied))
    return WRITE_OUT.pack(copied)


OPERATIONS: Final[dict[int, FuseOperation]] = {
    Opcode.OPEN: open_,
    Opcode.CREATE: create,
    Opcode.TMPFILE: tmpfile,
    Opcode.WRITE: write,
    Opcode.FLUSH: flush,
    Opcode.RELEASE: release,
    Opcode.FSYNC: fsync,
    Opcode.FALLOCATE: fallocate,
    Opcode.LSEEK: lseek,
    Opcode.IOCTL: ioctl,
    Opcode.COPY_FILE_RANGE: copy_file_range,
}
