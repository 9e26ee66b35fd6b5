"""A RecallMount that asks home first: a path that home lacks does not exist, and some files are read from there."""

import contextlib
import errno
import itertools
import os
import stat
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from migrated.guest.covers.recall_mount import Enter, RecallMount, is_own_thread
from migrated.jail.process_files import cover_process_files
from migrated.jail.served_paths import (
    ANCESTORS,
    OWN_TERMINAL,
    PROCESS_FILES,
    STAND_INS,
    TO_A_DEVICE,
    is_fetched,
    needs_home,
)
from migrated.mfs.protocol import fuse_structs
from migrated.mfs.protocol.fuse_constants import Opcode, OpenReply
from migrated.mfs.protocol.fuse_wire import pack_attr_out
from migrated.probe.status import read_profile

_WRITING: Final = os.O_ACCMODE | os.O_TRUNC
_REMEMBERED_MAX: Final = 256
FileAnswer = Callable[[int, bytes], None]


@dataclass(frozen=True)
class PathQuestion:
    """A held lookup of `path`, or with `is_read` a held open or read.  Calling it ends the request with an errno.

    `answer` ends it with the file's mode and contents.
    """

    path: str
    is_read: bool
    answer: FileAnswer
    fail: Callable[[int], None]

    def __call__(self, error: int) -> None:
        self.fail(error)

    def answer_here(self, tid: int) -> bool:
        """Answer with this node's file if it is fetched from /proc, and all may read it.  Returns whether it is."""
        here = Path(self.path.replace("/proc/self/", f"/proc/{tid}/"))
        try:
            mode = here.stat().st_mode if self.path.startswith("/proc/") and is_fetched(self.path) else 0
            content = here.read_bytes() if mode & stat.S_IROTH and self.is_read else b""
        except OSError:
            return False
        if mode & stat.S_IROTH:
            self.answer(mode, content)
        return bool(mode & stat.S_IROTH)


class HomePaths(RecallMount):
    """One such mount.  `on_enter` gets a PathQuestion as the function that ends the call, if home may answer it."""

    def __init__(self, on_enter: Enter) -> None:
        super().__init__(on_enter)
        self._contents: dict[int, bytes] = {}
        self._polled: dict[tuple[int, Path], bytes] = {}
        self._handles = itertools.count(1)

    def _handle(self, head: fuse_structs.Header, body: memoryview) -> None:
        path, mode = self._nodes[head.nodeid - 1]
        flags = int.from_bytes(body[:4], "little")
        if head.opcode == Opcode.OPEN and is_fetched(_at_home(path)) and not flags & _WRITING:
            self._fetch(head, path, partial(self._opened, head.unique))
        elif head.opcode == Opcode.READ:
            args = fuse_structs.READ_IN.unpack(body)
            if args.offset and args.fh in self._contents:
                self._reply(head.unique, self._contents[args.fh][args.offset : args.offset + args.size])
            else:  # the kernel too makes the text anew for each read from the start
                self._fetch(head, path, partial(self._read, head.unique, args.fh, args.offset, args.size))
        elif head.opcode == Opcode.GETATTR and _at_home(path) in ANCESTORS:
            self._ask(head, path / "cmdline", partial(self._owned_by_user, head), is_read=False)
        elif head.opcode == Opcode.GETATTR and _at_home(path) == OWN_TERMINAL:
            self._hold(head, path)
        elif head.opcode == Opcode.OPEN and _at_home(path) == OWN_TERMINAL and _is_probe(head.pid, flags):
            self._fail(head.unique, errno.ENXIO)
        elif head.opcode == Opcode.RELEASE:
            self._contents.pop(int.from_bytes(body[:8], "little"), None)
            self._reply(head.unique)
        elif head.opcode == Opcode.ACCESS and not flags & ~(mode & ~os.W_OK if is_fetched(_at_home(path)) else 0):
            self._reply(head.unique)
        elif head.opcode == Opcode.READLINK and TO_A_DEVICE.fullmatch(str(path)):
            self._ask(head, path, lambda _, target: self._reply(head.unique, target), is_read=True)
        elif head.opcode == Opcode.READLINK and path.name in PROCESS_FILES and not is_own_thread(head.pid):
            self._loop.call_soon_threadsafe(self._follow_link, head, path)
        else:
            super()._handle(head, body)

    def _follow_link(self, head: fuse_structs.Header, path: Path) -> None:
        """Answer for a link from /proc into /proc/self, once its target is covered."""
        covering = self._loop.run_in_executor(None, _cover_caller, head.pid)
        covering.add_done_callback(lambda _: self._reply(head.unique, b"self/" + os.fsencode(path.name)))

    def _look_up_unknown(self, head: fuse_structs.Header, path: Path) -> None:
        self._ask(head, path, partial(self._found, head.unique, path), is_read=False)

    def _hold(self, head: fuse_structs.Header, path: Path) -> None:
        super()._hold(head, Path(_at_home(path)))

    def _fetch(self, head: fuse_structs.Header, path: Path, answer: FileAnswer) -> None:
        """A thread of a program that only polls the files of its cgroup gets each from home once."""
        key = head.pid, path

        def remember(mode: int, content: bytes) -> None:
            if len(self._polled) >= _REMEMBERED_MAX:
                self._polled.clear()
            self._polled[key] = content
            answer(mode, content)

        if not (path.is_relative_to("/sys/fs/cgroup") and read_profile(head.pid).polls_cgroup):
            self._ask(head, path, answer, is_read=True)
        elif (known := self._polled.get(key)) is None:
            self._ask(head, path, remember, is_read=True)
        else:
            answer(0, known)

    def _ask(self, head: fuse_structs.Header, path: Path, answer: FileAnswer, *, is_read: bool) -> None:
        question = PathQuestion(_at_home(path), is_read, answer, partial(self._fail, head.unique))
        is_of_host = question.path.startswith("/proc/sys/") and not needs_home(question.path)
        if not (is_of_host and question.answer_here(head.pid)):
            self._enter(head.pid, question, question.path)

    def _found(self, unique: int, path: Path, mode: int, _: bytes) -> None:
        if not self._entry(path):
            self._nodes.append((path, mode))
        self._reply(unique, self._entry(path))

    def _owned_by_user(self, head: fuse_structs.Header, _: int, __: bytes) -> None:
        """Home answers only for a process of the same user."""
        self._reply(head.unique, pack_attr_out(0, 0, *self._attributes(head.nodeid, head.uid, head.gid)))

    def _opened(self, unique: int, _: int, __: bytes) -> None:
        self._reply(unique, fuse_structs.OPEN_OUT.pack(next(self._handles), OpenReply.DIRECT_IO, 0))

    def _read(self, unique: int, handle: int, offset: int, size: int, _: int, content: bytes) -> None:
        self._contents[handle] = content
        self._reply(unique, content[offset : offset + size])


def _at_home(path: Path) -> str:
    return str(path).removeprefix(STAND_INS) or "/dev"


def _is_probe(tid: int, flags: int) -> bool:
    return bool(flags & os.O_NONBLOCK) and read_profile(tid).probes_terminal


def _cover_caller(tid: int) -> None:
    """A process that has only been forked, or has no C library, has no covers yet."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it was killed
        cover_process_files(tid)
