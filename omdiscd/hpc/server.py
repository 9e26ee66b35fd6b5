"""The FUSE server of the hpc tree, on the daemon's event loop.

Quick requests are answered at once. One that has to wait becomes a task, which FUSE_INTERRUPT cancels, so it blocks
neither the daemon nor an interrupted caller. The server must never access a path below its own mount point.
"""

import asyncio
import errno
import logging
from collections.abc import Awaitable
from dataclasses import dataclass

from migrated.mfs.client.device import FuseDevice
from migrated.mfs.protocol import fuse_structs as fs
from migrated.mfs.protocol.fuse_constants import UNANSWERED, InitFlag, Opcode
from migrated.mfs.protocol.fuse_init import InitChoice, agree, parse_init
from migrated.mfs.protocol.fuse_wire import HEADER_BYTES, error_reply, forgets, reply
from omdiscd.admin.process_facts import is_being_killed
from omdiscd.hpc.answers import Answers
from omdiscd.hpc.errno_of import errno_of
from omdiscd.hpc.tree import Directory, Visitor
from omdiscd.io.client_work import serving
from omprotocol.errors import MosixError

log = logging.getLogger(__name__)

MAX_WRITE_BYTES = 65536
READ_BUFFER_BYTES = MAX_WRITE_BYTES + 8192
MAX_WAITING = 256
"""The most requests that may wait at once, twice as many for root. Further ones get EAGAIN."""
_CHOICE = InitChoice(
    flags=InitFlag.ATOMIC_O_TRUNC | InitFlag.PARALLEL_DIROPS,
    max_write=MAX_WRITE_BYTES,
    max_readahead=0,
)


@dataclass(frozen=True, slots=True)
class KernelRequest:
    """One request of the kernel, with its body still packed."""

    head: fs.Header
    body: memoryview

    @property
    def visitor(self) -> Visitor:
        return Visitor(self.head.uid, self.head.gid, self.head.pid)


class HpcServer:
    """Serves `root` on the FUSE descriptor `fd`, which the caller closes."""

    def __init__(self, fd: int, root: Directory) -> None:
        self._device = FuseDevice(fd, READ_BUFFER_BYTES, self._take)
        self._answers = Answers(root)
        self._waiting: dict[int, asyncio.Task[None]] = {}
        self._tasks: asyncio.TaskGroup | None = None

    @property
    def waiting(self) -> int:
        """The number of requests that are waiting."""
        return len(self._waiting)

    async def run(self) -> None:
        """Serve until the file system is unmounted, or cancelled."""
        async with asyncio.TaskGroup() as tasks:
            self._tasks = tasks
            try:
                await self._device.run()
            finally:
                for task in self._waiting.values():
                    task.cancel()

    def _take(self, data: bytes) -> None:
        try:
            head = fs.HEADER.unpack(data)
        except fs.WireError:
            return
        request = KernelRequest(head, memoryview(data)[HEADER_BYTES:])
        if head.opcode in UNANSWERED:
            self._unanswered(request)
            return
        if len(self._waiting) >= (MAX_WAITING if head.uid else 2 * MAX_WAITING) or self._tasks is None:
            self._device.send(error_reply(head.unique, errno.EAGAIN))
            return
        try:
            answer = self._answer(request)
        except Exception as error:
            self._device.send(error_reply(head.unique, _errno(error)))
            return
        if isinstance(answer, bytes):
            self._device.send(reply(head.unique, answer))
        else:
            task = self._tasks.create_task(self._wait(head.unique, request.visitor, answer), name=f"hpc {head.unique}")
            self._waiting[head.unique] = task

    def _unanswered(self, request: KernelRequest) -> None:
        try:
            if request.head.opcode == Opcode.INTERRUPT:
                unique = fs.INTERRUPT_IN.unpack(request.body).value
                # Defer, so that a task created in this iteration starts first: one cancelled before it starts sends no
                # reply.
                asyncio.get_running_loop().call_soon(self._interrupt, unique)
            elif request.head.opcode == Opcode.FORGET:
                count = fs.FORGET_IN.unpack(request.body).value
                self._answers.inodes.forget(request.head.nodeid, count)
            else:
                for one in forgets(request.body):
                    self._answers.inodes.forget(one.nodeid, one.nlookup)
        except fs.WireError:
            return

    def _interrupt(self, unique: int) -> None:
        task = self._waiting.get(unique)
        if task is not None:
            task.cancel()

    async def _wait(self, unique: int, visitor: Visitor, answer: Awaitable[bytes]) -> None:
        try:
            with serving(f"uid {visitor.uid}", lambda: is_being_killed(visitor.pid)):
                message = reply(unique, await answer)
        except asyncio.CancelledError:
            # The caller was interrupted or the daemon is stopping; either way the request needs a reply.
            message = error_reply(unique, errno.EINTR)
        except Exception as error:
            message = error_reply(unique, _errno(error))
        self._waiting.pop(unique, None)
        self._device.send(message)

    def _answer(self, request: KernelRequest) -> bytes | Awaitable[bytes]:
        head, body, answers = request.head, request.body, self._answers
        match head.opcode:
            case Opcode.INIT:
                return agree(parse_init(body), _CHOICE).body
            case Opcode.LOOKUP:
                return answers.look_up(head.nodeid, bytes(body), request.visitor)
            case Opcode.GETATTR:
                return answers.attributes(head.nodeid, request.visitor)
            case Opcode.SETATTR:
                return answers.set_attributes(head.nodeid, fs.SETATTR_IN.unpack(body).valid, request.visitor)
            case Opcode.OPEN | Opcode.OPENDIR:
                flags = fs.OPEN_IN.unpack(body).flags
                return answers.open(head.nodeid, flags, head.opcode == Opcode.OPENDIR, request.visitor)
            case Opcode.READ:
                return answers.read(head.nodeid, fs.READ_IN.unpack(body), request.visitor)
            case Opcode.WRITE:
                return answers.write(head.nodeid, body, request.visitor)
            case Opcode.READDIR:
                return answers.list(head.nodeid, fs.READ_IN.unpack(body), request.visitor)
            case Opcode.RELEASE | Opcode.RELEASEDIR:
                return answers.release(fs.RELEASE_IN.unpack(body).fh)
            case Opcode.FLUSH | Opcode.FSYNC | Opcode.FSYNCDIR | Opcode.DESTROY:
                return b""
            case Opcode.STATFS:
                return fs.STATFS_OUT.pack(0, 0, 0, 0, 0, 4096, 255, 4096)
            case _:
                raise OSError(answers.refusal(head.opcode), "not in this tree")


def _errno(error: Exception) -> int:
    if isinstance(error, MosixError):
        return errno_of(error)
    if isinstance(error, OSError):
        return error.errno or errno.EIO
    if isinstance(error, ValueError):
        return errno.EINVAL
    log.error("hpc.request_failed", exc_info=error)
    return errno.EIO
