"""A FUSE mount in a jail that blocks a thread that enters it until the process is recalled.

It covers what works only at home, such as the hpc tree.  A seccomp filter cannot see paths, so the FUSE request is held
instead.  Requests for the mount point itself, as from df(1), are answered.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import stat
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final

from migrated.linux import fs_syscalls
from migrated.mfs.client.device import FuseDevice
from migrated.mfs.protocol import fuse_structs
from migrated.mfs.protocol.fuse_constants import UNANSWERED, InitFlag, Opcode
from migrated.mfs.protocol.fuse_init import InitChoice, agree, parse_init
from migrated.mfs.protocol.fuse_wire import HEADER_BYTES, error_reply, pack_attr_out, reply
from migrated.mfs.protocol.mount import mount_fuse, open_device

Enter = Callable[[int, Callable[[int], None]], None]
"""Called with a thread's ID on this machine, and a function that ends its system call with an errno."""
_log = logging.getLogger(__name__)
_CLONE_FS: Final = 0x200
_CHOICE: Final = InitChoice(flags=InitFlag(0), max_write=4096)
_REQUEST_BYTES: Final = 16384
_ROOT: Final = pack_attr_out(0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, stat.S_IFDIR | 0o555, 2, 0, 0, 0, 4096, 0)


class RecallMount:
    """One such mount.  Needs a running loop."""

    def __init__(self, on_enter: Enter) -> None:
        self._on_enter = on_enter
        self._device: FuseDevice | None = None
        self._serving: asyncio.Task[None] | None = None

    async def cover(self, init_pid: int, path: Path) -> None:
        """Mount at `path` in the jail of `init_pid`.  Does nothing if that fails, as when home lacks the directory."""
        try:
            await self._mount(init_pid, path)
        except OSError as error:
            _log.info("guest.hpc_not_covered", extra={"path": str(path), "why": str(error)})

    async def _mount(self, init_pid: int, path: Path) -> None:
        self._device = device = FuseDevice(open_device(), _REQUEST_BYTES, self._take)
        # Use a separate thread, because it stays in the jail's mount namespace until it ends.
        thread = ThreadPoolExecutor(1)
        try:
            await asyncio.wrap_future(thread.submit(_mount, os.dup(device.fd), init_pid, path))
        finally:
            thread.shutdown(wait=False)
        self._serving = asyncio.create_task(device.run(), name="hpc")

    def close(self) -> None:
        """Stop serving and close the FUSE device.  Idempotent."""
        if self._serving is not None:
            self._serving.cancel()
        if self._device is not None:
            fd, self._device = self._device.fd, None
            if self._serving is None:
                os.close(fd)
            else:
                self._serving.add_done_callback(lambda _: os.close(fd))

    def _take(self, data: bytes) -> None:
        head = fuse_structs.HEADER.unpack(data)
        if head.opcode in UNANSWERED or self._device is None:
            return
        if head.opcode == Opcode.INIT:
            self._device.send(reply(head.unique, agree(parse_init(memoryview(data)[HEADER_BYTES:]), _CHOICE).body))
        elif head.opcode == Opcode.STATFS:
            self._device.send(reply(head.unique, fuse_structs.STATFS_OUT.pack(0, 0, 0, 0, 0, 4096, 255, 4096)))
        elif head.opcode == Opcode.GETATTR:
            self._device.send(reply(head.unique, _ROOT))
        elif head.opcode in (Opcode.LOOKUP, Opcode.OPENDIR, Opcode.ACCESS):
            self._on_enter(head.pid, partial(self._fail, head.unique))
        else:
            self._fail(head.unique, errno.ENOSYS)

    def _fail(self, unique: int, error: int) -> None:
        if self._device is not None:
            self._device.send(error_reply(unique, error or errno.EREMOTE))  # the call cannot succeed on the host


def _mount(fd: int, init_pid: int, path: Path) -> None:
    """Enter the jail's mount namespace and mount the FUSE device `fd`, which is then closed."""
    try:
        with open(f"/proc/{init_pid}/ns/mnt", "rb", buffering=0) as namespace:
            fs_syscalls.unshare(_CLONE_FS)
            fs_syscalls.setns(namespace.fileno(), fs_syscalls.CLONE_NEWNS)
        flags = fs_syscalls.MS_NOSUID | fs_syscalls.MS_NODEV | fs_syscalls.MS_NOEXEC
        mount_fuse(fd, path, fsname="hpc", subtype="hpc", flags=flags, default_permissions=False)
    finally:
        os.close(fd)
