"""A standing jail on this machine's files through a real MFS, and jobs in it, without a home shim."""

import asyncio
import contextlib
import os
import resource
import secrets
import select
import shutil
import signal
import socket
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from migrated.catch.description import FileVersion, JobOwner, ProgramStart
from migrated.jail.messages import JailEvent, JailReady, ListenerOpened, ReleaseBody
from migrated.jail.standing.placed_job import PlacedJob
from migrated.jail.standing.standing_jail import StandingJail, StandingJailSpec
from migrated.linux.credentials import Credentials
from migrated.linux.seccomp_notify import InterceptedCall, answer, next_call
from migrated.mfs.modes import ServerConfig
from migrated.mfs.protocol.mount import open_device
from migrated.mfs.server.export import Export
from migrated.probe.fds import Descriptor
from tests.support.mfs_processes import fork_pump, fork_server

LIMIT_S = 30.0
OWNER = JobOwner(1000, 1001, (44, 1001))
CHILDREN = range(20000, 20100)
AHEAD_S = 100_000


def own_limits() -> list[tuple[int, ...]]:
    """This process's resource limits, as a `ProgramStart` has them."""
    return [tuple(-1 if one == resource.RLIM_INFINITY else one for one in resource.getrlimit(n)) for n in range(16)]


def version_of(path: str | Path) -> FileVersion:
    status = os.stat(path)
    return FileVersion(os.fsencode(os.path.realpath(path)), status.st_size, status.st_mtime_ns)


def descriptor(fd: int, kind: Any, flags: int = os.O_WRONLY, target: str | Path = "", position: int = 0) -> Descriptor:
    inode, special = (os.stat(target).st_ino, os.stat(target).st_rdev) if target else (0, 0)
    return Descriptor(fd, kind, str(target), inode, 0, special, flags, position, 0)


class Standing:
    """The jail, its file server and its FUSE proxy.  `directory` belongs to the jobs' user."""

    def __init__(self, options: ServerConfig | None = None, owner: JobOwner = OWNER) -> None:
        self.directory = Path(tempfile.mkdtemp())
        os.chown(self.directory, owner.uid, owner.gid)
        home_end, host_end = socket.socketpair()
        self.helpers = [
            fork_server(home_end, Export(credentials=Credentials(owner.uid, owner.gid, owner.groups)), options)
        ]
        self.spec = StandingJailSpec(
            mid=secrets.token_hex(8),
            work_dir=tempfile.mkdtemp(),
            owner=owner,
            hostname="homenode",
            clocks_ahead_ns=(AHEAD_S * 10**9, AHEAD_S * 10**9),
        )
        self.jail = StandingJail(self.spec)
        device = open_device()
        with home_end, host_end, open(device, "rb", buffering=0):
            asyncio.run(self.jail.build(device, lambda: self.helpers.append(fork_pump(device, host_end))))
        self.jobs: list[Job] = []

    def describe(self, *command: str, **changes: Any) -> ProgramStart:
        """A start of `command` with no input, and with output and errors on one pipe."""
        standard = [descriptor(0, "null", os.O_RDONLY, "/dev/null"), descriptor(1, "pipe"), descriptor(2, "pipe")]
        fields = {
            "pid": 5003,
            "ppid": 5002,
            "pgid": 5001,
            "sid": 5000,
            "start_ticks": 0,
            "owner": self.spec.owner,
            "path": command[0].encode(),
            "arguments": [word.encode() for word in command],
            "environment": [b"PATH=/usr/bin:/bin"],
            "directory": bytes(self.directory),
            "program": version_of(command[0]),
            "descriptors": standard,
            "duplicates": {2: 1},
            "rlimits": own_limits(),
        }
        return ProgramStart(**fields | changes)

    def start(self, start: ProgramStart, stats: bool = False, **options: Any) -> Job:
        """Start a job whose pipes all lead to `Job.output`."""
        reader, writer = os.pipe()
        with contextlib.ExitStack() as on_failure, open(writer, "wb"):
            on_failure.callback(os.close, reader)
            given = {one.fd: writer for one in start.descriptors if one.kind == "pipe"}
            self.jobs.append(Job(self.jail.start(start, given, CHILDREN, stats=stats, **options), reader))
            on_failure.pop_all()
        return self.jobs[-1]

    def shell(self, script: str, **changes: Any) -> Job:
        """Start a shell script and let it run."""
        return self.start(self.describe("/bin/sh", "-c", script, **changes)).go()

    def end_jobs(self) -> None:
        while self.jobs:
            self.jobs.pop().close()

    def close(self) -> None:
        self.end_jobs()
        assert self.jail.kill(LIMIT_S)
        for pid in self.helpers:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
        self.helpers.clear()
        shutil.rmtree(self.directory, ignore_errors=True)


class Job:
    """A placed job.  While it is waited for, its intercepted calls are listed in `calls` and given to `intercept`."""

    def __init__(self, placed: PlacedJob, reader: int) -> None:
        self.placed, self.reader, self.listener = placed, reader, -1
        self.calls: list[InterceptedCall] = []
        self.intercept: Callable[[int, InterceptedCall], object] = lambda listener, call: answer(listener, call, None)

    def event(self) -> JailEvent:
        self._serve_until(self.placed.fileno())
        event, fds = self.placed.next_event(LIMIT_S)
        if isinstance(event, ListenerOpened):
            (self.listener,) = fds
            event, _ = self.placed.next_event(0)
        return event

    def go(self) -> Job:
        event = self.event()
        assert event == JailReady(self.placed.spec.pid), event
        self.placed.request(ReleaseBody())
        return self

    def line(self) -> str:
        """The next line of its output; empty at the end."""
        text = b""
        while not text.endswith(b"\n"):
            self._serve_until(self.reader)
            if not (byte := os.read(self.reader, 1)):
                break
            text += byte
        return text.decode()

    def output(self) -> str:
        return "".join(iter(self.line, ""))

    def _serve_until(self, fd: int) -> None:
        poll = select.poll()
        for one in {fd, self.listener} - {-1}:
            poll.register(one, select.POLLIN)
        while True:
            ready = dict(poll.poll(LIMIT_S * 1000))
            assert ready, "the job does not answer"
            if fd in ready:
                return
            if ready[self.listener] & select.POLLHUP:
                poll.unregister(self.listener)
            elif (call := next_call(self.listener)) is not None:
                self.calls.append(call)
                self.intercept(self.listener, call)

    def close(self) -> None:
        self.placed.kill()
        for fd in {self.reader, self.listener} - {-1}:
            os.close(fd)
