"""inputs.py CASE: a parent writes to a pipe of its child on node 2.  Prints what each has found, and where."""

import contextlib
import ctypes
import fcntl
import multiprocessing
import os
import select
import signal
import subprocess
import sys
import termios
import time

_BLOCKS, _BLOCK_BYTES, _PIPE_BYTES = 20, 200_000, 1 << 16
_POLL = 7
reader, writer = os.pipe()
(asked, ask), (told, tell) = os.pipe(), os.pipe()


def _start(work, *closed, only_here=()):
    if not (child := os.fork()):
        for fd in (ask, told, writer, *only_here):
            os.close(fd)
        _say("ready")
        os.read(asked, 1)
        _say(work())
        with open("/proc/self/status") as status:
            _say("away" if "Seccomp:\t2" in status.read() else "at home")
        os.read(asked, 1)
        os._exit(0)
    for fd in (asked, tell, *closed):
        os.close(fd)
    _hear()
    subprocess.run(["migrate", str(child), "2"], check=True, stdout=subprocess.DEVNULL)
    return child


def _say(word):
    os.write(tell, str(word).encode().ljust(32))


def _hear():
    return os.read(told, 32).decode().strip()


def _available():
    os.set_blocking(reader, False)
    data = b""
    with contextlib.suppress(BlockingIOError):
        while more := os.read(reader, 1 << 20):
            data += more
    return data


def _finish(child, *found):
    print(*found, _hear())
    os.kill(child, 9)


def announced(turn):
    """The child reads without waiting when it has the turn."""
    semaphore = multiprocessing.Semaphore(0)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, 1 << 18)

    def has_turn():
        return signal.sigtimedwait([signal.SIGUSR1], 0) if turn == "signal" else semaphore.acquire(False)

    def work():
        read_bytes = incomplete = 0
        for number in range(1, _BLOCKS + 1):
            _say("next")
            while not has_turn():
                pass
            read_bytes += len(_available())
            incomplete += read_bytes < number * _BLOCK_BYTES
            while read_bytes < number * _BLOCK_BYTES:
                read_bytes += len(_available())
        return incomplete

    child = _start(work, reader)
    os.write(ask, b"a")
    for _ in range(_BLOCKS):
        _hear()
        os.write(writer, bytes(_BLOCK_BYTES))
        os.kill(child, signal.SIGUSR1) if turn == "signal" else semaphore.release()
    _finish(child, _hear(), "incomplete,")


def _is_ready(look):
    if look == "FIONREAD":
        return any(fcntl.ioctl(reader, termios.FIONREAD, bytes(4)))
    if look == "syscall":
        return bool(ctypes.CDLL(None).syscall(_POLL, (ctypes.c_int * 2)(reader, select.POLLIN), 1, 0))
    if look == "select":
        return bool(select.select([reader], [], [], 0)[0])
    (poll := getattr(select, look)()).register(reader, select.POLLIN)
    return bool(poll.poll(0))


def _found(look):
    """All that there is by this look."""
    if look == "once":
        return os.read(reader, 1 << 20)
    if look == "read":
        return _available()
    return b"".join(os.read(reader, 1 << 20) for _ in iter(lambda: _is_ready(look), False))


def overtaken(turn, look, block_bytes):
    """The child expects a whole block when it has the turn.  Until then it reads only what a pipe cannot hold."""
    name, size, (turns, give_turn) = f"/tmp/turn{os.getpid()}-%d", int(block_bytes), os.pipe()

    def work():
        read_bytes = incomplete = 0
        for number in range(1, _BLOCKS + 1):
            os.set_blocking(reader, True)
            _say("next")
            while (excess := number * size - read_bytes - _PIPE_BYTES) > 0:
                read_bytes += len(os.read(reader, min(excess, select.PIPE_BUF)))
            while not (os.path.exists(name % number) if turn == "file" else os.read(turns, 1)):
                pass
            read_bytes += len(_found(look))
            incomplete += read_bytes < number * size
            while read_bytes < number * size:
                read_bytes += len(_found(look))
        return incomplete

    child = _start(work, reader, turns, only_here=[give_turn])
    print("ready", flush=True)
    input()
    os.write(ask, b"a")
    for number in range(1, _BLOCKS + 1):
        _hear()
        os.write(writer, b"x")
        time.sleep(0.03 if look == "once" else 0.003)
        os.write(writer, bytes(size - 1))
        os.mkdir(name % number) if turn == "file" else os.write(give_turn, b"t")
    _finish(child, _hear(), "incomplete,")


def shared(look):
    """The parent could read the pipe too."""

    def work():
        before = _found(look)
        _say("looked")
        os.read(asked, 1)
        return f"{len(before)} then {len(_found(look))},"

    child = _start(work)
    os.write(ask, b"a")
    _hear()
    os.write(writer, b"data")
    os.write(ask, b"a")
    _finish(child, _hear())


def looped():
    """The child has both ends of a pipe of its parent, and expects to find what it has just written."""
    ends = os.pipe()

    def work():
        before = select.select(ends[:1], [], [], 0)[0]
        os.write(ends[1], b"data")
        return f"{len(before)} then {len(select.select(ends[:1], [], [], 0)[0])},"

    child = _start(work)
    os.write(ask, b"a")
    _finish(child, _hear())


def polled(how):
    """The child has a semaphore, which does not guard the pipe.  After its poll, the parent takes the first record."""
    lock = multiprocessing.Lock()

    def work():
        with lock:
            (poll := select.poll()).register(reader, select.POLLIN)
        if how == "locked":
            lock.acquire()
        _say("polling")
        _say(len(select.select([reader], [], [], 0)[0] if how == "select" else poll.poll(None if how == "wait" else 0)))
        os.read(asked, 1)
        return os.read(reader, 3).decode()

    child = _start(work)
    if how != "wait":
        os.write(writer, b"onetwo")
    os.write(ask, b"a")
    _hear()
    if how == "wait":
        time.sleep(0.5)
        os.write(writer, b"onetwo")
    ready, first = _hear(), os.read(reader, 3).decode()
    os.write(ask, b"a")
    _finish(child, ready, "ready,", first, _hear())


def abandoned(how="alarm"):
    """A handler could end the child's read while the data is on its way.  Python always has one for SIGINT."""
    if how != "interrupt":
        signal.signal(signal.SIGALRM, print)
    lock = multiprocessing.Lock() if how == "worker" else contextlib.nullcontext()

    def work():
        with lock:
            _say("reading")
            return os.read(reader, 3).decode()

    child = _start(work)
    if how == "alarm":
        os.write(writer, b"onetwo")
    os.write(ask, b"a")
    _hear()
    if how != "alarm":  # the child is to wait in its read
        time.sleep(0.5)
        os.write(writer, b"onetwo")
    _finish(child, _hear(), _available().decode())


globals()[sys.argv[1]](*sys.argv[2:])
