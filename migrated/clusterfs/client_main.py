"""The FUSE process that serves /mfs.  The daemon starts it, and it outlives the daemon.

It reads its specification as JSON from standard input, mounts /mfs, prints its PID, and serves until it is unmounted or
receives SIGTERM.  It also serves the /mfs of each jail.  It learns which nodes are up
from a file that the daemon updates (`ClientSpec.nodes_file`).
"""

import asyncio
import contextlib
import functools
import logging
import os
import resource
import signal
import socket
import ssl
import sys
from pathlib import Path

import msgspec
import uvloop

from migrated.clusterfs.entry_link import unlisted_mount_point
from migrated.clusterfs.jail_line import JailLine, listen_for_jails, receive_mount
from migrated.clusterfs.router import Router
from migrated.linux.private_uid import swap_of
from migrated.linux.spawn import RELOAD_SIGNAL, tell_pid
from migrated.linux.syslog import log_to_syslog
from migrated.mfs.client.uid_swap import swapping_uids
from migrated.mfs.mount_point import detach_ours, mount_cluster_files, record_mount_point
from migrated.mfs.protocol.mount import open_device, show_inner_root
from omprotocol.certificates import Identity, client_context
from omprotocol.cluster_key import load
from omprotocol.errors import MosixError

log = logging.getLogger(__name__)

_identity = functools.lru_cache(maxsize=1)(Identity.create)


class ClientSpec(msgspec.Struct):
    """The parameters that the daemon passes to this process."""

    node: int
    port: int
    mount_point: str
    run_dir: str
    etc_dir: str

    @property
    def nodes_file(self) -> Path:
        """The file with a JSON object that maps the number of each live node to its address."""
        return Path(self.run_dir) / "mfs" / "nodes.json"


class _Mounts:
    """The routers of this node's mount and of those in its jails."""

    def __init__(self, spec: ClientSpec, context: ssl.SSLContext) -> None:
        self._spec, self._context = spec, context
        self._nodes: dict[int, str] = {}
        self._routers: set[Router] = set()

    def set_nodes(self, nodes: dict[int, str]) -> None:
        self._nodes = nodes
        for router in self._routers:
            router.set_nodes(nodes)

    def set_context(self, context: ssl.SSLContext) -> None:
        self._context = context
        for router in self._routers:
            router.context = context

    async def serve(self, fd: int, jail: JailLine | None = None) -> None:
        """Serve one mount until it is gone."""
        spec, run_dir = self._spec, Path(self._spec.run_dir)
        is_plain = Path(spec.mount_point) != unlisted_mount_point(run_dir)
        self._routers.add(router := Router(fd, spec.node, spec.port, self._context, run_dir, is_plain, jail))
        try:
            router.set_nodes(self._nodes)
            await router.run()
        finally:
            self._routers.remove(router)

    async def serve_jails(self, listener: socket.socket) -> None:
        """Serve the mounts that shims bring, until cancelled."""
        with listener:
            async with asyncio.TaskGroup() as jails:
                while True:
                    shim, _ = await asyncio.get_running_loop().sock_accept(listener)
                    jails.create_task(self._serve_jail(shim), name="jail")

    async def _serve_jail(self, shim: socket.socket) -> None:
        with shim, contextlib.ExitStack() as held:
            if (mount := await receive_mount(shim)) is not None:
                user, device, root = mount
                held.callback(os.close, root)
                held.callback(os.close, device)
                held.enter_context(swapping_uids(device, swap_of(user.uid, user.private_uid)))
                await self.serve(device, JailLine(shim, user))


def main() -> int:
    """Mount /mfs and serve it until it is unmounted or SIGTERM arrives."""
    spec = msgspec.json.decode(sys.stdin.buffer.read(), type=ClientSpec)
    os.setpriority(os.PRIO_PROCESS, 0, 0)  # it copies users' files, so it must not outrank other jobs
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # each jail takes some
    log_to_syslog("omdiscd-mfs")
    identity = _identity(_key_of(spec), spec.node)
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(_serve(spec, identity))
    return 0


async def _serve(spec: ClientSpec, identity: Identity) -> None:
    detach_ours(spec.mount_point)
    os.makedirs(spec.mount_point, 0o755, exist_ok=True)
    fd = open_device()
    mount_cluster_files(fd, spec.mount_point)
    run_dir = Path(spec.run_dir)
    mounts = _Mounts(spec, client_context(identity))
    serving = asyncio.create_task(mounts.serve(fd), name="requests")
    watching = asyncio.create_task(_watch_nodes_file(mounts, spec), name="nodes")
    jails = asyncio.create_task(mounts.serve_jails(listen_for_jails(run_dir)), name="jails")
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, serving.cancel)
    try:
        await asyncio.to_thread(show_inner_root, spec.mount_point)
        record_mount_point(run_dir, spec.mount_point)
        if not tell_pid():
            return
        await asyncio.wait({serving, watching, jails}, return_when=asyncio.FIRST_COMPLETED)
    finally:
        watching.cancel()
        jails.cancel()
        detach_ours(spec.mount_point)
        os.close(fd)
    for task in (serving, watching, jails):
        if task.done() and not task.cancelled() and (error := task.exception()) is not None:
            raise error


def _key_of(spec: ClientSpec) -> bytes:
    return load(Path(spec.etc_dir) / "cluster.key")


async def _watch_nodes_file(mounts: _Mounts, spec: ClientSpec) -> None:
    """The nodes also change when the cluster key does."""
    changed, path = asyncio.Event(), spec.nodes_file
    asyncio.get_running_loop().add_signal_handler(RELOAD_SIGNAL, changed.set)
    while True:
        changed.clear()
        try:
            mounts.set_nodes(msgspec.json.decode(path.read_bytes(), type=dict[int, str]))
            mounts.set_context(client_context(_identity(_key_of(spec), spec.node)))
        except (MosixError, OSError, msgspec.DecodeError) as error:
            log.warning("mfs.nodes_unknown", extra={"path": str(path), "why": str(error)})
        await changed.wait()
