"""Creates the `JobChannels` of a checkpoint, with the user's rights."""

import contextlib
import fcntl
import os
import stat
import tempfile

from migrated.checkpoint.file.channels import JobChannels, SavedFifo, SavedTerminal
from migrated.checkpoint.restarting.new_paths import NewPaths
from migrated.checkpoint.restarting.new_sockets import NewSockets
from migrated.core.deleted_suffix import DELETED
from migrated.probe.other_holders import is_held_elsewhere
from migrated.ptrace.process_state import OpenFile
from migrated.relay.termios import write_modes, write_size
from migrated.resources.tty.messages import UnreadBytes
from migrated.resources.tty.unread_bytes import put_unread
from omprotocol.errors import MosixError


class NewChannels:
    """Call `create`, and `close` once the job has its descriptors."""

    def __init__(self, saved: JobChannels, new_paths: NewPaths) -> None:
        self._saved, self._new_paths = saved, new_paths
        self._held = contextlib.ExitStack()
        self._sockets = self._held.enter_context(contextlib.closing(NewSockets(saved.sockets, new_paths)))
        self._fifos: dict[tuple[str, int], int] = {}
        self._slaves: dict[str, int] = {}
        self._descriptions: dict[tuple[int, int], int] = {}
        """This process's descriptors, by a PID and a descriptor of the job."""

    def create(self) -> None:
        """May block; see `NewSockets.create`.  Raises MosixError, OSError."""
        self._sockets.create()
        for fifo in self._saved.fifos:
            if fifo.link.endswith(DELETED):
                with tempfile.TemporaryDirectory() as directory:
                    self._make_fifo(fifo, os.path.join(directory, "fifo"))
            else:
                self._make_fifo(fifo, fifo.link)
        for terminal in self._saved.terminals:
            self._make_terminal(terminal)

    def end_of(self, pid: int, file: OpenFile) -> int | None:
        """The descriptor to inject for `file` of the job's process `pid`; None if that is no such channel."""
        first = file.shared or (pid, file.twin)
        original = self._fifos.get((file.link, file.inode), self._slaves.get(file.link))
        if original is not None and first not in self._descriptions:
            self._descriptions[first] = self._open(f"/proc/self/fd/{original}", file.flags & os.O_ACCMODE)
        if (end := self._descriptions.get(first, self._sockets.fd_of(file.link))) is not None:
            os.set_blocking(end, not file.flags & os.O_NONBLOCK)
        return end

    def close(self) -> None:
        """Close the descriptors of this process."""
        self._held.close()

    def _make_fifo(self, fifo: SavedFifo, path: str) -> None:
        if not os.path.lexists(path):
            self._new_paths.create_parents(path)
            os.mkfifo(path, 0o600)
            self._new_paths.add(path)
            os.chmod(path, fifo.mode)
        elif not _is_own_fifo(path) or is_held_elsewhere({os.getpid()}, {path}):
            raise MosixError("address-taken", f"its named pipe {path} is in use, or has been replaced")
        self._fifos[fifo.link, fifo.inode] = self._open(path, os.O_RDONLY)
        with open(path, "wb") as writer:
            fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, max(fifo.size_bytes, len(fifo.unread)))
            writer.write(fifo.unread)
        if fifo.is_hung_up:  # poll(2) reports that only to a reader that has seen a writer
            self._open(path, os.O_WRONLY)

    def _make_terminal(self, terminal: SavedTerminal) -> None:
        master, slave = os.openpty()
        for fd in (master, slave):
            self._held.callback(os.close, fd)
        write_size(master, terminal.state.size)
        write_modes(slave, terminal.state)
        put_unread(master, slave, UnreadBytes(terminal.output))
        self._slaves[terminal.path] = slave
        self._descriptions |= dict.fromkeys(terminal.masters, master)

    def _open(self, path: str, access: int) -> int:
        self._held.callback(os.close, fd := os.open(path, access | os.O_NONBLOCK | os.O_NOCTTY))
        return fd


def _is_own_fifo(path: str) -> bool:
    status = os.lstat(path)
    return stat.S_ISFIFO(status.st_mode) and status.st_uid == os.getuid()
