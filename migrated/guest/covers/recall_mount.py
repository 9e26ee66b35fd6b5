"""A FUSE mount in a jail that blocks a thread that enters it until the process is recalled.

It covers what works only at home, such as the hpc tree or a device.  A seccomp filter cannot see paths, so the FUSE
request is held instead.  Requests for the mount point itself, as from df(1), are answered.

Chosen paths of the covered directory are mounted again on top.  The kernel never asks about a mount point a second
time, so their use costs nothing.

A thread of its own reads the requests, because the shim's loop itself looks at the files that a guest has open.
"""

import asyncio
import contextlib
import errno
import io
import logging
import os
import select
import stat
import threading
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final

from migrated.linux import fs_syscalls
from migrated.mfs.protocol import fuse_structs
from migrated.mfs.protocol.fuse_constants import UNANSWERED, InitFlag, Opcode
from migrated.mfs.protocol.fuse_init import InitChoice, agree, parse_init
from migrated.mfs.protocol.fuse_wire import HEADER_BYTES, error_reply, name_at, pack_attr_out, pack_entry, reply
from migrated.mfs.protocol.mount import mount_fuse, open_device

Enter = Callable[[int, Callable[[int], None], str], None]
"""Called with a thread's ID on this machine, a function that ends its system call with an errno, and the path."""
_log = logging.getLogger(__name__)
_CHOICE: Final = InitChoice(flags=InitFlag.PARALLEL_DIROPS, max_write=4096)
_REQUEST_BYTES: Final = 16384
_FOREVER_S: Final = 1 << 30
_GONE: Final = (errno.EAGAIN, errno.ENOENT, errno.ENODEV)
"""The request has been withdrawn, or the jail is gone."""
_CHANGING: Final = "CREATE MKNOD MKDIR SYMLINK LINK RENAME RENAME2 UNLINK RMDIR SETATTR"
_HELD: Final = frozenset(getattr(Opcode, name) for name in f"OPEN OPENDIR READLINK ACCESS {_CHANGING}".split())


class RecallMount:
    """One such mount.  Needs a running loop."""

    ROOT_MODE = stat.S_IFDIR | 0o755

    def __init__(self, on_enter: Enter) -> None:
        self._on_enter = on_enter
        self._device: io.FileIO | None = None
        self._closing: io.FileIO | None = None
        """A pipe to the thread, which ends when this is closed."""
        self._replying = threading.Lock()
        self._nodes: list[tuple[Path, int]] = []
        """The path and mode of each node, by its id less one.  A path of mode 0 does not exist."""

    async def cover(self, init_pid: int, path: Path) -> None:
        """Mount at `path` in the jail of `init_pid`.  Does nothing if that fails, as when home lacks the directory."""
        try:
            await in_jail(init_pid, self.prepare(path))
        except OSError as error:
            _log.info("guest.hpc_not_covered", extra={"path": str(path), "why": str(error)})

    def prepare(
        self, path: Path, served: Collection[str] = (), extra: Mapping[Path, int] | None = None
    ) -> Callable[[], None]:
        """Return a function for `in_jail` that mounts at `path`.  Both raise OSError.

        `served`: the relative paths that stay as they are.  `extra`: new names that can be looked up, with their modes.
        """
        self._device = io.FileIO(open_device(), "r+")
        self._loop = asyncio.get_running_loop()
        between = {path / parent for name in served for parent in Path(name).parents} - {path}
        self._nodes = [(one, self.ROOT_MODE) for one in (path, *between)] + list((extra or {}).items())
        device = io.FileIO(os.dup(self._device.fileno()))  # ours may be closed before the function has run

        def mount() -> None:
            with device, contextlib.ExitStack() as opened:
                trees = {}
                for one in (path / name for name in served):
                    if kind := _file_type(one):
                        trees[one] = _take_tree(one)
                        opened.callback(os.close, trees[one])
                    self._nodes.append((one, kind))
                flags = fs_syscalls.MS_NOSUID | fs_syscalls.MS_NODEV | fs_syscalls.MS_NOEXEC
                mount_fuse(
                    device.fileno(),
                    path,
                    fsname="home",
                    subtype="hpc",
                    flags=flags,
                    default_permissions=False,
                    root_mode=stat.S_IFMT(self.ROOT_MODE),
                )
                device.close()
                self._loop.call_soon_threadsafe(self._begin)
                for one, tree in trees.items():
                    fs_syscalls.attach_tree(tree, str(one))

        return mount

    def close(self) -> None:
        """Stop serving and close the FUSE device.  Idempotent."""
        with self._replying:
            for file in filter(None, (self._device, self._closing)):
                file.close()
            self._device = None

    def _begin(self) -> None:
        if self._device is not None:
            closed, closing = os.pipe()
            self._closing = io.FileIO(closing, "w")
            arguments = os.dup(self._device.fileno()), closed
            threading.Thread(target=self._serve, args=arguments, name="recall mount", daemon=True).start()

    def _serve(self, device: int, closed: int) -> None:
        with io.FileIO(device), io.FileIO(closed):
            waiting = select.poll()
            waiting.register(device, select.POLLIN)
            waiting.register(closed, select.POLLIN)
            while waiting.poll() == [(device, select.POLLIN)]:  # anything else: closed or unmounted
                try:
                    self._take(os.read(device, _REQUEST_BYTES))
                except OSError as error:
                    if error.errno not in _GONE:
                        raise

    def _take(self, data: bytes) -> None:
        head, body = fuse_structs.HEADER.unpack(data), memoryview(data)[HEADER_BYTES:]
        if head.opcode in UNANSWERED:
            return
        if head.opcode == Opcode.INIT:
            self._reply(head.unique, agree(parse_init(body), _CHOICE).body)
        elif head.opcode == Opcode.STATFS:
            self._reply(head.unique, fuse_structs.STATFS_OUT.pack(0, 0, 0, 0, 0, 4096, 255, 4096))
        else:
            self._handle(head, body)

    def _handle(self, head: fuse_structs.Header, body: memoryview) -> None:
        path = self._nodes[head.nodeid - 1][0]
        if head.opcode == Opcode.GETATTR:
            self._reply(head.unique, pack_attr_out(_FOREVER_S, 0, *self._attributes(head.nodeid)))
        elif head.opcode == Opcode.ACCESS and self._may_enter(head.nodeid, body):
            self._reply(head.unique)
        elif head.opcode in _HELD:
            self._hold(head, path)
        elif head.opcode != Opcode.LOOKUP:
            self._fail(head.unique, errno.ENOSYS)
        elif entry := self._entry(path := path / os.fsdecode(name_at(body)[0])):
            self._reply(head.unique, entry)
        else:
            self._look_up_unknown(head, path)

    def _look_up_unknown(self, head: fuse_structs.Header, path: Path) -> None:
        self._hold(head, path)

    def _may_enter(self, node: int, access: memoryview) -> bool:
        """Whether the request is that of a chdir(2) on the way to a served path, as in `mkdir -p /dev/shm/name`."""
        path = self._nodes[node - 1][0]
        return int.from_bytes(access[:4], "little") == os.X_OK and any(one.parent == path for one, _ in self._nodes)

    def _entry(self, path: Path) -> bytes:
        """The reply to a lookup; empty if only home knows it."""
        for node, (known, kind) in enumerate(self._nodes, 1):
            if known == path:
                return pack_entry(node if kind else 0, 0, _FOREVER_S, 0, 0, 0, *self._attributes(node))
        return b""

    def _attributes(self, node: int, uid: int = 0, gid: int = 0) -> tuple[int, ...]:
        mode = self._nodes[node - 1][1]
        return node, *(0,) * 8, mode, 2 if stat.S_ISDIR(mode) else 1, uid, gid, 0, 4096, 0

    def _hold(self, head: fuse_structs.Header, path: Path) -> None:
        self._enter(head.pid, partial(self._fail, head.unique), str(path))

    def _enter(self, tid: int, end: Callable[[int], None], path: str) -> None:
        if is_own_thread(tid):
            end(errno.EREMOTE)  # the shim emulates a call, and now leaves it to the guest
        else:
            self._loop.call_soon_threadsafe(self._on_enter, tid, end, path)

    def _reply(self, unique: int, body: bytes = b"") -> None:
        self._send(reply(unique, body))

    def _fail(self, unique: int, error: int) -> None:
        self._send(error_reply(unique, error or errno.EREMOTE))  # the call cannot succeed on the host

    def _send(self, message: bytes) -> None:
        with self._replying:
            try:
                if self._device is not None:
                    self._device.write(message)
            except OSError as error:
                if error.errno not in _GONE:
                    raise


def is_own_thread(tid: int) -> bool:
    """Whether a request comes from the shim itself."""
    return os.path.exists(f"/proc/self/task/{tid}")


async def in_jail(init_pid: int, work: Callable[[], None]) -> None:
    """Call `work` in the mount namespace of `init_pid`, in a thread that then ends.  Raises OSError."""

    def enter() -> None:
        with open(f"/proc/{init_pid}/ns/mnt", "rb", buffering=0) as namespace:
            os.unshare(os.CLONE_FS)
            os.setns(namespace.fileno(), os.CLONE_NEWNS)
        work()

    thread = ThreadPoolExecutor(1)
    try:
        await asyncio.wrap_future(thread.submit(enter))
    finally:
        thread.shutdown(wait=False)


def _file_type(path: Path) -> int:
    """The type of a mount point for `path`; 0 if it does not exist."""
    try:
        return stat.S_IFDIR if stat.S_ISDIR(path.lstat().st_mode) else stat.S_IFREG
    except FileNotFoundError:
        return 0


def _take_tree(path: Path) -> int:
    """A descriptor for `attach_tree`.  A mount is moved instead of copied, since open files refer to it."""
    if os.path.ismount(path):
        return os.open(path, os.O_PATH | os.O_CLOEXEC)
    return fs_syscalls.clone_tree(str(path), follows=False)
