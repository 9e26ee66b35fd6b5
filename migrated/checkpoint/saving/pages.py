"""Sends a tree's private memory to the writer: in rounds while it runs, and the rest while it is frozen."""

import asyncio
import contextlib
import os
import socket
from collections.abc import Callable, Iterable, Iterator, Mapping

from migrated.checkpoint.file import frames
from migrated.checkpoint.file.frames import PAGES_BYTES, PLACE, FrameWriter
from migrated.checkpoint.saving.handshake import EARLY
from migrated.core.page_runs import Run, split
from migrated.linux.buffers import buffer
from migrated.linux.credentials import Credentials
from migrated.memory.pages import extents
from migrated.memory.process_vm import ProcessMemory
from migrated.memory.rounds import Precopy
from migrated.memory.stream import Part, Sent
from migrated.probe.forked_memory import shares_pages
from migrated.probe.pagemap import own_pages
from migrated.ptrace.capabilities import credentials_of
from migrated.ptrace.process_state import BodyState
from migrated.ptrace.protected_pages import TracingThread
from omprotocol.errors import MosixError


class PageSender:
    """A `RoundsCarrier` to the writer.  Its methods block, and raise OSError."""

    def __init__(self, client_socket: socket.socket, user: Credentials) -> None:
        self.precopy = Precopy()
        self.carried_bytes = self.read_bytes = 0
        self._client_socket, self._user, self._buffer = client_socket, user, buffer(PAGES_BYTES)
        self._rest: dict[tuple[int, int], list[Run]] = {}
        self._tracer = TracingThread()

    def send(self, parts: Iterable[Part], *, is_running: bool = False) -> Sent:
        """Send one round."""
        sent = Sent()
        for part in parts:
            with contextlib.ExitStack() as opened:
                try:
                    # This descriptor does not follow an execve(2), so the check holds for all that it reads.
                    memory = opened.enter_context(ProcessMemory(part.pid, keeps_sharing=True))
                    is_open = _is_open_to(self._user, part.pid)
                except FileNotFoundError, ProcessLookupError, MosixError:  # it has ended
                    continue
                if is_open:
                    sent.data[part.pid] += self._send_early(part.pid, memory, part.runs)
        return sent

    def finish(self) -> None:
        """`end_rounds` does that."""

    async def in_thread[Result](self, work: Callable[[], Result]) -> Result:
        """The socket's time-out bounds it."""
        return await asyncio.to_thread(work)

    def end_rounds(self, states: Mapping[int, BodyState], *, has_rounds: bool) -> None:
        """Find the pages of the frozen tree, by its PIDs on this node.  Tell the writer which of them it has."""
        records = []
        for pid, state in states.items():
            held, rest = self.precopy.current(pid, pid).held, self._rest.setdefault((pid, state.pid), [])
            for run in _own_runs(pid, state):
                for start, length, is_held in split(*run, held):
                    if is_held:
                        records += [EARLY.pack(pid, state.pid, *block) for block in _blocks([(start, length)])]
                    else:
                        rest.append((start, length))
        if has_rounds:
            self._client_socket.sendall(b"".join(records) + bytes(EARLY.size))

    def send_rest(self, out: FrameWriter) -> None:
        """Write the other pages as frames."""
        for (pid, own_pid), runs in self._rest.items():
            with ProcessMemory(pid, keeps_sharing=shares_pages(pid), tracer=self._tracer) as memory:
                for address, length in _blocks(runs):
                    memory.read([(address, length)], data := self._buffer[:length])
                    out.add(frames.PAGES, PLACE.pack(own_pid, address), data)

    def _send_early(self, pid: int, memory: ProcessMemory, runs: Iterable[Run]) -> Iterator[Run]:
        for run in _blocks(runs):
            self.read_bytes += run[1]
            try:
                memory.read([run], data := self._buffer[: run[1]])
            except OSError:  # it has been unmapped
                continue
            self._client_socket.sendall(EARLY.pack(pid, 0, *run))
            self._client_socket.sendall(data)
            self.carried_bytes += run[1]
            yield run


def _is_open_to(user: Credentials, pid: int) -> bool:
    """Whether the kernel would let the user read its memory.  The file belongs to root if it is not dumpable."""
    return credentials_of(pid, 0).belong_to(user.uid, user.gid) and os.stat(f"/proc/{pid}/mem").st_uid == user.uid


def _own_runs(pid: int, state: BodyState) -> Iterator[Run]:
    """No run spans two mappings."""
    return own_pages(pid, extents(one for one in state.mappings if not one.is_special and not one.is_shared))


def _blocks(runs: Iterable[Run]) -> Iterator[Run]:
    """Cut the runs at each multiple of PAGES_BYTES."""
    for start, length in runs:
        end = start + length
        while start < end:
            bound = min(end, start - start % PAGES_BYTES + PAGES_BYTES)
            yield start, bound - start
            start = bound
