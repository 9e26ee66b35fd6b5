"""Has home perform a whole `get` or `put` of a multiprocessing queue, for a process that runs on another node.

The library's own methods take a lock, use a pipe and release the lock.  Away from home, each of these steps crosses the
network while the whole pool waits.  The methods here describe the queue to the guest shim in one system call instead.
They call the library's methods at home, and whenever the shims do not serve the call.
A pool's worker that is recovered after the loss of its host first repeats its calls since the recovery point.

The other half is migrated/resources/pools/queues/requests.py; see also docs/dev/resources.md.
"""

from __future__ import annotations

import atexit
import contextlib
import ctypes
import functools
import io
import mmap
import os
import select
import signal
import struct
import sys
from collections import defaultdict, deque
from queue import Empty
from time import monotonic
from types import BuiltinFunctionType, FrameType, ModuleType, SimpleNamespace

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, NoReturn

SEMAPHORE_PID = 0x7F4D4F54
GET, TRY_GET, PUT = 16, 17, 18
UNSERVED, DONE, EMPTY, BEGUN = range(4)
MESSAGE_BYTES_MAX = 12 << 20
_LENGTH_BYTES = 4
_GETSID, _FUTEX, _FUTEX_WAIT = 124, 202, 0
_MARK, _MARK_OFFSET, _WAKES_OFFSET = 0x53456D6F, 8, 32
"""The layout of the page that replaces a semaphore on a host."""
_LONGEST_SLEEP_S = 3600.0
_GREEN_POLL_S, _GREEN_SLEEP_S = 0.005, 1.0
_KEPT = "_openmosix_kept"
"""The attribute of a queue that has, by PID, the messages which arrived together with an exception."""
_DIFFERENT = (
    "openMosix: process {pid} has repeated a task after the loss of its host, with another result than before."
    " It is stopped, and its whole pool is stuck. To go on with the delivered results: kill -CONT {pid}."
    " To end the pool: kill -9 -{group}\n"
)
_UNFINISHED = (
    "openMosix: process {pid} has ended before it had repeated its tasks after the loss of its host. The last task that"
    " it had taken may be missing, so check the results. mps --recovery names the files that were rolled back.\n"
)
_PACKAGES = ("multiprocessing", "multiprocess")
"""The second is a copy of the first that pickles with dill."""
_CONNECTIONS = {(f"{package}.connection", "Connection") for package in _PACKAGES}
_WORKER_LOOPS = ("multiprocessing.pool", "multiprocess.pool", "concurrent.futures.process", "loky.process_executor")
"""The modules whose workers take tasks until they are told to end.  A program's own loop may end for any reason, such
as a stop file or the time of day, and would then drop what it had taken.  So its calls are never repeated."""

_libc = ctypes.CDLL(None)
_word_at = ctypes.c_uint32.from_address


class _Request(ctypes.Structure):
    """The guest shim fills in the last two fields.  Unlike a return value, they survive an exception."""

    _fields_ = [(name, ctypes.c_uint64) for name in ("fd", "counter", "buffer", "size", "outcome", "count")]


class _Repeats:
    """The messages that a recovered worker has already taken or delivered; see migrated/core/recovery/task_log.py."""

    _HEAD, _ENTRY = struct.Struct("=4Q"), struct.Struct("=3I")

    def __init__(self) -> None:
        self.mailbox = (ctypes.c_uint64 * 2)(0x6F4D5461736B4C67, 0)
        self._read_up_to = 0
        self._may_differ = self._checks_end = False
        self._messages: dict[tuple[int, bool, int], deque[bytes]] = defaultdict(deque)

    def offer(self) -> int:
        """The address of the mailbox if a recovery may repeat the current call, otherwise 0."""
        frame: FrameType | None = sys._getframe()
        while frame is not None and _module_of(frame).endswith("queues"):
            frame = frame.f_back
        if frame is None or not _module_of(frame).endswith(_WORKER_LOOPS):
            return 0
        if not self._checks_end:
            self._checks_end = True
            _call_at_exit(self._check_end)
        return ctypes.addressof(self.mailbox)

    def take(self, is_result: bool, connection: Any) -> bytes | None:
        """The next logged task or result of this queue, if any."""
        self._read_new()
        if not self._messages or not _is_open_pipe(connection):
            return None
        messages = self._messages.get((os.getpid(), is_result, connection.fileno()))
        return messages.popleft() if messages else None

    def is_delivered(self, payload: memoryview, writer: Any) -> bool:
        """Whether this result was delivered before the recovery.  Stops the process if that was another result."""
        delivered = self.take(True, writer)
        if delivered is not None and delivered != payload and not self._may_differ:
            _tell(_DIFFERENT)
            os.kill(os.getpid(), signal.SIGSTOP)
            self._may_differ = True
        return delivered is not None

    def _check_end(self) -> None:
        self._read_new()
        if any(left for (pid, *_), left in self._messages.items() if pid == os.getpid()):
            self._messages.clear()
            _tell(_UNFINISHED)

    def _read_new(self) -> None:
        if (latest := self.mailbox[1]) != self._read_up_to:
            self._read(latest)
            self._read_up_to = latest

    def _read(self, address: int) -> None:
        previous, size, pid, self._may_differ = self._HEAD.unpack(ctypes.string_at(address, self._HEAD.size))
        if previous != self._read_up_to:
            self._read(previous)
        entries = io.BytesIO(ctypes.string_at(address + self._HEAD.size, size))
        while head := entries.read(self._ENTRY.size):
            is_result, fd, length = self._ENTRY.unpack(head)
            self._messages[pid, bool(is_result), fd].append(entries.read(length))


_repeats = _Repeats()


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _tell(notice: str) -> None:
    with contextlib.suppress(OSError):  # standard error is closed
        os.write(2, notice.format(pid=os.getpid(), group=os.getpgrp()).encode())


def _call_at_exit(function: Callable[[], None]) -> None:
    """A forked worker ends by os._exit, which runs no handlers."""
    original = os._exit

    @functools.wraps(original)
    def end(status: int) -> NoReturn:
        function()
        original(status)

    end.__module__ = "os"  # where pickle looks for it
    os._exit = end
    atexit.register(function)


def adapt(module: ModuleType) -> None:
    """Change the module `queues` of one of `_PACKAGES`, or that of loky, which has only a `put` of its own."""
    module.SimpleQueue.put = _simple_put(module.SimpleQueue.put)
    if module.__name__.partition(".")[0] in _PACKAGES:
        module.SimpleQueue.get = _simple_get(module.SimpleQueue.get, module)
        module.Queue.get = _counted_get(module.Queue.get, module)


def _simple_put(original: Callable[..., None]) -> Callable[..., None]:
    @functools.wraps(original)
    def put(self: Any, obj: object) -> None:
        if _is_undisturbed(self._wlock) or not _is_ordinary(self._wlock, self._writer):
            return original(self, obj)
        # Without a lock, as on Windows, the library only pickles the object and passes it to the writer.
        writer = SimpleNamespace(send_bytes=functools.partial(_send, self))
        return original(SimpleNamespace(**{**vars(self), "_wlock": None, "_writer": writer}), obj)

    return put


def _simple_get(original: Callable[..., object], module: ModuleType) -> Callable[..., object]:
    @functools.wraps(original)
    def get(self: Any) -> object:
        message = None if _is_undisturbed(self._rlock) and not hasattr(self, _KEPT) else _receive(self, None, None)
        return original(self) if message is None else module._ForkingPickler.loads(message)

    return get


def _counted_get(original: Callable[..., object], module: ModuleType) -> Callable[..., object]:
    @functools.wraps(original)
    def get(self: Any, block: bool = True, timeout: float | None = None) -> object:
        if _is_undisturbed(self._rlock) and not hasattr(self, _KEPT):
            return original(self, block, timeout)
        wait_s = timeout if block else 0.0
        deadline = None if wait_s is None else monotonic() + wait_s
        message = None if self._closed else _receive(self, self._sem, deadline)
        if message is not None:
            return module._ForkingPickler.loads(message)
        return original(self, block, None if deadline is None else max(0.0, deadline - monotonic()))

    return get


def _is_undisturbed(lock: Any) -> bool:
    """Whether the lock is on this node, and the process has never been recovered.  This runs for every message."""
    try:
        return _word_at(lock._semlock.handle + _MARK_OFFSET).value != _MARK and not _repeats.mailbox[1]
    except AttributeError:  # another kind of lock, or none
        return True


def _is_ordinary(lock: Any, connection: Any) -> bool:
    return hasattr(lock, "_semlock") and _is_open_pipe(connection)


def _is_open_pipe(connection: Any) -> bool:
    """A subclass or a wrapper may transfer its messages in another way."""
    return (type(connection).__module__, type(connection).__name__) in _CONNECTIONS and not connection.closed


def _is_remote(lock: Any, connection: Any) -> bool:
    """Whether this is an ordinary queue whose lock is on another node.  That can change at any moment."""
    return _is_ordinary(lock, connection) and _word_at(lock._semlock.handle + _MARK_OFFSET).value == _MARK


def _send(queue: Any, payload: memoryview) -> None:
    if _repeats.is_delivered(payload, queue._writer):
        return
    request = _Request(queue._writer.fileno(), size=_LENGTH_BYTES + len(payload))
    if request.size <= MESSAGE_BYTES_MAX and _is_remote(queue._wlock, queue._writer):
        message = bytearray(len(payload).to_bytes(_LENGTH_BYTES, "big")) + payload
        try:
            _ask(PUT, queue._wlock, request, message)
            if request.outcome == BEGUN:
                queue._writer._send(memoryview(message)[request.count :])
        finally:
            _release_if_begun(queue._wlock, request)
    if request.outcome == UNSERVED and not _repeats.is_delivered(payload, queue._writer):  # a recovery since the start
        with queue._wlock:
            queue._writer.send_bytes(payload)


def _receive(queue: Any, counter: Any, deadline: float | None) -> bytes | None:
    """The next message, or None if the library must get it.  Raises Empty.  `counter` is released for each message."""
    if hasattr(queue, _KEPT):
        with contextlib.suppress(LookupError):
            return bytes(getattr(queue, _KEPT)[os.getpid()].pop(0))
    message = _repeats.take(False, queue._reader)
    if message is None:
        message = _receive_from_home(queue, counter, deadline)
    return _repeats.take(False, queue._reader) if message is None else message  # a recovery since the start


def _receive_from_home(queue: Any, counter: Any, deadline: float | None) -> bytes | None:
    while _is_remote(queue._rlock, queue._reader):
        wakes = queue._rlock._semlock.handle + _WAKES_OFFSET
        seen = _word_at(wakes).value
        is_last_try = deadline is not None and monotonic() >= deadline
        outcome, message = _try_to_receive(TRY_GET if is_last_try else GET, queue, counter)
        if outcome != EMPTY:
            return message
        if is_last_try:
            raise Empty
        if seen:  # otherwise it was read from the real semaphore, between two moves
            _sleep(wakes, seen, deadline)
    return None


def _try_to_receive(operation: int, queue: Any, counter: Any) -> tuple[int, bytes | None]:
    try:
        buffer = mmap.mmap(-1, MESSAGE_BYTES_MAX, mmap.MAP_PRIVATE)  # only the pages that are filled take memory
    except OSError:  # its address space is limited
        return UNSERVED, None
    request = _Request(queue._reader.fileno(), counter._semlock.handle if counter else 0, size=len(buffer))
    try:
        _ask(operation, queue._rlock, request, buffer)
        if request.outcome == BEGUN:
            message = _receive_rest(queue._reader, buffer[: request.count])
            if counter:
                counter.release()
            return DONE, message
        return request.outcome, buffer[_LENGTH_BYTES : request.count] if request.outcome == DONE else None
    except BaseException:
        # A signal that came during the call would have ended the wait at home, and left the message for the next get.
        if request.outcome == DONE:
            kept = vars(queue).setdefault(_KEPT, {}).setdefault(os.getpid(), [])
            kept.append(buffer[_LENGTH_BYTES : request.count])
        raise
    finally:
        _release_if_begun(queue._rlock, request)


def _receive_rest(reader: Any, beginning: bytes) -> bytes:
    """Have the library read a message of which home has already removed the `beginning` from the pipe."""
    unread = io.BytesIO(beginning)

    def receive(size: int) -> Any:
        part = unread.read(size)
        rest = reader._recv(size - len(part))
        return io.BytesIO(part + rest.getvalue()) if part else rest

    return bytes(type(reader)._recv_bytes(SimpleNamespace(_recv=receive)).getvalue())


def _ask(operation: int, lock: Any, request: _Request, buffer: bytearray | mmap.mmap) -> None:
    """At home, the call fails and leaves the outcome UNSERVED."""
    request.buffer = ctypes.addressof(ctypes.c_char.from_buffer(buffer))
    addresses = lock._semlock.handle, ctypes.addressof(request), _repeats.offer()
    _system_call(_GETSID, SEMAPHORE_PID, operation, *addresses)


def _release_if_begun(lock: Any, request: _Request) -> None:
    """Home has taken the lock, so Python's count of its holders must not change."""
    if request.outcome == BEGUN:
        _libc.sem_post(ctypes.c_void_p(lock._semlock.handle))


def _sleep(wakes: int, seen: int, deadline: float | None) -> None:
    """Returns when the queue has data, after a signal or a move, and at the deadline."""
    if deadline is not None and not isinstance(select.select, BuiltinFunctionType):
        # gevent or eventlet has patched it, so at home a get with a time-out lets the other greenlets run.
        until = min(deadline, monotonic() + _GREEN_SLEEP_S)
        while _word_at(wakes).value == seen and monotonic() < until:
            select.select([], [], [], _GREEN_POLL_S)
        return
    left_s = _LONGEST_SLEEP_S if deadline is None else min(max(0.0, deadline - monotonic()), _LONGEST_SLEEP_S)
    timeout = (ctypes.c_long * 2)(*divmod(int(left_s * 1e9), 10**9))
    _system_call(_FUTEX, wakes, _FUTEX_WAIT, seen, ctypes.addressof(timeout))


def _system_call(*words: int) -> None:
    _libc.syscall(*map(ctypes.c_long, words))
