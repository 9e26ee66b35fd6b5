"""The shim's side of the undo logs of one file server."""

from __future__ import annotations

import asyncio
import contextlib
import enum
import os
import socket
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec

from migrated.core.reasons.undoing import NotUndone
from migrated.mfs.protocol.cluster_paths import cluster_paths
from migrated.mfs.server.undo.job_table import UndoJobTable
from omprotocol.errors import MosixError
from omprotocol.reason import Reason
from omprotocol.timeouts import scaled

SOLE_JOB: Final = 1
"""The job of a server that is not a standing one."""
PACKET_BYTES: Final = 8192
_TIMEOUT_S: Final = scaled(60.0)


class UndoAction(enum.Enum):
    """What the shim can ask of the server."""

    MARK = "mark"
    ROLL_BACK = "roll-back"


class UndoOrder(msgspec.Struct, frozen=True):
    """From the shim."""

    serial: int
    action: UndoAction
    job: int


class UndoAnswer(msgspec.Struct, frozen=True):
    """From the server.  `error`: why a rollback has stopped halfway."""

    serial: int
    error: str = ""


class UndoFailed(MosixError):
    """The job's files are in an unknown state, and the server may refuse its changes."""

    def __init__(self, why: str) -> None:
        super().__init__("undo-failed", f"The job's changes to files could not be taken back: {why}.")


class UndoControl:
    """Create it before forking the server, which needs the descriptors in `for_server`, and then call `forked`.

    `mount_point`: where this node has /mfs, if anywhere.  Old contents go into a nameless file in `state_dir`.
    """

    def __init__(self, state_dir: Path, mount_point: str | None) -> None:
        self.table = UndoJobTable()
        self.mount_points = cluster_paths(mount_point)
        self.is_in_cluster_files = False
        self._channel, self.servers_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._channel.setblocking(False)
        self._asking = asyncio.Lock()
        self._serial = 0
        self.store_fd = -1
        with contextlib.suppress(OSError):  # a job that overwrites a file then loses its point
            self.store_fd = os.open(state_dir, os.O_TMPFILE | os.O_RDWR | os.O_CLOEXEC, 0o600)

    @property
    def for_server(self) -> set[int]:
        """The descriptors that the server needs."""
        return {self.servers_end.fileno(), self.store_fd} - {-1}

    def forked(self) -> None:
        """Close our copies of them.  Idempotent."""
        self.servers_end.close()
        if self.store_fd >= 0:
            os.close(self.store_fd)
            self.store_fd = -1

    def close(self) -> None:
        """Close all descriptors."""
        self.forked()
        self._channel.close()

    def leads_to_cluster_files(self, paths: Iterable[str]) -> bool:
        """Whether one of these absolute paths is in /mfs.  A job that has it open can change files unnoticed."""
        return any(f"{path}/".startswith(f"{point}/") for path in paths for point in self.mount_points)

    def note_paths(self, paths: Iterable[str]) -> None:
        """In the server's process, before `serve`: the files and directories with which the sole job arrives."""
        self.is_in_cluster_files = self.leads_to_cluster_files(paths)

    def begin(self, job: int = SOLE_JOB) -> None:
        """Log the job's changes from now on, except for those of its restore.  After `end`, call `mark` too."""
        self.table.begin(job)

    def end(self, job: int = SOLE_JOB) -> None:
        """Stop logging, and have the log dropped.  Idempotent."""
        self.table.end(job)

    def why_void(self, job: int = SOLE_JOB) -> Reason | None:
        """Why the job's changes cannot be undone.  What other processes do shows within a second or two."""
        why = self.table.why_void(job)
        return None if why is None else why()

    async def mark(self, job: int = SOLE_JOB) -> None:
        """Begin a new log.  The job must be stopped, and its writes carried out.  Raises UndoFailed."""
        if await self._ask(UndoAction.MARK, job) is None:
            raise UndoFailed(NotUndone.UNDO_SERVER_ENDED.sentence)

    async def roll_back(self, job: int = SOLE_JOB) -> Reason | None:
        """Restore the files as they were at the job's point, and have all its further changes refused.

        Returns the reason if that is not possible; nothing has happened then.  Raises UndoFailed.
        """
        answer = await self._ask(UndoAction.ROLL_BACK, job)
        if answer is None and self.table.has_changes(job):
            return self.why_void(job) or NotUndone.UNDO_SERVER_ENDED()
        if answer is not None and answer.error:
            raise UndoFailed(answer.error)
        return self.why_void(job)

    async def _ask(self, action: UndoAction, job: int) -> UndoAnswer | None:
        """None if the server has ended."""
        loop = asyncio.get_running_loop()
        async with self._asking:
            if self._channel.fileno() < 0:
                return None
            self._serial += 1
            try:
                async with asyncio.timeout(_TIMEOUT_S):
                    await loop.sock_sendall(self._channel, msgspec.json.encode(UndoOrder(self._serial, action, job)))
                    while packet := await loop.sock_recv(self._channel, PACKET_BYTES):
                        if (answer := msgspec.json.decode(packet, type=UndoAnswer)).serial == self._serial:
                            return answer
            except TimeoutError:
                raise UndoFailed(f"its file server has not answered within {_TIMEOUT_S:g} s") from None
            except ConnectionError:
                pass  # the same as the end of the stream
        return None
