"""Assembles the hpc tree and keeps it mounted while the daemon runs.

A mount left by a killed daemon is detached before the path is touched. The daemon never opens the mounted path, because
it would deadlock on itself.
"""

import asyncio
import logging
import os
from pathlib import Path

from migrated.linux import fs_syscalls
from migrated.mfs.protocol.mount import detach, mount_fuse, open_device
from omdiscd.admin.service import AdminService
from omdiscd.hpc.admin_files import admin_directory
from omdiscd.hpc.node_files import info_directory, nodes_directory
from omdiscd.hpc.process_files import decay_directory, pid_directory, remote_directory
from omdiscd.hpc.server import HpcServer
from omdiscd.hpc.tree import Fixed

log = logging.getLogger(__name__)

_STACKED_MOUNTS = 64
"""The most stale mounts that are detached from the mount point."""


def hpc_root(service: AdminService, version: str) -> Fixed:
    """The root directory of the tree (see openmosix-hpc(7))."""
    return Fixed(
        {
            "admin": admin_directory(service, version),
            "decay": decay_directory(service),
            "info": info_directory(service),
            "nodes": nodes_directory(service),
            "remote": remote_directory(service),
            "pid": pid_directory(service),
        }
    )


async def serve_hpc(mountpoint: Path, service: AdminService, version: str, ready: asyncio.Event | None = None) -> None:
    """Mount the tree and serve it until cancelled. Without FUSE a warning is logged and the daemon goes on."""
    fd = _mounted(mountpoint)
    if fd is None:
        return
    try:
        if ready is not None:
            ready.set()
        await HpcServer(fd, hpc_root(service, version)).run()
    finally:
        _detach_all(mountpoint)
        os.close(fd)


def _mounted(mountpoint: Path) -> int | None:
    _detach_all(mountpoint)
    try:
        mountpoint.mkdir(mode=0o755, parents=True, exist_ok=True)
        fd = open_device()
    except OSError as error:
        log.warning("hpc.no_tree", extra={"path": str(mountpoint), "error": error.strerror})
        return None
    try:
        flags = fs_syscalls.MS_NOSUID | fs_syscalls.MS_NODEV | fs_syscalls.MS_NOEXEC
        mount_fuse(fd, mountpoint, fsname="hpc", subtype="hpc", flags=flags)
    except OSError as error:
        os.close(fd)
        log.warning("hpc.no_tree", extra={"path": str(mountpoint), "error": error.strerror})
        return None
    return fd


def _detach_all(mountpoint: Path) -> None:
    # Do not test first whether the mount is stale: if one of our processes holds it open, the test would hang.
    try:
        for _ in range(_STACKED_MOUNTS):
            if not detach(mountpoint):
                return
    except OSError as error:
        log.warning("hpc.not_detached", extra={"path": str(mountpoint), "error": error.strerror})
