"""Dispatches FUSE requests to their operations and buffers the replies, independently of the transport.

A malformed request gets an error reply.
"""

import errno
import time
from collections.abc import Callable
from typing import Final

from migrated.linux.buffers import buffer
from migrated.linux.kernel_features import FuseFeature, is_switched_off
from migrated.mfs.modes import ServerMode
from migrated.mfs.protocol.conditional_reads import UNCHANGED, is_unchanged
from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.fuse_constants import UNANSWERED, InitFlag, Opcode
from migrated.mfs.protocol.fuse_init import (
    HAS_COPIES,
    HOLDS_PROGRAMS,
    HOLDS_STAND_INS,
    InitChoice,
    agree,
    offered_extensions,
    parse_init,
)
from migrated.mfs.protocol.fuse_structs import (
    FORGET_IN,
    HEADER,
    REPLY_HEADER,
    Header,
    WireError,
)
from migrated.mfs.protocol.fuse_wire import (
    ASKS_ATTRIBUTES,
    HEADER_BYTES,
    MAKES_OR_REMOVES_NAMES,
    NO_ANSWER,
    REPLY_HEADER_BYTES,
    changed_slots,
    changes_something,
    error_reply,
    invalidate_pages,
    notification,
    reply,
)
from migrated.mfs.protocol.open_leases import is_open_report
from migrated.mfs.protocol.programs_32_bit import Program32Bit
from migrated.mfs.protocol.requesters import introduced
from migrated.mfs.protocol.root_mark import is_roots
from migrated.mfs.protocol.write_behind import done
from migrated.mfs.server import ops_attributes, ops_directories, ops_files, ops_locks, ops_names
from migrated.mfs.server.caching.data_files import LISTING
from migrated.mfs.server.caching.lookup_prefetch import prefetch_directory, prefetch_paths
from migrated.mfs.server.caching.own_change import NO_CHANGE, OwnChange
from migrated.mfs.server.session import AnsweredLater, FuseOperation, ServerSession
from migrated.mfs.server.standing.compiler_operations import CompilerOperations
from migrated.mfs.server.standing.idle_files import IdleFiles
from migrated.mfs.server.undo.fence import FENCED, FileFence, job_of
from migrated.mfs.server.undo.recorder import UndoRecorder

FLAGS: Final = (
    InitFlag.ASYNC_READ
    | InitFlag.ATOMIC_O_TRUNC
    | InitFlag.EXPORT_SUPPORT
    | InitFlag.DONT_MASK
    | InitFlag.AUTO_INVAL_DATA
    | InitFlag.DO_READDIRPLUS
    | InitFlag.READDIRPLUS_AUTO
    | InitFlag.ASYNC_DIO
    | InitFlag.PARALLEL_DIROPS
    | InitFlag.ABORT_ERROR
    | InitFlag.CACHE_SYMLINKS
    | InitFlag.HANDLE_KILLPRIV_V2
    | InitFlag.DIRECT_IO_ALLOW_MMAP
)
"""The INIT flags that the operations support. Also used where other code answers INIT."""
_OPTIONAL: Final = {
    FuseFeature.EXPIRE_ONLY: InitFlag.HAS_EXPIRE_ONLY,
    FuseFeature.DIRECT_IO_MMAP: InitFlag.DIRECT_IO_ALLOW_MMAP,
}
_NEEDING_OPENS: Final = InitFlag.ATOMIC_O_TRUNC | InitFlag.DO_READDIRPLUS | InitFlag.READDIRPLUS_AUTO
"""Without OPEN a file is truncated by SETATTR, and only a LOOKUP may give the kernel a name."""
_SLACK_BYTES: Final = 64 << 10
"""Room for the headers of a request or reply, and for the longest xattr."""
REQUESTS_AHEAD: Final = 4
_READAHEAD_BYTES: Final = 256 << 10
_USERLESS: Final = UNANSWERED | {Opcode.RELEASE, Opcode.RELEASEDIR}
"""Requests that the kernel makes on behalf of no user, and that need no permissions."""
_REVEALING_NOTHING: Final = _USERLESS | {Opcode.FLUSH}
"""Requests whose replies reveal nothing about changes at home."""
_NOT_ORDERED: Final = _REVEALING_NOTHING | {Opcode.WRITE, Opcode.INIT}
"""The reply to any other request comes after the invalidations for all changes so far (see docs/dev/order.md)."""
_TELLING_ATTRIBUTES: Final = ASKS_ATTRIBUTES | {Opcode.SETATTR}
_LISTINGS: Final = frozenset({Opcode.OPENDIR, Opcode.READDIR, Opcode.READDIRPLUS})

_OPERATIONS: Final[dict[int, FuseOperation]] = {
    **ops_names.OPERATIONS,
    **ops_attributes.OPERATIONS,
    **ops_files.OPERATIONS,
    **ops_directories.OPERATIONS,
    **ops_locks.OPERATIONS,
}


class ServedConnection:
    """Turns the requests of one session into replies. The caller does the network I/O."""

    def __init__(
        self,
        session: ServerSession,
        before_change: Callable[[], None] | None = None,
        undo: UndoRecorder | None = None,
        fence: FileFence | None = None,
    ) -> None:
        self._undo, self._fence = undo, fence
        self.session = session
        self.before_change = before_change
        self.ended = False
        self.refused = 0
        limit = session.options.max_write + _SLACK_BYTES
        self.max_message = limit
        self._view = buffer(REQUESTS_AHEAD * limit)
        self._used = 0
        self._earlier = b""
        """What is sent before `_view`: invalidations, which may not fit there, and the replies before them."""
        self._reply_at = 0
        """Where the reply to the present request begins in `_view`."""
        self._has_failed = False
        """Whether the present request has failed."""
        self._has_revealed = False
        self._has_answered = False
        """Whether `_view` has a reply that can tell of a change at home."""
        self._operations = _OPERATIONS
        self._compilers: CompilerOperations | None = None
        self._idle = None if session.standing_leases is None else IdleFiles(session, session.standing_leases)

    @property
    def full(self) -> bool:
        """Whether the reply buffer may be too full for another reply, so that `take` must be called first."""
        return self._used + self.max_message > len(self._view)

    def take(self) -> memoryview:
        """The replies made since the last take(); valid until the next answer()."""
        session = self.session
        if (
            session.write_behind_reported != session.write_behind_done and not self.full
        ):  # if full, the next call follows at once
            session.write_behind_reported = session.write_behind_done
            self._add_messages(bytearray(done(session.write_behind_done)))
        replies = self._view[: self._used]
        self._used = 0
        pushed = b"" if self._compilers is None else self._compilers.pushes.after_replies()
        if self._has_revealed:
            self._amend_dir_leases()
        messages, self._earlier = self._dir_lease_messages() + self._earlier, b""
        if messages or pushed or self._has_answered:
            messages, self._has_answered = self._doubt() + messages, False
        return memoryview(messages + replies + pushed) if messages or pushed else replies

    def _amend_dir_leases(self) -> None:
        """Apply all pending inotify events to the directory leases."""
        rosters, self._has_revealed = self.session.dir_leases, False
        if rosters is not None and rosters.table.given and rosters.table.has_events():
            (self.session.watch or rosters.table).poll()

    def _dir_lease_messages(self) -> bytes:
        """Pending directory lease messages, which must be sent before anything else."""
        rosters = self.session.dir_leases
        return b"" if rosters is None else rosters.table.take(time.monotonic())

    def answer(self, message: memoryview) -> None:
        """Carry out one request and append its reply; raises WireError only for a broken header or requester."""
        header = HEADER.unpack(message)
        opcode = header.opcode
        session = self.session
        end = len(message) - 8 * header.extlen
        if end < HEADER_BYTES:
            raise WireError("extensions longer than the message")
        body = message[HEADER_BYTES:end]
        watch, undo, compilers = session.watch, self._undo, self._compilers
        if opcode == Opcode.NOTIFY_REPLY:
            if watch is not None and watch.order is not None:
                watch.order.echoed(header.unique)
            return
        if opcode == Opcode.REQUESTER:
            if session.impersonator is not None:
                session.impersonator.introduce(introduced(header, body))
            return
        if opcode == Opcode.FORGET and len(body) >= FORGET_IN.size:  # one comes before nearly every UNLINK
            ops_names.forget(session, header, body)
            if compilers is not None:
                compilers.forgotten(header.nodeid, body)
            elif undo is not None and is_open_report(body):
                undo.opened_under_lease(header.pid, header.nodeid)
            return
        if compilers is not None:
            header = compilers.prepare(header, body)
            opcode = header.opcode
        changes = opcode == Opcode.WRITE or changes_something(opcode, body)
        is_ordered = compilers is None and opcode not in _NOT_ORDERED
        self._has_answered |= is_ordered
        if watch is not None and is_ordered and opcode not in ASKS_ATTRIBUTES:
            watch.poll()  # or earlier events would be taken for the request's own, or for newer than its reply
        if changes and self.before_change is not None:
            self.before_change()
        session.nodes.trim(len(session.files) + len(session.directories) + (undo.descriptors if undo else 0))
        self._reply_at, self._has_failed = self._used, False
        if (changes or opcode in FENCED) and self._is_fenced(header, message, body, changes=changes):
            self._refuse(header, body)
        elif undo is None:
            self._perform(header, body)
        elif not undo.carry_out(header, body, self._perform, changes=changes):
            self._refuse(header, body)
        if watch is None:
            return
        if opcode == Opcode.WRITE:
            watch.writes(header.nodeid)
            return
        slots = changed_slots(opcode, header.nodeid, body)
        own = OwnChange(opcode, header.nodeid, slots) if changes and not self._has_failed else NO_CHANGE
        if is_ordered:
            about = header.nodeid if opcode in _TELLING_ATTRIBUTES else 0
            name = bytes(body[:-1]) if opcode == Opcode.LOOKUP else LISTING if opcode in _LISTINGS else None
            self._put_before_reply(watch.before_reply(about, own, (header.nodeid, name), is_name=bool(slots)))
            self._has_revealed = False
        elif changes:
            watch.poll(own)
            self._has_revealed = False
        if opcode == Opcode.SETATTR and (node := session.nodes.known(header.nodeid)) is not None:
            watch.record(node)

    def _put_before_reply(self, invalidations: bytes) -> None:
        if invalidations:
            replies = bytes(self._view[: self._used])
            self._earlier += replies[: self._reply_at] + invalidations + replies[self._reply_at :]
            self._used = 0

    def _is_fenced(self, header: Header, message: memoryview, body: memoryview, *, changes: bool) -> bool:
        if self._fence is None:
            return False
        job = job_of(self.session, header, body)
        return not self._fence.admits(job, changes=changes, is_roots=changes and is_roots(message))

    def _perform(self, header: Header, body: memoryview) -> bool:
        """Returns False if the request has failed."""
        session = self.session
        if header.opcode == Opcode.WRITE and ops_files.write_answered(session, header, body):
            if self._compilers is not None:
                self._compilers.after_late_write(body)
            return True
        is_done = self._carry_out(header, body)
        self._has_revealed |= header.opcode not in _REVEALING_NOTHING
        if session.after_reply:
            self._add_messages(session.after_reply)
        return is_done

    def _refuse(self, header: Header, body: memoryview) -> None:
        """Fail a request of a job behind the fence. After any other error, a lookup would unmount its name."""
        if header.opcode != Opcode.WRITE or not ops_files.write_refused(self.session, body):
            self._fail(header, errno.EINTR if header.opcode == Opcode.LOOKUP else errno.EIO)

    def _add_messages(self, asides: bytearray) -> None:
        end = self._used + len(asides)
        if end <= len(self._view):  # otherwise drop them; the kernel will ask
            self._view[self._used : end] = asides
            self._used = end
        asides.clear()

    def before_flush(self) -> None:
        """Call this after the check for a flush, and before its answer."""
        if self._undo is not None:
            self._undo.poll(is_before_flush=True)

    def late(self) -> bytes:
        """Messages outside the request cycle: invalidations and deferred replies. Send them after those of `take`."""
        watch, locks = self.session.watch, self.session.locks
        if self._compilers is not None:
            self._compilers.close_ended()
        if self._undo is not None:
            self._undo.poll()
        if self._idle is not None and watch is not None and watch.order is not None:
            handles = None if self._compilers is None else self._compilers.handles
            self._idle.follow(handles, is_idle=watch.order.is_idle())
        if watch is not None:
            watch.poll_leases()
        late = bytearray(self.session.attr_leases.poll(time.monotonic()) if watch is None else watch.take())
        if self.session.xattr_queue or self.session.after_reply:
            self.session.report_missing_xattrs()
            late += self.session.after_reply
            self.session.after_reply.clear()
        for gained in locks.take() if locks is not None else ():
            if gained.node_id:
                late += invalidate_pages(gained.node_id) if watch is None else watch.gained(gained.node_id)
            late += error_reply(gained.unique, gained.error) if gained.error else reply(gained.unique, gained.body)
        if late:
            self._amend_dir_leases()
            late += watch.take() if watch is not None else b""
            late += self._compilers.pushes.after_invalidations(late) if self._compilers is not None else b""
        messages = self._dir_lease_messages() + late
        return messages and self._doubt() + messages

    def _doubt(self) -> bytes:
        watch = self.session.watch
        return b"" if watch is None or watch.order is None else watch.order.input.doubt()

    def _carry_out(self, header: Header, body: memoryview) -> bool:
        session, opcode = self.session, header.opcode
        session.requester = header.pid
        try:
            if session.impersonator is not None and opcode not in _USERLESS:
                session.impersonator.become(header.uid, header.gid)
            if opcode == Opcode.READ:
                room = self._view[self._used + REPLY_HEADER_BYTES : self._used + self.max_message]
                if is_unchanged(body, room[: (size := ops_files.read_into(session, body, room))]):
                    self._reply(header, 0, -UNCHANGED)
                else:
                    self._reply(header, size, 0)
                return True
            operation = self._operations.get(opcode)
            if operation is not None:
                answer = operation(session, header, body)
            elif opcode == Opcode.INIT:
                answer = self._init(body)
            elif opcode == Opcode.DESTROY:
                self.ended = True
                answer = b""
            else:
                raise OSError(errno.ENOSYS, "not an operation of this server")
            if opcode in UNANSWERED or header.unique == NO_ANSWER:
                return True
            if opcode in MAKES_OR_REMOVES_NAMES and session.directory_prefetch_budget:
                prefetch_directory(session, header.nodeid)
            if session.ahead:
                self._add_messages(session.ahead)
            size = len(answer)
            start = self._used + REPLY_HEADER_BYTES
            if start + size > len(self._view):
                raise OSError(errno.EIO, "a reply longer than agreed")
            self._view[start : start + size] = answer
            self._reply(header, size, 0)
        except AnsweredLater:
            return True
        except OSError as error:
            self._fail(header, error.errno or errno.EIO, error.path if isinstance(error, Program32Bit) else b"")
            return False
        except ValueError, OverflowError:
            self.refused += 1
            self._fail(header, errno.EINVAL)
            return False
        return True

    def _fail(self, header: Header, error: int, detail: bytes = b"") -> None:
        self._has_failed = True
        if header.opcode not in UNANSWERED and header.unique != NO_ANSWER:
            start = self._used + REPLY_HEADER_BYTES
            self._view[start : start + len(detail)] = detail
            self._reply(header, len(detail), -error)

    def _reply(self, header: Header, size: int, error: int) -> None:
        length = REPLY_HEADER_BYTES + size
        REPLY_HEADER.pack_into(self._view, self._used, length, error, header.unique)
        self._reply_at, self._used = self._used, self._used + length

    def _init(self, body: memoryview) -> bytes:
        options = self.session.options
        flags = FLAGS | InitFlag.POSIX_ACL
        if self.session.locks is not None:
            flags |= InitFlag.POSIX_LOCKS | InitFlag.FLOCK_LOCKS
        offer = parse_init(body)
        self.session.tags_devices = options.tags_devices
        self.session.can_recall = bool(offered_extensions(body) & HOLDS_PROGRAMS)
        if self.session.locks is not None:
            self.session.locks.can_recall = self.session.can_recall
        self.session.nodes.has_stand_ins = bool(offered_extensions(body) & HOLDS_STAND_INS)
        if not offered_extensions(body) & HAS_COPIES:
            self.session.offers = None
        if options.is_standing:
            self.session.after_reply += notification(Extension.LATE_WRITES)
        if options.mode is ServerMode.COMPILER:
            self._compilers = CompilerOperations(self.session, self._undo, _OPERATIONS)
            self._operations = self._compilers.operations
            flags &= ~_NEEDING_OPENS
            self.session.after_reply += notification(Extension.NO_OPENS)
        for feature, flag in _OPTIONAL.items():
            if is_switched_off(feature):
                offer = offer._replace(flags=offer.flags & ~flag.value)
        self.session.attr_leases.expiry.has_expire_only = bool(offer.flags & InitFlag.HAS_EXPIRE_ONLY)
        agreement = agree(offer, InitChoice(flags, max_write=options.max_write, max_readahead=_READAHEAD_BYTES))
        self.session.maps_uncached = InitFlag.DIRECT_IO_ALLOW_MMAP in agreement.flags
        if options.writes_behind and not self.session.close_reports_errors:
            self.session.after_reply += notification(Extension.LOCAL_CLOSE)
        if options.foretold:
            prefetch_paths(self.session, options.foretold)
        return agreement.body
