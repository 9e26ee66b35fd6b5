"""Runs the catcher as a child of the daemon, and starts it again when it ends."""

import asyncio
import logging
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from migrated.catch.packets import PacketChannel
from migrated.linux.poll import until_readable
from omdiscd.placement.catcher_main import EXIT_NO_FANOTIFY
from omdiscd.placement.messages import FromCatcher, ToCatcher
from omprotocol import linux_calls

log = logging.getLogger(__name__)

_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.25, 60.0
_DECODER: Final = msgspec.msgpack.Decoder(FromCatcher)


class CatcherProcess:
    """`on_start` is called for each new catcher, which knows nothing yet."""

    def __init__(self, run_dir: Path, on_start: Callable[[], None], on_message: Callable[[FromCatcher], None]) -> None:
        self._run_dir, self._on_start, self._on_message = run_dir, on_start, on_message
        self._channel: PacketChannel[FromCatcher] | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self.problem = ""
        """Why this node cannot have a catcher."""

    def send(self, message: ToCatcher) -> bool:
        """False if there is no catcher.  One that misses a message is killed, since it could ignore a lock."""
        if self._channel is None or self._process is None:
            return False
        if self._channel.send(message):
            return True
        self._process.kill()
        return False

    async def run(self) -> None:
        """Returns if the kernel cannot support a catcher.  On cancellation the catcher ends by itself."""
        pause_s = 0.0
        while True:
            began = time.monotonic()
            try:
                status: object = await self._run_once()
            except OSError as error:
                status = error
            if status == EXIT_NO_FANOTIFY:
                self.problem = "this kernel or container has no fanotify permission events"
                log.warning("placement.unavailable", extra={"why": self.problem})
                return
            log.warning("placement.catcher_ended", extra={"status": status})
            pause_s = 0.0 if time.monotonic() - began > _LONGEST_PAUSE_S else pause_s
            await asyncio.sleep(pause_s)
            pause_s = min(max(_FIRST_PAUSE_S, 2 * pause_s), _LONGEST_PAUSE_S)

    async def _run_once(self) -> int:
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        channel = PacketChannel(ours, _DECODER, self._on_message, lambda: None)
        pidfd = -1
        try:
            with theirs:
                self._process = process = _start(self._run_dir, theirs)
            pidfd, self._channel = linux_calls.pidfd_open(process.pid), channel
            self._on_start()
            await until_readable(pidfd)
            return process.wait()
        finally:
            self._channel = None
            channel.close()
            if pidfd >= 0:
                os.close(pidfd)


def _start(run_dir: Path, connection: socket.socket) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        [sys.executable, "-I", "-m", "omdiscd.placement.catcher_main", str(run_dir)],
        stdin=connection.fileno(),
        stdout=subprocess.DEVNULL,
        cwd="/",
        env={"LANG": "C.UTF-8"},
        start_new_session=True,
    )
