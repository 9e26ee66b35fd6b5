"""Starting the shims so that nothing of the daemon's end reaches them.

A shim has a session of its own, a cleared environment, absolute paths and no descriptor but its three; it is forked
by a zygote that has its code loaded.  The daemon watches it by a pidfd.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable

import msgspec

from migrated.linux import process_title
from migrated.linux.poll import until_readable
from omprotocol.certificates import Identity
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

SHIM_NAMES = {name.removeprefix(process_title.PREFIX): name for name in process_title.NAMES}
"""What the shims and the helpers they fork are called in ps, by role."""
START_TIMEOUT_S = scaled(20.0)
REFUSED = "refused"
"""First word of a shim that will not work, before the reason."""
IDENTITY = b"identity "
"""Beginning of the request that the zygote make ready for TLS, which spares each shim 3 ms."""
LOOK_AGAIN = signal.SIGURG
"""Tells a shim that a file of the daemon has changed; harmless for who does not listen yet."""
_PASSED_ON = (
    "OPENMOSIX_CRIU_DIR",
    "OPENMOSIX_SHIM_LOG",
    "OPENMOSIX_RUN_DIR",
    "OPENMOSIX_STATE_DIR",
    "OPENMOSIX_ETC_DIR",
)
_LINE_BYTES = 4096


class Shims:
    """The shims this daemon has started, by way of the zygote.  `identity` tells whose they will be."""

    def __init__(self, identity: Callable[[], Identity] | None = None) -> None:
        self._identity = identity
        self._running: dict[int, int] = {}
        self._zygote: _Zygote | None = None
        self._turn = asyncio.Lock()

    def prepare(self) -> None:
        """Start the zygote, so that the first shim need not wait for it.  Returns at once."""
        if self._zygote is None:
            self._zygote = _Zygote()
            if self._identity is not None:
                self._zygote.requests.send(IDENTITY + msgspec.json.encode(self._identity()))

    async def start(self, name: str, specification: bytes, ended: Callable[[], None]) -> str:
        """Start the shim `name` ("home" or "guest") and return its first line; `ended` is called when it is gone.

        Raises MosixError when it refuses, or says nothing within START_TIMEOUT_S: it is killed then.
        """
        line, pid = b"", 0
        theirs_in, ours_in = os.pipe2(os.O_CLOEXEC)
        ours_out, theirs_out = os.pipe2(os.O_CLOEXEC)
        os.set_blocking(ours_in, False)
        try:
            async with asyncio.timeout(START_TIMEOUT_S):
                pid = await self._fork(name, [theirs_in, theirs_out])
                self.watch(pid, ended)
                os.close(theirs_out)
                theirs_out = -1
                os.write(ours_in, specification)
                os.close(ours_in)
                ours_in = -1
                line = await _first_line(ours_out)
        except (OSError, TimeoutError):
            self._drop_zygote()
        finally:
            for descriptor in (theirs_in, ours_in, theirs_out, ours_out):
                if descriptor >= 0:
                    os.close(descriptor)
        if not line:
            if pid in self._running:
                with contextlib.suppress(ProcessLookupError):
                    signal.pidfd_send_signal(self._running[pid], signal.SIGKILL)
            raise MosixError("shim-failed", f"The {name} shim did not start: see the system log.", 255)
        said = line.decode(errors="replace").strip()
        if said.startswith(REFUSED):
            raise MosixError.from_wire(json.loads(said.removeprefix(REFUSED)))
        return said

    async def _fork(self, name: str, descriptors: list[int]) -> int:
        async with self._turn:
            loop = asyncio.get_running_loop()
            self.prepare()
            assert self._zygote is not None
            socket.send_fds(self._zygote.requests, [name.encode()], descriptors)
            reply = await loop.sock_recv(self._zygote.requests, _LINE_BYTES)
            if not reply:
                raise OSError("the zygote has ended")
            return int(reply)

    def _drop_zygote(self) -> None:
        """The next start makes a new one."""
        if self._zygote is not None:
            self._zygote.end()
            self._zygote = None

    def watch(self, pid: int, ended: Callable[[], None]) -> None:
        """Call `ended` when the shim `pid`, of this daemon or an earlier one, is gone."""
        try:
            pidfd = os.pidfd_open(pid)
        except ProcessLookupError:
            ended()
            return
        self._running[pid] = pidfd
        asyncio.get_running_loop().add_reader(pidfd, self._gone, pid, ended)

    def terminate(self, pid: int) -> None:
        """Ask a shim that is being watched to end."""
        self.tell(pid, signal.SIGTERM)

    def tell(self, pid: int, signo: int) -> None:
        """Send a signal to a shim that is being watched; to others nothing happens."""
        if pid in self._running:
            with contextlib.suppress(ProcessLookupError):
                signal.pidfd_send_signal(self._running[pid], signo)

    def close(self) -> None:
        """Stop watching; the shims go on."""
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


class _Zygote:
    """The zygote of this daemon: a cleared environment and nothing of ours but one socket."""

    def __init__(self) -> None:
        self.requests, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.requests.setblocking(False)
        environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LANG": "C.UTF-8"}
        environment.update({name: os.environ[name] for name in _PASSED_ON if name in os.environ})
        self._process = subprocess.Popen(
            [sys.executable, "-I", "-m", "migrated.daemon.zygote"],
            stdin=theirs.fileno(),
            stdout=subprocess.DEVNULL,
            cwd="/",
            env=environment,
            start_new_session=True,
        )
        theirs.close()

    def end(self) -> None:
        """End and reap it; the shims go on."""
        self.requests.close()
        self._process.kill()
        self._process.wait()


def answer_daemon(line: str) -> None:
    """In a shim: say the line that `Shims.start` returns, and keep nothing of the daemon after that."""
    print(line, flush=True)
    null = os.open("/dev/null", os.O_RDWR)
    for number in (0, 1):
        os.dup2(null, number)
    os.close(null)


async def _first_line(fd: int) -> bytes:
    """One line of the pipe `fd`; empty at its end."""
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
