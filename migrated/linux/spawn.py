"""Starting shims in such a way that the daemon's exit does not affect them.

A shim has its own session, a cleared environment, absolute paths and only the three standard descriptors.  It is forked
by a zygote that has its code loaded.  The daemon watches it through a pidfd.
"""

import asyncio
import contextlib
import json
import os
import signal
from collections.abc import Callable

import msgspec

from migrated.linux import process_title
from migrated.linux.poll import until_readable
from migrated.linux.zygote_process import ZygoteProcess, start_zygote
from omprotocol import linux_calls
from omprotocol.certificates import Identity
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

SHIM_NAMES = {name.removeprefix(process_title.PREFIX): name for name in process_title.NAMES}
"""What the shims and the helpers they fork are called in ps, by role."""
START_TIMEOUT_S = scaled(20.0)
_LOADING_S = scaled(100.0)
"""How much longer a start may take while the zygote loads its code.  On a slow node a new one would be no faster."""
REFUSED = "refused"
"""The first word of a shim's reply when it refuses to work.  The reason follows."""
IDENTITY = b"identity "
"""Prefix of the request that makes the zygote prepare for TLS, which saves each shim 3 ms."""
RELOAD_SIGNAL = signal.SIGURG
"""Tells a shim that one of the daemon's files has changed.  Harmless to a shim that has no handler yet."""
_LINE_BYTES = 4096


class Shims:
    """The shims that this daemon has started through the zygote.  `identity` returns their TLS identity."""

    def __init__(self, identity: Callable[[], Identity] | None = None) -> None:
        self._identity = identity
        self._running: dict[int, int] = {}
        self._zygote: ZygoteProcess | None = None
        self._fork_lock = asyncio.Lock()

    def prepare(self) -> None:
        """Start the zygote, so that the first shim need not wait for it.  Returns at once."""
        if self._zygote is None:
            self._zygote = start_zygote()
            if self._identity is not None:
                with contextlib.suppress(BrokenPipeError):  # it was killed; `start` reports that, and replaces it
                    self._zygote.requests.send(IDENTITY + msgspec.json.encode(self._identity()))

    async def start(self, name: str, specification: bytes, ended: Callable[[], None]) -> str:
        """Start the shim `name` ("home" or "guest") and return its first line of output.

        `ended` is called when the shim has exited.  Raises MosixError if it refuses, or if it prints nothing within
        START_TIMEOUT_S, in which case it is killed.
        """
        line, pid = b"", 0
        theirs_in, ours_in = os.pipe2(os.O_CLOEXEC)
        ours_out, theirs_out = os.pipe2(os.O_CLOEXEC)
        os.set_blocking(ours_in, False)
        is_loaded = self._zygote is not None and self._zygote.answers > 0
        try:
            async with asyncio.timeout(START_TIMEOUT_S + (0 if is_loaded else _LOADING_S)):
                pid = await self._fork(name, [theirs_in, theirs_out])
                self.watch(pid, ended)
                os.close(theirs_out)
                theirs_out = -1
                os.write(ours_in, specification)
                os.close(ours_in)
                ours_in = -1
                line = await _first_line(ours_out)
        except OSError, TimeoutError:
            self._drop_zygote()
        finally:
            for descriptor in (theirs_in, ours_in, theirs_out, ours_out):
                if descriptor >= 0:
                    os.close(descriptor)
        if not line:
            if pid in self._running:
                with contextlib.suppress(ProcessLookupError):
                    linux_calls.pidfd_send_signal(self._running[pid], signal.SIGKILL)
            raise MosixError("shim-failed", f"The {name} shim did not start: see the system log.", 255)
        reply_line = line.decode(errors="replace").strip()
        if reply_line.startswith(REFUSED):
            raise MosixError.from_wire(json.loads(reply_line.removeprefix(REFUSED)))
        return reply_line

    async def _fork(self, name: str, descriptors: list[int]) -> int:
        async with self._fork_lock:
            self.prepare()
            assert self._zygote is not None
            return await self._zygote.fork(name, descriptors)

    def _drop_zygote(self) -> None:
        """End the zygote.  The next `start` creates a new one."""
        if self._zygote is not None:
            self._zygote.end()
            self._zygote = None

    def watch(self, pid: int, ended: Callable[[], None]) -> None:
        """Call `ended` when the shim `pid`, of this daemon or an earlier one, is gone."""
        try:
            pidfd = linux_calls.pidfd_open(pid)
        except ProcessLookupError:
            ended()
            return
        self._running[pid] = pidfd
        asyncio.get_running_loop().add_reader(pidfd, self._gone, pid, ended)

    def terminate(self, pid: int) -> None:
        """Ask a shim that is being watched to end."""
        self.tell(pid, signal.SIGTERM)

    def tell(self, pid: int, signo: int) -> None:
        """Send a signal to a shim that is being watched.  Does nothing for any other PID."""
        if pid in self._running:
            with contextlib.suppress(ProcessLookupError):
                linux_calls.pidfd_send_signal(self._running[pid], signo)

    def close(self) -> None:
        """End the zygote and stop watching.  The shims keep running."""
        self._drop_zygote()
        loop = asyncio.get_running_loop()
        for pidfd in self._running.values():
            loop.remove_reader(pidfd)
            os.close(pidfd)
        self._running.clear()

    def _gone(self, pid: int, ended: Callable[[], None]) -> None:
        pidfd = self._running.pop(pid)
        asyncio.get_running_loop().remove_reader(pidfd)
        os.close(pidfd)
        ended()


def tell_pid() -> bool:
    """In a helper: say that it is ready.  False if the daemon has exited meanwhile, and so has no record of it."""
    try:
        os.write(1, b"%d\n" % os.getpid())
    except BrokenPipeError:
        return False
    return True


def answer_daemon(line: str) -> None:
    """In a shim: print the line that `Shims.start` returns, then close the pipes to the daemon."""
    print(line, flush=True)
    null = os.open("/dev/null", os.O_RDWR)
    for number in (0, 1):
        os.dup2(null, number)
    os.close(null)


async def _first_line(fd: int) -> bytes:
    """Read one line from the pipe `fd`; empty if no complete line arrives."""
    os.set_blocking(fd, False)
    line = b""
    while not line.endswith(b"\n") and len(line) < _LINE_BYTES:
        await until_readable(fd)
        try:
            part = os.read(fd, _LINE_BYTES)
        except BlockingIOError:
            continue
        if not part:
            break
        line += part
    return line if line.endswith(b"\n") else b""
