"""Gives a jail its /mfs: a mount that this node's client serves (jail/cluster_mounts.py), or else a RecallMount."""

import asyncio
import contextlib
import errno
import io
import logging
import os
import socket
from collections.abc import Callable
from functools import partial
from pathlib import Path

import msgspec

from migrated.core.recall import Cause
from migrated.guest.covers.recall_mount import Enter, RecallMount, in_jail
from migrated.jail.cluster_mounts import ANSWER, CHANGE, JailUser, clients_socket
from migrated.jail.guest_records import GuestSpec
from migrated.mfs.mount_point import mount_cluster_files
from migrated.mfs.protocol.mount import open_device, show_inner_root

_log = logging.getLogger(__name__)


class ClusterMount:
    """That of one jail.  `enter_for` gives the function that holds a thread for a cause.  Needs a running loop."""

    def __init__(self, enter_for: Callable[[Cause], Enter]) -> None:
        self._on_change = enter_for(Cause.SYSTEM_CALL)
        self._recalling = RecallMount(enter_for(Cause.CLUSTER_FILES))
        self._client: socket.socket | None = None
        self.is_dead = False
        """Whether the client has ended since it began to serve the mount."""

    async def cover(self, spec: GuestSpec, init_pid: int, at_home: str, *, is_served: bool) -> None:
        """Mount at home's mount point, if it has one.  `is_served`: this node has /mfs there too.  Raises OSError.

        Waits for home's file server and for this node's client, so the caller sets a deadline.
        """
        if is_served and (client := _connect(Path(spec.run_dir))) is not None:
            self._client = client
            asyncio.get_running_loop().add_reader(client, self._take, client)
            user = JailUser(spec.home, spec.uid, dict(spec.users).get(spec.uid, ""), spec.private_uid)
            try:
                await in_jail(init_pid, partial(_mount, at_home, client, user, io.FileIO(open_device(), "r+")))
            except FileNotFoundError, NotADirectoryError:  # then the guest has no /mfs at home either
                return
            await in_jail(init_pid, partial(show_inner_root, at_home))
        elif at_home:
            await self._recalling.cover(init_pid, Path(at_home))

    def close(self) -> None:
        """End the mount.  Call this when no guest in the jail will run again.  Idempotent."""
        self._recalling.close()
        if self._client is not None:
            asyncio.get_running_loop().remove_reader(self._client)
            self._client.close()
            self._client = None

    def _take(self, client: socket.socket) -> None:
        def end(error: int) -> None:
            with contextlib.suppress(OSError):  # the client or the jail has ended
                client.send(ANSWER.pack(request, error or errno.EREMOTE))  # the call cannot succeed on the host

        try:
            packet = client.recv(CHANGE.size)
        except ConnectionResetError:
            packet = b""
        if packet:
            request, tid, node = CHANGE.unpack(packet)
            self._on_change(tid, end, f"/mfs/{node} for writing")
        else:
            self.is_dead = True
            asyncio.get_running_loop().remove_reader(client)


def _connect(run_dir: Path) -> socket.socket | None:
    client = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
    try:
        client.connect(str(clients_socket(run_dir)))
    except OSError as error:
        client.close()
        _log.info("guest.mfs_not_served", extra={"why": str(error)})
        return None
    return client


def _mount(path: str, client: socket.socket, user: JailUser, device: io.FileIO) -> None:
    """In the jail's mount namespace.  Closes `device`."""
    with device:
        mount_cluster_files(device.fileno(), path)
        root = os.open(path, os.O_PATH | os.O_CLOEXEC)
        try:
            socket.send_fds(client, [msgspec.json.encode(user)], [device.fileno(), root])
        finally:
            os.close(root)
